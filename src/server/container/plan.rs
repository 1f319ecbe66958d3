//! What an entry point has decided to do.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use norn_advice::Remedy;
use norn_server::config::flags::FlagValues;

use super::invocation::User;
use super::variables::Variables;

/// The names of the server's process.
pub(super) const ETCD: &str = "etcd";
pub(super) const NORND: &str = "nornd";

#[derive(Debug)]
pub(super) enum Plan {
    /// Runs the container's own command, which is looked up in `PATH`.
    Command {
        program: OsString,
        arguments: Vec<OsString>,
        variables: Variables,
    },
    Server(Box<ServerStart>),
    /// Runs `nornctl endpoint health`.
    HealthCheck {
        client: Client,
        endpoint: String,
    },
    Snapshot(SnapshotJob),
}

/// The steps that precede the server, in the order of the fields, and then its command line.
#[derive(Debug)]
pub(super) struct ServerStart {
    /// Each is reported as a warning.
    pub(super) ignored: Vec<IgnoredSetting>,
    /// The user to change to.
    pub(super) user: Option<User>,
    /// An empty file to create durably.
    pub(super) marker: Option<PathBuf>,
    pub(super) restore: Option<Restore>,
    /// The password for `--initial-root-password-file`.
    pub(super) root_password: Option<OsString>,
    pub(super) process_name: &'static str,
    pub(super) arguments: Vec<OsString>,
    pub(super) variables: Variables,
}

/// Creates the member's data directory from a snapshot.
#[derive(Debug)]
pub(super) struct Restore {
    pub(super) snapshot: PathBuf,
    /// The server's settings, from which the member's name, its URLs and its cluster follow.
    pub(super) settings: FlagValues,
}

/// The credentials and options of `nornctl`.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) flags: Vec<String>,
    pub(super) variables: Variables,
}

/// Saves a snapshot of the first healthy endpoint, and then removes old snapshots.
#[derive(Debug)]
pub(super) struct SnapshotJob {
    pub(super) client: Client,
    pub(super) endpoints: Endpoints,
    pub(super) dir: PathBuf,
    /// How many snapshots are kept besides the new one.
    pub(super) history_limit: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Endpoints {
    Url(String),
    /// The pods of a StatefulSet. The domain of its headless Service has an address for each.
    Pods {
        scheme: &'static str,
        stateful_set: String,
        domain: String,
        port: String,
    },
}

/// A setting that has no effect, although it would have one in Bitnami's image.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum IgnoredSetting {
    DataDir { named: PathBuf },
    Password { marker: PathBuf },
    Snapshot,
    DisasterRecovery,
}

impl fmt::Display for IgnoredSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IgnoredSetting::DataDir { named } => write!(
                f,
                "ETCD_DATA_DIR is ignored, as in Bitnami's image: {} has no data",
                named.display()
            ),
            IgnoredSetting::Password { marker } => write!(
                f,
                "ETCD_ROOT_PASSWORD is ignored, and authentication stays on or off as etcd left it: \
                 these settings also fit etcd's own image, whose clients may have no password. To \
                 enable authentication, delete {} and restart",
                marker.display()
            ),
            IgnoredSetting::Snapshot => f.write_str(
                "ETCD_START_FROM_SNAPSHOT is ignored: with the cluster state \"existing\", this \
                 member gets its data from the other members. To restore the snapshot on all of \
                 them instead, set ETCD_INITIAL_CLUSTER_STATE=new",
            ),
            IgnoredSetting::DisasterRecovery => write!(
                f,
                "ETCD_DISASTER_RECOVERY is ignored: Norn never replaces a member's data with an \
                 older snapshot by itself. If the other members do not respond: {}",
                Remedy::StartMembers.summary()
            ),
        }
    }
}
