//! A database that another member sends, on a real disk.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use norn_files::entries;
use norn_storage::FileName;
use tokio::task::{JoinHandle, spawn_blocking};

use super::writer::{free_unlinked, start_writeback};
use crate::platform::received_file::{ReceivedFile, TEMPORARY_PREFIX, TemporaryFile};

/// Bytes per sync. During a sync as many more are accepted, and then the sender waits. This bounds
/// dirty data, so WAL syncs never wait long. Smaller steps would cost more, since each sync has a
/// fixed cost.
const SYNC_BYTES: u64 = 4 << 20;
/// Bytes after which writeback is started. A concurrent WAL sync waits for no more than this.
const WRITEBACK_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub struct SnapshotReceiver(ReceivedFile<RealFile>);

impl SnapshotReceiver {
    /// Creates the temporary file. `name` is relative to the data directory.
    pub fn create(data_dir: &Path, name: &FileName) -> io::Result<SnapshotReceiver> {
        // The name is random, because a retry may begin before the failed transfer has ended.
        let (file, temporary) = tempfile::Builder::new()
            .prefix(&format!("{TEMPORARY_PREFIX}{}-", name.base()))
            .tempfile_in(data_dir.join(name.parent().as_str()))?
            .keep()?;
        let (file, target) = (Arc::new(file), data_dir.join(name.as_str()));
        let file =
            RealFile { file, written: 0, begun: 0, synced: 0, sync: None, temporary, target };
        Ok(SnapshotReceiver(ReceivedFile::new(file)))
    }

    /// Appends data. It may wait for an earlier sync.
    pub async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.0.write(data).await
    }

    /// Syncs the rest, and gives the file its final name.
    pub async fn finish(self) -> Result<(), Box<dyn std::error::Error>> {
        Ok(self.0.finish().await?)
    }
}

#[derive(Debug)]
struct RealFile {
    file: Arc<File>,
    /// Bytes written so far, bytes whose writeback was started, and bytes whose sync was started.
    written: u64,
    begun: u64,
    synced: u64,
    sync: Option<JoinHandle<io::Result<()>>>,
    temporary: PathBuf,
    target: PathBuf,
}

impl RealFile {
    async fn wait_for_sync(&mut self) -> io::Result<()> {
        match self.sync.take() {
            Some(sync) => sync.await?,
            None => Ok(()),
        }
    }
}

impl TemporaryFile for RealFile {
    async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        (&*self.file).write_all(data)?;
        self.written += data.len() as u64;
        if self.written - self.begun >= WRITEBACK_BYTES {
            start_writeback(&self.file, self.begun, (self.written - self.begun) as usize);
            self.begun = self.written;
        }
        if self.written - self.synced >= SYNC_BYTES {
            self.synced = self.written;
            self.wait_for_sync().await?;
            let file = Arc::clone(&self.file);
            self.sync = Some(spawn_blocking(move || file.sync_data()));
        }
        Ok(())
    }

    async fn sync(&mut self) -> io::Result<()> {
        self.wait_for_sync().await?;
        let file = Arc::clone(&self.file);
        spawn_blocking(move || file.sync_all()).await?
    }

    async fn rename(&mut self) -> io::Result<()> {
        let (from, to) = (self.temporary.clone(), self.target.clone());
        spawn_blocking(move || fs::rename(from, to)).await?
    }

    async fn sync_dir(&mut self) -> io::Result<()> {
        let dir = self.target.parent().unwrap_or(Path::new(".")).to_owned();
        spawn_blocking(move || entries::sync_dir(&dir)).await?
    }

    fn remove(&mut self) {
        // Unlinking an open file is fast. Freeing gigabytes is not, and would block the node. The
        // name is gone if a cancelled rename has completed.
        if fs::remove_file(&self.temporary).is_ok()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let file = Arc::clone(&self.file);
            runtime.spawn_blocking(move || free_unlinked(&file));
        }
    }
}
