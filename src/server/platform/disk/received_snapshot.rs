//! A database that another member sends, on a real disk. Every system call runs on a blocking
//! thread, so a slow or hung disk does not stop the node's heartbeats.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use norn_files::entries;
use norn_storage::FileName;
use tokio::task::{JoinHandle, spawn_blocking};

use super::writer::{free_unlinked, start_writeback};
use crate::platform::received_file::{ReceivedFile, TEMPORARY_PREFIX, TemporaryFile};

/// Bytes that are handed to a blocking thread at a time. While it writes them as many more are
/// accepted, and then the sender waits.
const BATCH_BYTES: usize = 1 << 20;
/// Bytes per sync. This bounds dirty data, so WAL syncs never wait long. Smaller steps would cost
/// more, since each sync has a fixed cost.
const SYNC_BYTES: u64 = 4 << 20;
/// Bytes after which writeback is started. A concurrent WAL sync waits for no more than this.
const WRITEBACK_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub struct SnapshotReceiver(ReceivedFile<RealFile>);

impl SnapshotReceiver {
    /// The first write creates the temporary file. `name` is relative to the data directory.
    pub fn create(data_dir: &Path, name: &FileName) -> io::Result<SnapshotReceiver> {
        Ok(SnapshotReceiver::new(data_dir.join(name.as_str()), None, 0))
    }

    /// Writes to the file `partial` from `offset` on, and creates it if that is 0.
    #[allow(clippy::unnecessary_wraps)] // The simulated disk can fail here.
    pub(crate) fn open_partial(
        data_dir: &Path,
        name: &FileName,
        partial: &FileName,
        offset: u64,
    ) -> io::Result<SnapshotReceiver> {
        let partial = data_dir.join(partial.as_str());

        Ok(SnapshotReceiver::new(data_dir.join(name.as_str()), Some(partial), offset))
    }

    fn new(target: PathBuf, partial: Option<PathBuf>, offset: u64) -> SnapshotReceiver {
        let writer = Writer {
            target,
            partial,
            temporary: None,
            written: offset,
            synced: offset,
            is_removed: false,
        };

        let writer = Arc::new(Mutex::new(writer));
        SnapshotReceiver(ReceivedFile::new(RealFile { writer, batch: Vec::new(), running: None }))
    }

    /// Waits until all that was appended is durable.
    pub(crate) async fn sync(&mut self) -> io::Result<()> {
        self.0.sync().await
    }

    /// Appends data. It may wait for an earlier write, and return its error.
    pub async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.0.write(data).await
    }

    /// Syncs the rest, and gives the file its final name.
    pub async fn finish(self) -> Result<(), Box<dyn std::error::Error>> {
        Ok(self.0.finish().await?)
    }
}

/// The CRC-32C of the first `len` bytes of a partial file. `None` if it is shorter.
pub(crate) async fn checksum_of_partial(
    data_dir: &Path,
    partial: &FileName,
    len: u64,
) -> io::Result<Option<u32>> {
    let path = data_dir.join(partial.as_str());

    let read = spawn_blocking(move || {
        let mut file = BufReader::with_capacity(BATCH_BYTES, File::open(path)?.take(len));
        let mut checksum = crc32c::Crc32cWriter::new(io::sink());

        let read_bytes = io::copy(&mut file, &mut checksum)?;
        Ok((read_bytes == len).then(|| checksum.crc32c()))
    });
    read.await?
}

/// Removes a partial file in the background, if it exists.
pub(crate) fn remove_partial(data_dir: &Path, partial: &FileName) {
    let path = data_dir.join(partial.as_str());

    drop(spawn_blocking(move || {
        if let Ok(file) = File::options().write(true).open(&path) {
            unlink(&file, &path);
        }
    }));
}

fn unlink(file: &File, path: &Path) {
    if fs::remove_file(path).is_ok() {
        free_unlinked(file);
    }
}

/// The half on the node's thread.
#[derive(Debug)]
struct RealFile {
    writer: Arc<Mutex<Writer>>,
    batch: Vec<u8>,
    running: Option<JoinHandle<io::Result<()>>>,
}

impl RealFile {
    /// Waits for the previous operation, and starts this one.
    async fn start(
        &mut self,
        operation: impl FnOnce(&mut Writer) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        self.wait().await?;
        let writer = Arc::clone(&self.writer);
        self.running = Some(spawn_blocking(move || {
            operation(&mut writer.lock().unwrap_or_else(PoisonError::into_inner))
        }));
        Ok(())
    }

    async fn start_batch(&mut self) -> io::Result<()> {
        let batch = std::mem::take(&mut self.batch);
        self.start(move |writer| writer.append(&batch)).await
    }

    async fn wait(&mut self) -> io::Result<()> {
        match self.running.take() {
            Some(running) => running.await?,
            None => Ok(()),
        }
    }
}

impl TemporaryFile for RealFile {
    async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.batch.extend_from_slice(data);
        // A slow transfer is written as it arrives.
        let is_idle = self.running.as_ref().is_none_or(JoinHandle::is_finished);
        if is_idle || self.batch.len() >= BATCH_BYTES { self.start_batch().await } else { Ok(()) }
    }

    async fn sync(&mut self) -> io::Result<()> {
        self.start_batch().await?;
        self.start(|writer| writer.open()?.0.sync_all()).await?;
        self.wait().await
    }

    async fn rename(&mut self) -> io::Result<()> {
        self.start(Writer::rename).await?;
        self.wait().await
    }

    async fn sync_dir(&mut self) -> io::Result<()> {
        self.start(|writer| entries::sync_dir(writer.dir())).await?;
        self.wait().await
    }

    fn remove(&mut self) {
        let writer = Arc::clone(&self.writer);
        let remove = move || writer.lock().unwrap_or_else(PoisonError::into_inner).remove();
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(remove)),
            Err(_) => remove(),
        }
    }
}

/// The half that blocks.
#[derive(Debug)]
struct Writer {
    target: PathBuf,
    /// The temporary name of a partial file. Any other gets a random one.
    partial: Option<PathBuf>,
    temporary: Option<(File, PathBuf)>,
    written: u64,
    synced: u64,
    /// The removal may overtake a write, which must not create the file again.
    is_removed: bool,
}

impl Writer {
    fn dir(&self) -> &Path {
        self.target.parent().unwrap_or(Path::new("."))
    }

    fn open(&mut self) -> io::Result<&(File, PathBuf)> {
        let temporary = match self.temporary.take() {
            Some(temporary) => temporary,
            None if self.is_removed => return Err(io::ErrorKind::NotFound.into()),
            None => self.open_temporary()?,
        };
        Ok(self.temporary.insert(temporary))
    }

    fn open_temporary(&self) -> io::Result<(File, PathBuf)> {
        let Some(path) = &self.partial else {
            // The name is random, because a retry may begin before a failed transfer has ended.
            let name = self.target.file_name().unwrap_or_default().to_string_lossy();
            let prefix = format!("{TEMPORARY_PREFIX}{name}-");
            return Ok(tempfile::Builder::new().prefix(&prefix).tempfile_in(self.dir())?.keep()?);
        };

        let mut file =
            File::options().write(true).create_new(self.written == 0).mode(0o600).open(path)?;
        file.seek(SeekFrom::Start(self.written))?;
        Ok((file, path.clone()))
    }

    fn append(&mut self, data: &[u8]) -> io::Result<()> {
        const STEP: u64 = WRITEBACK_BYTES as u64;
        let mut at = self.written;
        let synced = self.synced;
        let mut file = &self.open()?.0;
        for piece in data.chunks(WRITEBACK_BYTES) {
            file.write_all(piece)?;
            let step_start = at - at % STEP;
            at += piece.len() as u64;
            if at - step_start >= STEP {
                start_writeback(file, step_start, WRITEBACK_BYTES);
            }
        }
        if at - synced >= SYNC_BYTES {
            file.sync_data()?;
            self.synced = at;
        }
        self.written = at;
        Ok(())
    }

    fn rename(&mut self) -> io::Result<()> {
        let from = self.open()?.1.clone();
        entries::rename(&from, &self.target)
    }

    fn remove(&mut self) {
        self.is_removed = true;
        // The name is gone if a cancelled rename has completed.
        if let Some((file, path)) = self.temporary.take()
            && self.partial.is_none()
        {
            unlink(&file, &path);
        }
    }
}
