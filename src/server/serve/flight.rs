//! Starts the flight recorder if `--flight-recorder` is set.

use std::io::ErrorKind;

use norn_flight::{MemberDirs, RecordError, Recorder};
use norn_node::{Config, Time};

use crate::config::MemberConfig;
use crate::log::Log;
use crate::platform::runtime::disk;
use crate::platform::runtime::time::{self, Instant};

/// Starts the recording, or returns `None` if the recorder is disabled. Call it before opening the
/// node; `now` is the time at which the node is opened.
///
/// # Errors
/// The recording cannot be written, for another reason than a full disk.
pub(crate) fn start_recorder(
    config: &MemberConfig,
    node: &Config,
    now: Time,
    started: Instant,
    log: &Log,
) -> Result<Option<Recorder>, RecordError> {
    let Some(options) = &config.flight_recorder else { return Ok(None) };
    let directory =
        MemberDirs { data_dir: config.data_dir.clone(), wal_dir: config.wal_dir.clone() };
    let zero = time::unix().saturating_sub(started.elapsed());
    let zero_unix_us = u64::try_from(zero.as_micros()).unwrap_or(u64::MAX);

    // Members on one machine may share the directory, so each gets a subdirectory named after it.
    let name = match config.name.as_str() {
        // As directory names, `.` and `..` would refer to the shared directory or its parent.
        "." | ".." => config.name.replace('.', "_"),
        name => name.replace('/', "_"),
    };
    let dir = options.dir.join(name);
    let options = norn_flight::Options { dir, ..options.clone() };

    let dir = options.dir.display().to_string();

    let created =
        Recorder::create_with_mirror(disk::MIRROR, options, directory, node, now, zero_unix_us);
    let recorder = match created {
        // A full disk must not prevent the start: the member may be needed to delete the keys that
        // have filled it.
        Err(error) if is_disk_full(&error) => {
            let text = "the flight recorder cannot start; the member runs without it";
            log.warn(text, &[("error", (&error.to_string()).into())]);
            return Ok(None);
        }
        created => created?,
    };

    log.info("recording everything that this member receives", &[("dir", (&dir).into())]);
    Ok(Some(recorder))
}

fn is_disk_full(error: &RecordError) -> bool {
    let (RecordError::Capture { source, .. }
    | RecordError::NewPart(source)
    | RecordError::Write(source)) = error
    else {
        return false;
    };

    matches!(source.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
