//! A snapshot that another member sends, on a real disk. Every system call runs on a blocking
//! thread, so a slow or hung disk does not stop the node's heartbeats.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use norn_files::entries;
use norn_storage::FileName;
use tokio::task::{JoinHandle, spawn_blocking};

use super::FileReader;
use super::writer::{free_unlinked, start_writeback};
use crate::platform::os;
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
pub(crate) struct SnapshotReceiver(ReceivedFile<RealFile>);

impl SnapshotReceiver {
    /// The first write creates the temporary file. `name` is relative to the data directory.
    pub(crate) fn create(data_dir: &Path, name: &FileName) -> io::Result<SnapshotReceiver> {
        Ok(SnapshotReceiver::new(data_dir.join(name.as_str()), false, 0))
    }

    /// Writes to a segment from `offset` on. Offset 0 creates or truncates it.
    #[allow(clippy::unnecessary_wraps)] // The simulated disk can fail here.
    pub(crate) fn open_segment(
        data_dir: &Path,
        name: &FileName,
        offset: u64,
    ) -> io::Result<SnapshotReceiver> {
        Ok(SnapshotReceiver::new(data_dir.join(name.as_str()), true, offset))
    }

    fn new(target: PathBuf, is_segment: bool, offset: u64) -> SnapshotReceiver {
        let writer = Writer {
            target,
            is_segment,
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
    pub(crate) async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.0.write(data).await
    }

    /// Syncs the rest, and gives the file its final name.
    pub(crate) async fn finish(self) -> Result<(), Box<dyn std::error::Error>> {
        Ok(self.0.finish().await?)
    }
}

/// Closes the cached handle of a file that a [`SnapshotReceiver`] has replaced. Otherwise reads of
/// that name would still return the old file.
pub(crate) fn close_replaced(reader: &FileReader, name: &FileName) {
    reader.root.close_reader(name);
}

/// Continues a CRC-32C over the first `len` bytes of a segment. `None` if it is shorter or absent.
pub(crate) async fn extend_checksum(
    data_dir: &Path,
    segment: &FileName,
    len: u64,
    checksum: u32,
) -> io::Result<Option<u32>> {
    let path = data_dir.join(segment.as_str());

    let read = spawn_blocking(move || {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };

        // After a failed sync, the page cache keeps bytes that the disk lacks, and marks them as
        // written. An earlier process may have left such bytes, so the disk must be read.
        os::advise_not_needed(&file, 0, usize::try_from(len).unwrap_or(usize::MAX));

        let mut file = BufReader::with_capacity(BATCH_BYTES, file.take(len));
        let mut checksum = crc32c::Crc32cWriter::new_with_seed(io::sink(), checksum);

        let read_bytes = io::copy(&mut file, &mut checksum)?;
        Ok((read_bytes == len).then(|| checksum.crc32c()))
    });
    read.await?
}

/// Creates the directory of a transfer. Its name is synced, so that the transfer can be resumed
/// after a power loss.
pub(crate) async fn create_segment_dir(data_dir: &Path, dir: &FileName) -> io::Result<()> {
    let path = data_dir.join(dir.as_str());

    spawn_blocking(move || entries::create_dir_durably(&path)).await?
}

/// Makes the names of the segments durable, and that of their directory.
pub(crate) async fn sync_segment_dir(data_dir: &Path, dir: &FileName) -> io::Result<()> {
    let path = data_dir.join(dir.as_str());

    let synced = spawn_blocking(move || {
        entries::sync_dir(&path)?;
        entries::sync_dir(entries::parent(&path))
    });
    synced.await?
}

/// Removes the directory of a transfer with its files.
pub(crate) async fn remove_segments(data_dir: &Path, dir: &FileName) -> io::Result<()> {
    let path = data_dir.join(dir.as_str());

    let removed = spawn_blocking(move || {
        for entry in fs::read_dir(&path)? {
            let file = entry?.path();
            unlink(&File::options().write(true).open(&file)?, &file);
        }
        fs::remove_dir(&path)
    });
    removed.await?
}

fn unlink(file: &File, path: &Path) {
    if fs::remove_file(path).is_ok() {
        free_unlinked(file);
    }
}

/// The half of a received file that lives on the node's thread. It collects data for the
/// [`Writer`].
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

/// The half of a received file that makes the system calls, on blocking threads.
#[derive(Debug)]
struct Writer {
    target: PathBuf,
    /// A segment is written under its final name, and any other file under a random one.
    is_segment: bool,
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
        if !self.is_segment {
            // The name is random, because a retry may begin before a failed transfer has ended.
            let name = self.target.file_name().unwrap_or_default().to_string_lossy();
            let prefix = format!("{TEMPORARY_PREFIX}{name}-");
            return Ok(tempfile::Builder::new().prefix(&prefix).tempfile_in(self.dir())?.keep()?);
        }

        let is_new = self.written == 0;
        let mut file = File::options()
            .write(true)
            .create(is_new)
            .truncate(is_new)
            .mode(0o600)
            .open(&self.target)?;
        file.seek(SeekFrom::Start(self.written))?;
        Ok((file, self.target.clone()))
    }

    fn append(&mut self, data: &[u8]) -> io::Result<()> {
        const STEP: u64 = WRITEBACK_BYTES as u64;
        let mut at = self.written;
        let synced = self.synced;
        let mut file = &self.open()?.0;

        for chunk in data.chunks(WRITEBACK_BYTES) {
            file.write_all(chunk)?;
            let step_start = at - at % STEP;
            at += chunk.len() as u64;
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
            && !self.is_segment
        {
            unlink(&file, &path);
        }
    }
}
