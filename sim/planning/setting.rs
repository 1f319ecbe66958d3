//! How the members of the cluster tier are set up: what operators choose, beside what both tiers draw.

use crate::planning::profile::Profile;
use crate::rng::Rng;

#[derive(Clone, Debug, Default)]
pub struct Setting {
    /// TLS between members and to clients, which must show a certificate, too.
    pub has_tls: bool,
    /// An operator turns authentication on while clients work.
    pub has_users: bool,
    /// Every other client and watcher reaches the members through a `grpc-proxy`.
    pub has_proxy: bool,
    /// Members compare their data with each other every second, and before they serve.
    pub compares_data: bool,
    /// An operator saves snapshots all the time. At the end one of them is restored.
    pub has_backups: bool,
    /// An operator moves members to other addresses while clients work.
    pub moves_members: bool,
    /// Seconds of history that the leader keeps when it compacts by itself; 0: it never does.
    pub compacts_after_s: u64,
    /// Members run the flight recorder. At the end their recordings are replayed.
    pub has_recorder: bool,
}

impl Setting {
    pub fn draw(profile: Profile, rng: &mut Rng) -> Setting {
        let drawn = Setting {
            has_tls: rng.permille(250),
            has_users: rng.permille(250),
            has_proxy: rng.permille(250),
            compares_data: rng.permille(400),
            has_backups: rng.permille(400),
            moves_members: rng.permille(200) && !profile.is_calm(),
            compacts_after_s: *rng.pick(&[0, 0, 0, 1, 5]),
            // The files of `busy` have their real sizes, and take long to copy.
            has_recorder: rng.permille(250) && profile != Profile::Busy,
        };
        match profile {
            // (Its clients are `norn-client`, which reaches members by itself, and without TLS in the simulation.)
            Profile::Client => {
                Setting { has_tls: false, has_users: false, has_proxy: false, ..drawn }
            }
            _ => drawn,
        }
    }
}
