//! Keeps a backup job working that copies `member/snap/db`, where Norn has only a placeholder. A
//! running member gives a database to each reader, and a stopping member appends a snapshot.

mod last_snapshot;
mod readers;

use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use norn_files::placeholder::LeasedPlaceholder;
use norn_node::{Config, Credentials, NodeInput};
use norn_storage::{Disk, DiskError, placeholder};

use self::readers::Readers;
use crate::event_loop::{Core, exports};
use crate::log::Log;
use crate::peers::export_reader::{ExportError, ExportReader};
use crate::platform::runtime::signal::FileLeaseSignal;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::task::{self, JoinHandle};
use crate::platform::runtime::{self, disk, time};

/// The free space that a copy needs, as a multiple of its length. The node may write the export to
/// a file of its own too, and writes need space meanwhile.
const SPACE_FACTOR: u64 = 3;
/// Interval at which a starting member checks whether it has replayed its WAL.
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(5);

const REMEDY: &str = "make backups with `nornctl snapshot save`";

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("the disk has {free} free bytes, and a copy needs {needed}")]
    NoSpace { needed: u64, free: u64 },
    #[error("the copy has taken more than {0:?}")]
    Timeout(Duration),
    #[error(transparent)]
    Node(#[from] norn_node::Error),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Leaves a placeholder without a snapshot. This must precede the member's first write.
pub(super) fn reset_placeholder(
    disk: &mut impl Disk,
    config: &Config,
    log: &Log,
) -> Result<(), DiskError> {
    let file = config.etcd_database_file();

    if let Some(kept) = placeholder::remove_snapshot(disk, &file, &config.quarantine_dir())? {
        let fields = [
            ("from", file.as_str().into()),
            ("to", kept.as_str().into()),
            ("reason", "it is not from this member's last stop; to restore it, use `nornutl snapshot restore`".into()),
        ];
        log.warn("moved to quarantine", &fields);
    }

    match placeholder::create(disk, &file) {
        // A full disk must not prevent a start. The WAL is locked all the same.
        Err(DiskError::NoSpace { .. }) => Ok(()),
        created => created,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Starting,
    CaughtUp,
    Stopping,
}

/// The task that serves the placeholder's readers. No failure of it stops the member.
pub(super) struct DatabaseCopies {
    core: Rc<Core>,
    stage: watch::Sender<Stage>,
    /// Whether the member has data to give, and has tried to lease the placeholder.
    has_begun: watch::Receiver<bool>,
    task: JoinHandle<Option<LeasedPlaceholder>>,
}

impl DatabaseCopies {
    /// Serves readers as soon as the member has data. Returns `None` in a simulation.
    pub(super) fn start(core: &Rc<Core>) -> Option<DatabaseCopies> {
        let caught = FileLeaseSignal::catch().inspect_err(|error| log_no_copies(core, error));
        let signal = caught.ok()??;

        let (stage, mut changes) = watch::channel(Stage::Starting);
        let (begun, has_begun) = watch::channel(false);
        let path = placeholder_path(core);
        let readers = Readers { core: Rc::clone(core), path, signal, stage: stage.subscribe() };

        let task = task::spawn_local(async move {
            let has_data = runtime::select! {
                () = wait_for_own_data(&readers.core) => true,
                next = changes.wait_for(|stage| *stage != Stage::Starting) => {
                    next.is_ok_and(|stage| *stage == Stage::CaughtUp)
                }
            };
            if !has_data {
                return None;
            }

            let installed = readers.install().await;
            begun.send_replace(true);
            readers.run(installed).await
        });
        Some(DatabaseCopies { core: Rc::clone(core), stage, has_begun, task })
    }

    /// Completes when readers get the data of a member that has caught up.
    pub(super) async fn on_caught_up(&mut self) {
        self.stage.send_replace(Stage::CaughtUp);

        // An error means that the task has panicked, which ends the server.
        let _ = self.has_begun.wait_for(|has_begun| *has_begun).await;
    }

    /// Leaves the data in the placeholder. The member must have no clients any more.
    pub(super) async fn stop(self) {
        let DatabaseCopies { core, stage, has_begun, task } = self;

        // A large snapshot takes longer than a short lease lives.
        core.enqueue(NodeInput::ClientsDisconnected);

        stage.send_replace(Stage::Stopping);
        let leased = task.await.ok().flatten();

        let has_data = *has_begun.borrow();
        if has_data {
            last_snapshot::append_and_log(&core, placeholder_path(&core), leased).await;
        }
    }
}

fn placeholder_path(core: &Core) -> PathBuf {
    let file = core.with_node(|node| node.config().etcd_database_file());
    core.data_dir().join(file.as_str())
}

/// Completes when the member has replayed its WAL, if it has any revision then. A new or wiped
/// member must catch up first, because its empty database would restore without an error.
async fn wait_for_own_data(core: &Core) {
    let committed = core.with_node(|node| node.raft().committed().0);
    while core.with_node(|node| node.applied() < committed) {
        time::sleep(REPLAY_POLL_INTERVAL).await;
    }

    if core.with_node(|node| node.store().current() <= 1) {
        std::future::pending::<()>().await;
    }
}

/// Starts an export, if the disk has space for it. The file's permissions decide who may read it.
async fn start_export(core: &Rc<Core>) -> Result<ExportReader<Core>, CopyError> {
    let export = exports::start(core, Credentials::Server.into()).await?;

    let needed = SPACE_FACTOR * export.len();
    match disk::free_bytes(&core.reader()).await {
        Some(free) if free < needed => Err(CopyError::NoSpace { needed, free }),
        _ => Ok(export),
    }
}

fn log_no_copies(core: &Core, error: &io::Error) {
    let error = error.to_string();
    let fields = [("error", (&error).into()), ("remedy", REMEDY.into())];
    core.log.warn("copies of member/snap/db will have no data", &fields);
}

/// Runs a file operation on a blocking thread, so that a slow disk does not hold the node.
async fn in_background<T: Send + 'static>(
    operation: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(operation).await?
}
