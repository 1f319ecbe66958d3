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

/// Linux lets a waiting reader go on after 45 seconds. It must not find a part of a database then.
const COPY_TIMEOUT: Duration = Duration::from_secs(40);
/// The free space that a copy needs, as a multiple of its length. The node may write the export to
/// a file of its own too, and writes need space meanwhile.
const SPACE_FACTOR: u64 = 3;
/// The time that a writer gets to replace the placeholder, or to find that it is no database.
const WRITER_DELAY: Duration = Duration::from_secs(1);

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

    let placeholder = copies.install().await;
    task::spawn_local(async move {
        let core = Rc::clone(&copies.core);
        let served = async { copies.serve(placeholder?).await };
        if let Err(error) = served.await {
            log_no_copies(&core, &error);
        }
    });
}

fn log_no_copies(core: &Core, error: &io::Error) {
    let error = error.to_string();
    let fields = [("error", (&error).into()), ("remedy", REMEDY.into())];
    core.log.warn("copies of member/snap/db will have no data", &fields);
}

struct DatabaseCopies {
    core: Rc<Core>,
    path: PathBuf,
    signal: FileLeaseSignal,
}

impl DatabaseCopies {
    async fn install(&self) -> io::Result<Option<LeasedPlaceholder>> {
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || LeasedPlaceholder::install(&path)).await?
    }

    /// Serves one reader after another, until an operator replaces the placeholder.
    async fn serve(mut self, mut current: Option<LeasedPlaceholder>) -> io::Result<()> {
        while let Some(placeholder) = current {
            current = match placeholder.awaited_access()? {
                None => {
                    self.signal.next().await;
                    Some(placeholder)
                }
                Some(Access::Read) => {
                    let detached = tokio::task::spawn_blocking(move || placeholder.detach());
                    let (copy, successor) = detached.await??;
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
            let appended = tokio::task::spawn_blocking(move || copy.append(&data).map(|()| copy));
            copy = appended.await.map_err(io::Error::from)??;
        }

        // If the reader has gone, closing the file frees its space, which takes time.
        tokio::task::spawn_blocking(move || copy.complete());
        Ok(export.len())
    }
}
