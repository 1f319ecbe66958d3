//! Snapshots and backups on request.

use std::io;
use std::path::{Path, PathBuf};

use norn_replica::Service;
use norn_replica::member::{Refusal, Reply, Request, SnapshotId};
use tokio::time::Instant;

use super::{Client, unexpected_reply};
use crate::error::CallError;
use crate::saved::PartialBackup;

/// A backup begins again at most this often, when its member fails or replaces its snapshot.
const RESTARTS_MAX: u32 = 5;

impl<S: Service> Client<S> {
    /// Has the members save a snapshot with every command that had completed before the call, and
    /// returns once a majority has the same. That may take longer than the client's timeout.
    ///
    /// # Errors
    /// No majority was reached for as long as the timeout, or the state cannot be saved.
    pub async fn snapshot(&self) -> Result<(), CallError> {
        self.request_snapshot().await.map(drop)
    }

    /// Writes such a snapshot to a file, which only its owner can read. It replaces an earlier
    /// backup at once and whole, and no other file. See [`Server::recover`](crate::Server::recover)
    /// and [`Saved::read`](crate::Saved::read).
    ///
    /// # Errors
    /// As for [`Client::snapshot`], or the file cannot be written.
    pub async fn backup(&self, file: impl AsRef<Path>) -> Result<(), CallError> {
        for _ in 0..RESTARTS_MAX {
            match self.download(file.as_ref()).await {
                Err(CallError::Refused(Refusal::SnapshotReplaced)) => {}
                result => return result,
            }
        }

        self.download(file.as_ref()).await
    }

    async fn request_snapshot(&self) -> Result<SnapshotId, CallError> {
        match self.call_without_deadline(&Request::Snapshot).await? {
            (_, Reply::Snapshot(id)) => Ok(id),
            _ => Err(unexpected_reply()),
        }
    }

    async fn download(&self, file: &Path) -> Result<(), CallError> {
        let target = file.to_owned();
        let mut backup = on_file(file, move || PartialBackup::create(target)).await?;

        let id = self.request_snapshot().await?;
        let mut offset = 0;

        while offset < id.bytes {
            let request = Request::ReadSnapshot(id, offset);
            let (_, Reply::Value(piece)) = self.call(request, Instant::now()).await? else {
                return Err(unexpected_reply());
            };

            // The member's file has been cut short, which its checksum will show.
            if piece.is_empty() {
                break;
            }

            offset += piece.len() as u64;
            backup = on_file(file, move || backup.append(&piece).map(|()| backup)).await?;
        }

        on_file(file, move || backup.complete()).await
    }
}

async fn on_file<T: Send + 'static>(
    file: &Path,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, CallError> {
    let result = tokio::task::spawn_blocking(work).await.map_err(io::Error::from).flatten();

    result.map_err(|source| CallError::File { file: PathBuf::from(file), source })
}
