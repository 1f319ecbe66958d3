//! A database that another member sends. It is written to a temporary file, synced, and then
//! renamed. The temporary file is removed if the transfer ends in any other way.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use norn_files::entries;
use norn_storage::FileName;
use tempfile::TempPath;
use tokio::task::JoinHandle;

use super::writer::{free_unlinked, start_writeback};

/// Bytes per sync. During a sync as many more are accepted, and then the sender waits. This bounds
/// dirty data, so WAL syncs never wait long. Smaller steps would cost more, since each sync has a
/// fixed cost.
const SYNC_BYTES: u64 = 4 << 20;
/// Bytes after which writeback is started. A concurrent WAL sync waits for no more than this.
const WRITEBACK_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub struct SnapshotReceiver {
    file: Arc<File>,
    /// Bytes written so far, bytes whose writeback was started, and bytes whose sync was started.
    written: u64,
    begun: u64,
    synced: u64,
    sync: Option<JoinHandle<std::io::Result<()>>>,
    /// `None` once the file is being renamed.
    temporary: Option<TempPath>,
    target: PathBuf,
}

impl SnapshotReceiver {
    /// Creates the temporary file. `name` is relative to the data directory.
    pub fn create(data_dir: &Path, name: &FileName) -> std::io::Result<SnapshotReceiver> {
        let target = data_dir.join(name.as_str());
        // Files with this prefix are removed at the next start. The rest of the name is random,
        // because a retry may begin before the failed transfer has ended.
        let (file, temporary) = tempfile::Builder::new()
            .prefix(&format!("tmp-received-{}-", name.base()))
            .tempfile_in(data_dir.join(name.parent().as_str()))?
            .into_parts();
        let (file, temporary) = (Arc::new(file), Some(temporary));
        Ok(SnapshotReceiver {
            file,
            written: 0,
            begun: 0,
            synced: 0,
            sync: None,
            temporary,
            target,
        })
    }

    /// Appends data. It may wait for an earlier sync.
    pub async fn write(&mut self, data: &[u8]) -> std::io::Result<()> {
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
            self.sync = Some(tokio::task::spawn_blocking(move || file.sync_data()));
        }
        Ok(())
    }

    /// Waits for the pending sync.
    async fn wait_for_sync(&mut self) -> std::io::Result<()> {
        match self.sync.take() {
            Some(sync) => sync.await?,
            None => Ok(()),
        }
    }

    /// Syncs the rest, and gives the file its final name.
    pub async fn finish(mut self) -> Result<(), Box<dyn std::error::Error>> {
        self.wait_for_sync().await?;
        tokio::task::spawn_blocking(move || {
            self.file.sync_all()?;
            self.temporary.take().expect("only this function takes it").persist(&self.target)?;
            entries::sync_dir(self.target.parent().unwrap_or(Path::new(".")))
        })
        .await??;
        Ok(())
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        let Some(temporary) = self.temporary.take() else { return };
        // Unlinking an open file is fast. Freeing gigabytes is not, and would block the node.
        drop(temporary);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let file = Arc::clone(&self.file);
            runtime.spawn_blocking(move || free_unlinked(&file));
        }
    }
}
