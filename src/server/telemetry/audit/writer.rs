//! The thread that formats and writes the audit log, and the queue that feeds it. A blocked or full
//! disk only makes it drop records, which it counts and marks.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Field, Record};
use crate::log::Log;
use crate::log::file::LogFile;
use crate::platform::runtime::time;

/// Maximum size of the queued records: about a second of writes at full speed, and many minutes of
/// a large Kubernetes cluster's.
const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Rejected requests may fill only part of the queue, so that they cannot displace changes.
const QUEUED_BYTES_MAX_FOR_REJECTED: usize = QUEUED_BYTES_MAX / 2;
/// Size from which collected lines are written.
const WRITE_BYTES: usize = 64 << 10;
/// Interval at which an idle writer retries to mark lines that it could not write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum wait for queued records at shutdown. A blocked file must not keep the process alive.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct RecordQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The queued records, each with the number of lines that were dropped just before it.
    records: Vec<(u64, Record)>,
    /// Includes the records that are being written.
    bytes: usize,
    /// Number of lines dropped since the last queued record.
    dropped_last: u64,
    dropped_total: u64,
    is_closing: bool,
    is_closed: bool,
}

impl RecordQueue {
    pub(super) fn start(file: LogFile, log: Log) -> std::io::Result<Arc<RecordQueue>> {
        let queue = Arc::new(RecordQueue::default());
        let writer =
            Writer { queue: Arc::clone(&queue), file, log, unmarked: 0, is_failing: false };
        std::thread::Builder::new().name("norn-audit".to_owned()).spawn(move || writer.run())?;
        Ok(queue)
    }

    pub(super) fn push(&self, records: Vec<Record>) {
        if records.is_empty() {
            return;
        }

        let mut state = self.lock();
        for record in records {
            // The limit may be exceeded by one record, or a lease with many keys would never fit.
            let limit =
                if record.is_rejected { QUEUED_BYTES_MAX_FOR_REJECTED } else { QUEUED_BYTES_MAX };
            if state.bytes < limit {
                state.bytes += record.size();
                let dropped = std::mem::take(&mut state.dropped_last);
                state.records.push((dropped, record));
            } else {
                state.dropped_last += record.line_count();
                state.dropped_total += record.line_count();
            }
        }
        self.changed.notify_all();
    }

    pub(super) fn dropped(&self) -> u64 {
        self.lock().dropped_total
    }

    /// Ends the thread once it has written everything, and waits for that.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closing = true;
        self.changed.notify_all();
        drop(self.changed.wait_timeout_while(state, CLOSE_TIMEOUT, |state| !state.is_closed));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Writer {
    queue: Arc<RecordQueue>,
    file: LogFile,
    log: Log,
    /// Number of lines in failed writes that the file does not mention yet.
    unmarked: u64,
    is_failing: bool,
}

/// Lines for one write.
#[derive(Default)]
struct Chunk {
    text: String,
    lines: u64,
    /// The sum of the markers in `text`.
    marked: u64,
}

impl Chunk {
    fn mark_dropped(&mut self, count: u64) {
        if count > 0 {
            let fields = vec![("lines", Field::Number(count.cast_signed()))];
            let marker =
                Record { time: time::unix(), operation: "Dropped", fields, ..Record::default() };
            self.text.extend(marker.lines());
            self.marked += count;
        }
    }
}

impl Writer {
    fn run(mut self) {
        let queue = Arc::clone(&self.queue);
        loop {
            let is_idle = |state: &mut State| {
                state.records.is_empty() && state.dropped_last == 0 && !state.is_closing
            };
            let waited = queue.changed.wait_timeout_while(queue.lock(), RETRY_INTERVAL, is_idle);
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let bytes = state.bytes;
            let is_closing = state.is_closing;
            let dropped_last = std::mem::take(&mut state.dropped_last);
            let records = std::mem::take(&mut state.records);
            drop(state);

            self.write_all(records, dropped_last);

            let mut state = queue.lock();
            state.bytes -= bytes;
            if is_closing {
                state.is_closed = true;
                queue.changed.notify_all();
                return;
            }
        }
    }

    fn write_all(&mut self, records: Vec<(u64, Record)>, dropped_last: u64) {
        let mut chunk = self.new_chunk();
        for (dropped, record) in records {
            chunk.mark_dropped(dropped);
            for line in record.lines() {
                chunk.text.push_str(&line);
                chunk.lines += 1;
                if chunk.text.len() >= WRITE_BYTES {
                    self.write(&chunk);
                    chunk = self.new_chunk();
                }
            }
        }

        chunk.mark_dropped(dropped_last);
        if !chunk.text.is_empty() {
            self.write(&chunk);
        }
    }

    fn new_chunk(&mut self) -> Chunk {
        let mut chunk = Chunk::default();
        chunk.mark_dropped(std::mem::take(&mut self.unmarked));
        chunk
    }

    fn write(&mut self, chunk: &Chunk) {
        let written =
            self.file.reopen_if_moved().and_then(|()| self.file.write_whole(chunk.text.as_bytes()));
        if let Err(error) = &written {
            self.unmarked += chunk.lines + chunk.marked;
            self.queue.lock().dropped_total += chunk.lines;
            if !self.is_failing {
                let path = self.file.path().display().to_string();
                let error = error.to_string();
                self.log.error(
                    "cannot write the audit log; its lines are dropped until the file is writable",
                    &[("path", (&path).into()), ("error", (&error).into())],
                );
            }
        }
        self.is_failing = written.is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_records_and_the_file_marks_the_gap() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let queue = Arc::new(RecordQueue::default());
        let record =
            |operation, is_rejected| Record { operation, is_rejected, ..Record::default() };
        queue.lock().bytes = QUEUED_BYTES_MAX - 1;
        queue.push(vec![record("a", true), record("b", false), record("c", false)]);
        queue.push(vec![record("d", false)]);
        assert_eq!(queue.dropped(), 3);

        queue.lock().is_closing = true;
        let file = LogFile::open(&path, None);
        let log = Log::open("fatal", "json", "stderr", None);
        Writer { queue, file: file.unwrap(), log: log.unwrap(), unmarked: 0, is_failing: false }
            .run();
        let text = std::fs::read_to_string(path).unwrap();
        let ends: Vec<_> = text.lines().map(|line| line.split_once(",").unwrap().1).collect();
        let dropped = |lines| format!(r#""operation":"Dropped","lines":{lines}}}"#);
        assert_eq!(ends, [&dropped(1), r#""operation":"b"}"#, &dropped(2)]);
    }
}
