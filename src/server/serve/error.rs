//! Why a server does not start, or stops without being asked to.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use norn_flight::RecordError;
use norn_membership::{Advice, shell_path};
use norn_storage::{ACCESS_REMEDY, DiskError};

use crate::config::DroppedProtection;
use crate::connections::tls;
use crate::listener::ListenError;
use crate::membership::BootstrapError;
use crate::membership::discovery::DiscoveryError;
use crate::membership::lineage::DamagedLineage;
use crate::membership::root_password::PasswordFileError;
use crate::repair::corruption_alarms::InitialCheckError;
use crate::repair::startup::StartupError;
use crate::telemetry::audit::AuditError;

/// Why one run of the server has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServeError {
    /// The runtime or the signal handlers cannot be set up, or a task has panicked.
    #[error(transparent)]
    Runtime(io::Error),
    #[error(transparent)]
    Tls(#[from] tls::SetupError),
    #[error(transparent)]
    Protection(#[from] DroppedProtection),
    #[error("cannot start the thread that reloads TLS files: {0}")]
    TlsMonitor(#[source] io::Error),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(
        "there is no write-ahead log in --wal-dir {wal_dir}, but one in {found}. Correct or drop \
         the flag, or move the log while the member is stopped: mkdir -p {to} && mv {from}/*.wal \
         {to}/",
        from = shell_path(.found),
        to = shell_path(.wal_dir)
    )]
    MisplacedWal { wal_dir: PathBuf, found: PathBuf },
    #[error(
        "{} shows that a member has run in this directory, but its data is gone, so no new cluster \
         is founded here. If other members have the data, `nornctl member replace` prints how this \
         one joins them. If a restore has failed, repeat it; etcdutl needs that file removed. To \
         start an empty cluster, remove the file",
        .0.display()
    )]
    DataGone(PathBuf),
    #[error(
        "cannot move the files of the removed member to member/quarantine: {0}. The next start \
         goes on with the move. If the disk is full, delete older files there"
    )]
    Quarantine(#[source] DiskError),
    #[error("{0}. {ACCESS_REMEDY}")]
    DataDir(#[source] DiskError),
    #[error(transparent)]
    Startup(#[from] StartupError),
    #[error(transparent)]
    Lineage(#[from] DamagedLineage),
    #[error(transparent)]
    Discovery(#[from] DiscoveryError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// An error about unusable files, with the advice that fits what the peers report.
    #[error("{advice}")]
    Unusable { error: String, advice: Box<Advice> },
    #[error("--flight-recorder: {0}")]
    FlightRecorder(#[from] RecordError),
    #[error(transparent)]
    Audit(#[from] AuditError),
    #[error(transparent)]
    InitialCheck(#[from] InitialCheckError),
    #[error(transparent)]
    PasswordFile(#[from] PasswordFileError),
    #[error(transparent)]
    RestartMarkers(DiskError),
}

/// Why an embedded server is not serving.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("not ready after {timeout:?}")]
    NotReady { timeout: Duration },
    /// The server could not start, or has panicked.
    #[error("{0}")]
    Failed(#[source] Box<dyn Error + Send + Sync>),
    /// The node has stopped because it cannot continue safely, for example after a failed write.
    #[error("{reason}")]
    Halted { reason: String },
    #[error("the store is damaged; start the member again, and it repairs itself")]
    RestartRequired,
    #[error("the bootstrap was interrupted; start the member again, and it starts over")]
    StartOverRequired,
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The server has ended, and any reason was returned by an earlier call.
    #[error("the server has ended")]
    Ended,
}
