//! Keeps a backup job working that copies `member/snap/db`, where Norn has only a placeholder. A
//! running member gives a database to each reader, and a stopping member appends a snapshot.

mod last_snapshot;
mod readers;

use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use norn_files::placeholder::LeasedPlaceholder;
use norn_node::{Credentials, NodeInput};

use self::readers::Readers;
use super::owner::EmbedderLink;
use super::startup::{OpenedMember, is_joining};
use crate::event_loop::{Core, exports};
use crate::peers::export_reader::{ExportError, ExportReader};
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::task::{self, JoinHandle};
use crate::platform::runtime::{self, disk, time};

/// The free space that a copy needs, as a multiple of its length. The node may write the export to
/// a file of its own too, and writes need space meanwhile.
const SPACE_FACTOR: u64 = 3;
/// Interval at which a starting member checks whether it has replayed its WAL.
const REPLAY_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The whole stop must end within the 30 seconds that Kubernetes and the packages' unit allow.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

const REMEDY: &str = "make backups with `nornctl snapshot save`";

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("the disk has {free} free bytes, and a copy needs {needed}")]
    NoSpace { needed: u64, free: u64 },
    #[error("the copy has taken more than {0:?}")]
    Timeout(Duration),
    #[error("the member has not caught up")]
    NotCaughtUp,
    #[error(transparent)]
    Node(#[from] norn_node::Error),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Io(#[from] io::Error),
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
    pub(super) fn start(
        member: &OpenedMember,
        owner: Option<&EmbedderLink>,
    ) -> Option<DatabaseCopies> {
        if !runtime::HAS_REAL_FILES {
            return None;
        }

        let core = Rc::clone(&member.core);
        let (stage, mut changes) = watch::channel(Stage::Starting);
        let (begun, has_begun) = watch::channel(false);
        let is_rebuilt = member.is_rebuilt();

        // A lease needs a signal, and those of an embedded server belong to its program.
        let readers = if owner.is_none() { Readers::new(&core, stage.subscribe()) } else { None };

        let task = task::spawn_local(async move {
            let has_data = runtime::select! {
                () = wait_for_own_data(&core), if !is_rebuilt => true,
                next = changes.wait_for(|stage| *stage != Stage::Starting) => {
                    next.is_ok_and(|stage| *stage == Stage::CaughtUp)
                }
            };
            if !has_data {
                return None;
            }

            last_snapshot::quarantine_foreign(&core);
            last_snapshot::close_cached_handle(&core);

            // The lease comes first, so that no reader finds a bare placeholder without one.
            let installed = match &readers {
                Some(readers) => readers.install().await,
                None => Ok(None),
            };
            last_snapshot::remove(&core).await;

            begun.send_replace(true);
            readers?.run(installed).await
        });
        Some(DatabaseCopies { core: Rc::clone(&member.core), stage, has_begun, task })
    }

    /// Completes when the last stop's snapshot is gone, which a client's write would make stale.
    pub(super) async fn on_caught_up(&mut self) {
        self.stage.send_replace(Stage::CaughtUp);

        // An error means that the task has panicked, which ends the server.
        let _ = self.has_begun.wait_for(|has_begun| *has_begun).await;
    }

    /// Keeps the clients' leases, because a stop with a snapshot can outlast a short one.
    pub(super) fn on_clients_disconnected(&self) {
        self.core.enqueue(NodeInput::ClientsDisconnected);
    }

    /// Leaves the data in the placeholder. A failure is logged, and does not prevent the stop.
    pub(super) async fn stop(self) {
        let core = Rc::clone(&self.core);
        let appended = time::timeout(STOP_TIMEOUT, self.append_snapshot()).await;

        match appended.unwrap_or(Err(CopyError::Timeout(STOP_TIMEOUT))) {
            Ok(None) => {}
            Ok(Some(len)) => {
                let fields = [("bytes", len.cast_signed().into())];
                core.log.info("appended a snapshot to member/snap/db", &fields);
            }
            Err(error) => {
                let error = error.to_string();
                let fields = [("error", (&error).into()), ("remedy", REMEDY.into())];
                core.log.error("member/snap/db gets no new snapshot at this stop", &fields);
            }
        }
    }

    async fn append_snapshot(self) -> Result<Option<u64>, CopyError> {
        self.stage.send_replace(Stage::Stopping);
        let leased = self.task.await.ok().flatten();

        if !*self.has_begun.borrow() {
            return Err(CopyError::NotCaughtUp);
        }

        // The snapshot must have every write that this member acknowledges.
        self.core.close_to_clients();
        last_snapshot::append(&self.core, leased).await
    }
}

fn placeholder_path(core: &Core) -> PathBuf {
    let file = core.with_node(|node| node.config().etcd_database_file());
    core.data_dir().join(file.as_str())
}

/// Completes when the member has replayed its WAL, unless it is new or wiped. Such a member must
/// catch up first, because its partial database would restore without an error.
async fn wait_for_own_data(core: &Core) {
    let committed = core.with_node(|node| node.raft().committed().0);
    while core.with_node(|node| node.applied() < committed) {
        time::sleep(REPLAY_POLL_INTERVAL).await;
    }

    let is_empty = core.with_node(|node| node.store().current() <= 1);
    if is_empty || is_joining(core) {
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
