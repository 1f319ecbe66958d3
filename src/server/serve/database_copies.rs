//! Gives a current database to each process that reads `member/snap/db`, so that a backup job that
//! copies etcd's database keeps working. [`norn_files::placeholder`] makes such a process wait.

use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use norn_files::placeholder::{Access, DatabaseCopy, LeasedPlaceholder};
use norn_node::Credentials;

use crate::event_loop::{Core, exports};
use crate::peers::export_reader::ExportError;
use crate::platform::runtime::signal::FileLeaseSignal;
use crate::platform::runtime::{disk, task, time};

/// Linux lets a waiting reader go on after 45 seconds. A later database would be of no use to it.
const COPY_TIMEOUT: Duration = Duration::from_secs(40);
/// The free space that a copy needs, as a multiple of its length. The node may write the export to
/// a file of its own too, and writes need space meanwhile.
const SPACE_FACTOR: u64 = 3;
/// The time that a writer gets to replace the placeholder, or to find that it is no database.
const WRITER_DELAY: Duration = Duration::from_secs(1);
/// The time until the next attempt to lease the placeholder, after a failure such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Interval at which the placeholder is marked as modified.
const TOUCH_INTERVAL: Duration = Duration::from_secs(60);

const REMEDY: &str = "make backups with `nornctl snapshot save`";

#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error("the disk has {free} free bytes, and a copy needs {needed}")]
    NoSpace { needed: u64, free: u64 },
    #[error("the copy has taken more than {COPY_TIMEOUT:?}")]
    Timeout,
    #[error(transparent)]
    Node(#[from] norn_node::Error),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Leases the placeholder, and serves its readers from then on. A failure does not stop the member.
pub(super) async fn start(core: &Rc<Core>) {
    let file = core.with_node(|node| node.config().etcd_database_file());
    let path = core.data_dir().join(file.as_str());

    let signal = match FileLeaseSignal::catch() {
        Ok(Some(signal)) => signal,
        Ok(None) => return,
        Err(error) => return log_no_copies(core, &error),
    };
    let copies = DatabaseCopies { core: Rc::clone(core), path, signal };

    let installed = copies.install().await;
    task::spawn_local(copies.run(installed));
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

struct DatabaseCopies {
    core: Rc<Core>,
    path: PathBuf,
    signal: FileLeaseSignal,
}

impl DatabaseCopies {
    async fn install(&self) -> io::Result<Option<LeasedPlaceholder>> {
        let path = self.path.clone();
        in_background(move || LeasedPlaceholder::install(&path)).await
    }

    /// Serves readers until an operator replaces the placeholder, and starts again after a failure.
    async fn run(mut self, mut installed: io::Result<Option<LeasedPlaceholder>>) {
        let mut is_failure_logged = false;

        loop {
            is_failure_logged &= installed.is_err();
            let served = async { self.serve(installed?).await };
            let Err(error) = served.await else { return };

            if !is_failure_logged {
                log_no_copies(&self.core, &error);
                is_failure_logged = true;
            }

            time::sleep(RETRY_DELAY).await;
            installed = self.install().await;
        }
    }

    async fn serve(&mut self, mut current: Option<LeasedPlaceholder>) -> io::Result<()> {
        while let Some(placeholder) = current {
            current = match placeholder.awaited_access()? {
                None => match time::timeout(TOUCH_INTERVAL, self.signal.next()).await {
                    Ok(()) => Some(placeholder),
                    Err(_) => {
                        let touch = move || placeholder.touch().map(|()| placeholder);
                        Some(in_background(touch).await?)
                    }
                },
                Some(Access::Read) => {
                    let (copy, successor) = in_background(move || placeholder.detach()).await?;
                    self.copy_and_log(copy).await;
                    successor
                }
                // etcd opens the file for writing, and must find the placeholder.
                Some(Access::Write) => {
                    drop(placeholder);
                    time::sleep(WRITER_DELAY).await;
                    self.install().await?
                }
            };
        }
        Ok(())
    }

    async fn copy_and_log(&self, copy: DatabaseCopy) {
        let copied = time::timeout(COPY_TIMEOUT, self.copy(copy)).await;

        match copied.unwrap_or(Err(CopyError::Timeout)) {
            Ok(len) => {
                let fields = [("bytes", len.cast_signed().into())];
                self.core.log.info("gave a database to a reader of member/snap/db", &fields);
            }
            Err(error) => {
                let error = error.to_string();
                let fields = [("error", (&error).into()), ("remedy", REMEDY.into())];
                self.core.log.error("a reader of member/snap/db has got no data", &fields);
            }
        }
    }

    /// Writes the database, and returns its length. The file's permissions decide who may read it.
    async fn copy(&self, mut copy: DatabaseCopy) -> Result<u64, CopyError> {
        let export = exports::start(&self.core, Credentials::Server.into()).await?;

        let needed = SPACE_FACTOR * export.len();
        if let Some(free) = disk::free_bytes(&self.core.reader()).await
            && free < needed
        {
            return Err(CopyError::NoSpace { needed, free });
        }

        while let Some(data) = export.read().await? {
            copy = in_background(move || copy.append(&data).map(|()| copy)).await?;
        }

        in_background(move || copy.complete()).await?;
        Ok(export.len())
    }
}
