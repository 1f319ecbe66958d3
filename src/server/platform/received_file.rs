//! The life cycle of a file that another member sends: it is written under a temporary name, synced
//! and renamed, or removed if the transfer ends in any other way. A segment has its final name from
//! the start, and is not removed, so that its transfer can be resumed. Real and simulated disks
//! share this.

use std::io;

/// The beginning of a temporary name. The next start removes such files.
pub(crate) const TEMPORARY_PREFIX: &str = "tmp-received-";

/// The operations of a disk on one file that has a temporary name.
pub(crate) trait TemporaryFile {
    async fn write(&mut self, data: &[u8]) -> io::Result<()>;
    async fn sync(&mut self) -> io::Result<()>;
    /// Gives the file its final name.
    async fn rename(&mut self) -> io::Result<()>;
    async fn sync_dir(&mut self) -> io::Result<()>;
    /// Removes the temporary name, if it still exists and is not that of a segment. It must not
    /// block.
    fn remove(&mut self);
}

#[derive(Debug)]
pub(crate) struct ReceivedFile<F: TemporaryFile> {
    file: F,
    is_renamed: bool,
}

impl<F: TemporaryFile> ReceivedFile<F> {
    pub(crate) fn new(file: F) -> ReceivedFile<F> {
        ReceivedFile { file, is_renamed: false }
    }

    pub(crate) async fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.file.write(data).await
    }

    pub(crate) async fn sync(&mut self) -> io::Result<()> {
        self.file.sync().await
    }

    /// Makes the file durable under its final name.
    pub(crate) async fn finish(mut self) -> io::Result<()> {
        self.file.sync().await?;
        self.file.rename().await?;
        self.is_renamed = true;
        self.file.sync_dir().await
    }
}

impl<F: TemporaryFile> Drop for ReceivedFile<F> {
    fn drop(&mut self) {
        if !self.is_renamed {
            self.file.remove();
        }
    }
}
