//! Turns a last line that a crash has left incomplete into valid JSON, and keeps its content.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::{Field, Record};
use crate::platform::runtime::time;

/// Maximum length of a torn line. It is ten times that of the longest record.
const FRAGMENT_BYTES_MAX: u64 = 1 << 20;

/// Replaces the bytes after the last newline with a `TornLine` record that contains them.
pub(super) fn repair(path: &Path) -> io::Result<()> {
    let is_file = path.metadata().is_ok_and(|metadata| metadata.is_file());
    // These paths may lead to a file that other processes are writing too.
    let is_descriptor = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"]
        .iter()
        .any(|prefix| path.starts_with(prefix));
    if !is_file || is_descriptor {
        return Ok(());
    }

    let reader = File::open(path)?;
    let len = reader.metadata()?.len();
    let tail_start = len.saturating_sub(FRAGMENT_BYTES_MAX);
    let mut tail = vec![0; (len - tail_start) as usize];
    reader.read_exact_at(&mut tail, tail_start)?;

    let fragment = match tail.iter().rposition(|byte| *byte == b'\n') {
        Some(newline) => tail.split_off(newline + 1),
        None if tail_start == 0 => tail,
        None => return Err(io::Error::other("it is too long to be an audit record")),
    };
    if fragment.is_empty() {
        return Ok(());
    }

    let file = OpenOptions::new().write(true).open(path)?;
    if serde_json::from_slice::<serde_json::Value>(&fragment).is_ok() {
        return file.write_all_at(b"\n", len);
    }

    let fragment_len = fragment.len();
    let fields = vec![("fragment", Field::WholeText(fragment))];
    let record = Record { time: time::unix(), operation: "TornLine", fields, ..Record::default() };
    let line: String = record.lines().collect();

    // The file is extended first, so that a full disk leaves the fragment intact.
    let (overwriting, extending) = line.as_bytes().split_at(fragment_len);
    if let Err(error) = file.write_all_at(extending, len) {
        let _ = file.set_len(len);
        return Err(error);
    }
    file.write_all_at(overwriting, len - fragment_len as u64)
}
