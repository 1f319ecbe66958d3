//! `snapshot save`: the database of one member. It is streamed to `PATH.part`, checked, synced and
//! renamed.

use std::fs::File;
use std::io::Write as _;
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

const HASH_BYTES: usize = 32;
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
    let mut verifier = Verifier::new();
    let version = tokio::time::timeout(timeout, receive(context, file, &mut verifier))
        .await
        .map_err(|_| interrupted("context deadline exceeded"))??;

    let size = verifier.finish().map_err(interrupted)?;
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
async fn receive(
    context: &Context,
    mut file: &File,
    verifier: &mut Verifier,
) -> CommandResult<String> {
    let client = context.client().await.map_err(|error| interrupted(error.message))?;
    let stream_error = |error| interrupted(CallFailure::from(error));
    let mut snapshot = client.snapshot().await.map_err(stream_error)?;
    log::line("info", "client", "opened snapshot stream; downloading", &[]);
    log::line("info", "", "fetching snapshot", &[("endpoint", &context.config.endpoints[0])]);

    let mut progress = Progress::new("saving");
    let mut received = 0;
    while let Some(chunk) = snapshot.next().await.map_err(stream_error)? {
        file.write_all(&chunk).map_err(interrupted)?;
        verifier.update(&chunk);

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
}

/// Checks a snapshot while it arrives: a database in blocks of 512 bytes, followed by its SHA-256.
struct Verifier {
    hash: digest::Context,
    /// The last bytes, which are not hashed because they may be the checksum.
    tail: Vec<u8>,
    size: u64,
}

impl Verifier {
    fn new() -> Verifier {
        Verifier { hash: digest::Context::new(&SHA256), tail: Vec::new(), size: 0 }
    }

    fn update(&mut self, chunk: &[u8]) {
        self.size += chunk.len() as u64;

        let (body, end) = chunk.split_at(chunk.len().saturating_sub(HASH_BYTES));
        self.tail.extend_from_slice(end);

        // If the chunk has a body, its end displaces the whole old tail.
        let displaced = self.tail.len().saturating_sub(HASH_BYTES);
        self.hash.update(self.tail.drain(..displaced).as_slice());
        self.hash.update(body);
    }

    /// Returns the size of the snapshot.
    fn finish(self) -> Result<u64, VerifyError> {
        if self.size % 512 != HASH_BYTES as u64 {
            return Err(VerifyError::NoChecksum { size: self.size });
        }
        if self.hash.finish().as_ref() != self.tail {
            return Err(VerifyError::WrongChecksum);
        }
        Ok(self.size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verify(snapshot: &[u8], chunk_bytes: usize) -> Result<u64, VerifyError> {
        let mut verifier = Verifier::new();
        snapshot.chunks(chunk_bytes).for_each(|chunk| verifier.update(chunk));
        verifier.finish()
    }

    #[test]
    fn corruption_and_a_missing_checksum_are_detected_in_chunks_of_any_size() {
        let database: Vec<u8> = (0..1024).map(|index| (index % 251) as u8).collect();
        let intact = [&database, digest::digest(&SHA256, &database).as_ref()].concat();
        let mut damaged = intact.clone();
        damaged[100] ^= 1;

        for chunk_bytes in 1..=intact.len() {
            assert_eq!(verify(&intact, chunk_bytes).unwrap(), 1056);
            assert!(matches!(verify(&damaged, chunk_bytes), Err(VerifyError::WrongChecksum)));
        }

        let error = verify(&database, 100).unwrap_err();
        assert_eq!(error.to_string(), "sha256 checksum not found [bytes: 1024]");
    }
}
