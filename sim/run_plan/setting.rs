//! The deployment of the cluster tier: what operators choose, in addition to what both tiers draw.

use norn_harness::rng::Rng;

use crate::run_plan::profile::Profile;

#[derive(Clone, Debug, Default)]
pub struct Deployment {
    /// Mutual TLS for peers and clients.
    pub(crate) has_tls: bool,
    /// An operator turns authentication on while clients work.
    pub(crate) has_users: bool,
    /// Every second client and watcher reaches the members through a `grpc-proxy`.
    pub(crate) has_proxy: bool,
    /// Whether members run corruption checks every second, and before they serve.
    pub(crate) compares_data: bool,
    /// An operator saves snapshots all the time. At the end one of them is restored.
    pub(crate) has_backups: bool,
    /// An operator moves members to other addresses while clients work.
    pub(crate) moves_members: bool,
    /// Retention of automatic compaction, in seconds. 0: disabled.
    pub(crate) compacts_after_s: u64,
    /// Members run the flight recorder. At the end their recordings are replayed.
    pub(crate) has_recorder: bool,
}

impl Deployment {
    pub fn draw(profile: Profile, rng: &mut Rng) -> Deployment {
        let drawn = Deployment {
            has_tls: rng.chance_permille(250),
            has_users: rng.chance_permille(250),
            has_proxy: rng.chance_permille(250),
            compares_data: rng.chance_permille(400),
            has_backups: rng.chance_permille(400),
            moves_members: rng.chance_permille(200) && !profile.is_fault_free(),
            compacts_after_s: *rng.pick(&[0, 0, 0, 1, 5]),
            // The files of `busy` have their real sizes, and take long to copy.
            has_recorder: rng.chance_permille(250) && profile != Profile::Busy,
        };
        match profile {
            // Its clients use `norn-client`, which connects directly, and without TLS in the
            // simulation.
            Profile::Client => Deployment { has_tls: false, has_proxy: false, ..drawn },
            _ => drawn,
        }
    }
}
