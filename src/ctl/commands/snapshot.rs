//! `snapshot save`: the database of one member. It is streamed to `PATH.part`, checked, synced and
//! renamed.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{self, SHA256};
use norn_command::exit::{self, CommandError, CommandResult, bad_args};
use norn_command::log;
use norn_command::temporary::{self, Temporary};
use norn_files::entries;
use norn_go as go;

use crate::connect::CallFailure;
use crate::context::Context;
use crate::progress::Progress;

const HASH_BYTES: u64 = 32;
/// Bytes after which the file is synced. It is often on a member's disk, whose write-ahead log
/// would stall behind a single sync of gigabytes.
const SYNC_BYTES: u64 = 8 << 20;

fn interrupted(error: impl std::fmt::Display) -> CommandError {
    CommandError::new(exit::INTERRUPTED, error)
}

pub(crate) async fn save(context: &Context) -> CommandResult {
    let [path] = &context.line.args[..] else {
        return bad_args("snapshot save expects one argument <filename>");
    };
    let [endpoint] = &context.config.endpoints[..] else {
        return Err(interrupted(format!(
            "snapshot must be requested to one selected node, not multiple [{}]: choose one with --endpoints or \
             ETCDCTL_ENDPOINTS",
            context.config.endpoints.join(" ")
        )));
    };

    let start = Instant::now();
    let part = format!("{path}.part");
    temporary::remove_on_abnormal_exit();
    let partial = Temporary::file_at(Path::new(&part))
        .map_err(|error| interrupted(format!("could not open {part} ({error})")))?;
    let file = partial.as_file();
    log::line("info", "", "created temporary db file", &[("path", &part)]);

    let timeout = if context.config.command_timeout_set {
        context.config.command_timeout
    } else {
        Duration::from_secs(u64::from(u32::MAX))
    };
    let version = tokio::time::timeout(timeout, receive(context, file))
        .await
        .map_err(|_| interrupted("context deadline exceeded"))??;

    let size = verify(file).map_err(interrupted)?;
    file.sync_all().map_err(interrupted)?;
    entries::rename(partial.path(), Path::new(path))
        .map_err(|error| interrupted(format!("could not rename {part} to {path} ({error})")))?;
    drop(partial);
    entries::sync_dir(entries::parent(Path::new(path))).map_err(interrupted)?;

    let size = go::format_size(size);
    let took = go::format_duration(start.elapsed());
    log::line(
        "info",
        "",
        "fetched snapshot",
        &[("endpoint", endpoint), ("size", &size), ("took", &took), ("etcd-version", &version)],
    );
    log::line("info", "", "saved", &[("path", path)]);
    println!("Snapshot saved at {path}");
    if !version.is_empty() {
        println!("Server version {version}");
    }
    Ok(())
}

/// Writes the stream to the file. Returns the server's version.
async fn receive(context: &Context, mut file: &File) -> CommandResult<String> {
    let client = context.client().await.map_err(|error| interrupted(error.message))?;
    let stream_error = |error| interrupted(CallFailure::from(error));
    let mut snapshot = client.snapshot().await.map_err(stream_error)?;
    log::line("info", "client", "opened snapshot stream; downloading", &[]);
    log::line("info", "", "fetching snapshot", &[("endpoint", &context.config.endpoints[0])]);

    let mut progress = Progress::new("saving");
    let mut received = 0;
    while let Some(chunk) = snapshot.next().await.map_err(stream_error)? {
        file.write_all(&chunk).map_err(interrupted)?;
        let before = received;
        received += chunk.len() as u64;
        if before / SYNC_BYTES < received / SYNC_BYTES {
            file.sync_data().map_err(interrupted)?;
        }
        progress.update(received, received + snapshot.remaining());
    }
    log::line("info", "client", "completed snapshot read; closing", &[]);
    Ok(snapshot.version().to_owned())
}

#[derive(Debug, thiserror::Error)]
enum VerifyError {
    #[error("sha256 checksum not found [bytes: {size}]")]
    NoChecksum { size: u64 },
    #[error("snapshot is damaged: its SHA-256 does not match")]
    WrongChecksum,
    #[error(transparent)]
    Read(#[from] std::io::Error),
}

/// Checks the file: a database in blocks of 512 bytes, followed by its SHA-256. Returns the size of
/// the file.
fn verify(mut file: &File) -> Result<u64, VerifyError> {
    let size = file.metadata()?.len();
    if size % 512 != HASH_BYTES {
        return Err(VerifyError::NoChecksum { size });
    }

    file.rewind()?;
    let mut left = size - HASH_BYTES;
    let mut hash = digest::Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 20];
    while left > 0 {
        let take = left.min(buffer.len() as u64) as usize;
        file.read_exact(&mut buffer[..take])?;
        hash.update(&buffer[..take]);
        left -= take as u64;
    }

    let mut expected = [0; HASH_BYTES as usize];
    file.read_exact(&mut expected)?;
    if hash.finish().as_ref() != expected {
        return Err(VerifyError::WrongChecksum);
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verify_detects_corruption_and_missing_checksum() {
        let temporary = Temporary::file_beside(&std::env::temp_dir().join("snapshot")).unwrap();
        let mut file = temporary.as_file();
        let mut bytes = vec![7u8; 1024];
        let hash = digest::digest(&SHA256, &bytes);
        bytes.extend_from_slice(hash.as_ref());
        file.write_all(&bytes).unwrap();
        assert_eq!(verify(file).unwrap(), 1056);
        file.seek(std::io::SeekFrom::Start(100)).unwrap();
        file.write_all(b"x").unwrap();
        assert!(verify(file).is_err());
        file.set_len(1024).unwrap();
        assert_eq!(
            verify(file).unwrap_err().to_string(),
            "sha256 checksum not found [bytes: 1024]"
        );
    }
}
