//! What an entry point has decided to do.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use norn_membership::Remedy;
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
    pub(super) warnings: Vec<Warning>,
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
    /// Whether only root can read the snapshot, so that the restore must precede the change of the
    /// user. `nornutl` then gives its files to the owner of their directory.
    pub(super) needs_root: bool,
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

/// Something that the user may not expect, and that does not prevent the start.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Warning {
    IgnoredDataDir { named: PathBuf },
    IgnoredPassword { marker: PathBuf },
    IgnoredSnapshot,
    IgnoredDisasterRecovery,
    SecondStore { used: PathBuf, unused: PathBuf },
    LeftoverSnapshot,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Warning::IgnoredDataDir { named } => write!(
                f,
                "ETCD_DATA_DIR is ignored, as in Bitnami's image: {} has no data",
                named.display()
            ),
            Warning::IgnoredPassword { marker } => write!(
                f,
                "ETCD_ROOT_PASSWORD is ignored, and authentication stays on or off as etcd left it: \
                 these settings also fit etcd's own image, whose clients may have no password. \
                 Remove the variable from all members, because a new member would use it. To enable \
                 authentication instead, delete {} on all members, and restart them",
                marker.display()
            ),
            Warning::IgnoredSnapshot => f.write_str(
                "ETCD_START_FROM_SNAPSHOT is ignored: with its cluster state, this member gets its \
                 data from the other members. To restore the snapshot on all of them instead, set \
                 ETCD_INITIAL_CLUSTER_STATE=new",
            ),
            Warning::LeftoverSnapshot => f.write_str(
                "remove ETCD_START_FROM_SNAPSHOT: this member has its data, and would go back to \
                 the snapshot if it lost its volume",
            ),
            Warning::SecondStore { used, unused } => write!(
                f,
                "this member uses {}, which ETCD_DATA_DIR names, and not the store of Bitnami's \
                 image in {}. To use that one, remove the variable",
                used.display(),
                unused.display()
            ),
            Warning::IgnoredDisasterRecovery => write!(
                f,
                "ETCD_DISASTER_RECOVERY is ignored: Norn never replaces a member's data with an \
                 older snapshot by itself. If the other members do not respond: {}",
                Remedy::StartMembers.summary()
            ),
        }
    }
}
