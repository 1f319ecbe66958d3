//! Reads that do not block: bytes that are not in the page cache are read on other threads, and
//! kept briefly for the caller's retry.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use crate::platform::os::read_cached;
use crate::platform::supervisor::supervise_thread;

/// Number of concurrent reads: the queue depth at which an SSD is efficient.
const THREADS_MAX: usize = 32;
/// Maximum number of reads that wait for a thread. Further reads are not queued until their callers
/// retry.
const QUEUED_MAX: usize = 1_024;
/// Bytes that are kept for retries, and for how long. The page cache usually has them too, but
/// under memory pressure it may drop them first.
const KEPT_BYTES_MAX: usize = 16 << 20;
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Time after which a thread without work ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of the reads of a scan. Their buffer is reused, which saves zeroing it.
const SCAN_BYTES: usize = 256 << 10;

thread_local! {
    static LAST_SCAN: Cell<Bytes> = const { Cell::new(Bytes::new()) };
}

/// A file and an offset. The read holds the file, so its descriptor is not reused.
type Key = (RawFd, u64);

struct Read {
    file: Arc<File>,
    len: usize,
    /// `None` until it is complete.
    result: Option<Result<Bytes, Arc<io::Error>>>,
}

#[derive(Default)]
struct State {
    reads: HashMap<Key, Read>,
    queued: VecDeque<Key>,
    /// Complete reads with their times, oldest first, and their total length.
    kept: VecDeque<(Key, Instant)>,
    kept_bytes: usize,
    threads: usize,
    idle_threads: usize,
}

impl State {
    /// Drops results that are too old or exceed the byte limit. The newest is exempt from that
    /// limit.
    fn evict(&mut self) {
        while let Some((key, at)) = self.kept.front()
            && (at.elapsed() >= KEPT_FOR
                || (self.kept_bytes > KEPT_BYTES_MAX && self.kept.len() > 1))
        {
            self.kept_bytes -= self.reads.remove(key).map_or(0, |read| read.len);
            self.kept.pop_front();
        }
    }
}

pub(super) struct Prefetcher {
    state: Mutex<State>,
    has_work: Condvar,
    /// Whether the file system can tell that a read would block.
    is_supported: AtomicBool,
    /// Called after each read, from its thread.
    wake: Mutex<Box<dyn Fn() + Send>>,
}

impl std::fmt::Debug for Prefetcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Prefetcher").finish_non_exhaustive()
    }
}

impl Prefetcher {
    pub(super) fn new(wake: impl Fn() + Send + 'static) -> Arc<Prefetcher> {
        Arc::new(Prefetcher {
            state: Mutex::default(),
            has_work: Condvar::new(),
            is_supported: AtomicBool::new(true),
            wake: Mutex::new(Box::new(wake)),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads up to `len` bytes. `None`: they are being prefetched.
    pub(super) fn try_read(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        len: usize,
    ) -> io::Result<Option<Bytes>> {
        if self.is_supported.load(Ordering::Relaxed) {
            match read_fully(offset, len, |buffer, at| read_cached(file, buffer, at)) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return self.prefetched(file, offset, len);
                }
                // As on tmpfs, whose reads never block, and on some network file systems.
                Err(error) if is_unsupported(&error) => {
                    self.is_supported.store(false, Ordering::Relaxed);
                }
                read => return read.map(Some),
            }
        }
        read_blocking(file, offset, len).map(Some)
    }

    /// Returns the result of an earlier prefetch, or starts one.
    fn prefetched(
        self: &Arc<Self>,
        file: &Arc<File>,
        offset: u64,
        len: usize,
    ) -> io::Result<Option<Bytes>> {
        let key = (file.as_raw_fd(), offset);
        let mut state = self.state();
        state.evict();

        match state.reads.get(&key) {
            Some(Read { result: None, .. }) => return Ok(None),
            Some(Read { result: Some(Err(error)), .. }) => {
                return Err(io::Error::new(error.kind(), Arc::clone(error)));
            }
            Some(Read { result: Some(Ok(bytes)), len: read_len, .. }) if *read_len >= len => {
                return Ok(Some(bytes.slice(..len.min(bytes.len()))));
            }
            // The earlier read was shorter, because the file has grown since. It is read again.
            Some(Read { len: read_len, .. }) => {
                state.kept_bytes -= *read_len;
                state.kept.retain(|(other, _)| *other != key);
                state.reads.remove(&key);
            }
            None => {}
        }

        if state.queued.len() >= QUEUED_MAX {
            return Ok(None);
        }

        // Another thread is started if the idle threads all have work waiting.
        if state.queued.len() >= state.idle_threads && state.threads < THREADS_MAX {
            let prefetcher = Arc::clone(self);
            let work = supervise_thread(move || prefetcher.work());
            match std::thread::Builder::new().name("norn-prefetch".to_owned()).spawn(work) {
                Ok(_) => state.threads += 1,
                Err(_) if state.threads == 0 => return read_blocking(file, offset, len).map(Some),
                Err(_) => {}
            }
        }

        state.reads.insert(key, Read { file: Arc::clone(file), len, result: None });
        state.queued.push_back(key);
        self.has_work.notify_one();
        Ok(None)
    }

    /// The body of a prefetch thread. It runs queued reads until it has been idle for a while.
    fn work(&self) {
        let mut state = self.state();
        loop {
            let Some(key) = state.queued.pop_front() else {
                state.idle_threads += 1;
                let waited = self.has_work.wait_timeout(state, IDLE_TIMEOUT);
                let (woken, wait) = waited.unwrap_or_else(PoisonError::into_inner);
                state = woken;
                state.idle_threads -= 1;
                state.evict();
                if wait.timed_out() && state.queued.is_empty() {
                    state.threads -= 1;
                    return;
                }
                continue;
            };

            let file = Arc::clone(&state.reads[&key].file);
            let len = state.reads[&key].len;
            drop(state);
            let result = Some(read_blocking(&file, key.1, len).map_err(Arc::new));

            state = self.state();
            state.reads.insert(key, Read { file, len, result });
            state.kept.push_back((key, Instant::now()));
            state.kept_bytes += len;
            state.evict();
            self.wake.lock().unwrap_or_else(PoisonError::into_inner)();
        }
    }
}

/// Reads `len` bytes, or fewer at the end of the file.
fn read_fully(
    offset: u64,
    len: usize,
    read_at: impl Fn(&mut [u8], u64) -> io::Result<usize>,
) -> io::Result<Bytes> {
    let reused = if len == SCAN_BYTES { LAST_SCAN.take().try_into_mut().ok() } else { None };
    let mut buffer = match reused {
        Some(buffer) if buffer.len() == len => buffer,
        _ => BytesMut::zeroed(len),
    };

    let mut filled = 0;
    while filled < len {
        match read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }

    buffer.truncate(filled);
    let bytes = buffer.freeze();
    if len == SCAN_BYTES {
        LAST_SCAN.set(bytes.clone());
    }
    Ok(bytes)
}

pub(super) fn read_blocking(file: &File, offset: u64, len: usize) -> io::Result<Bytes> {
    read_fully(offset, len, |buffer, at| std::os::unix::fs::FileExt::read_at(file, buffer, at))
}

fn is_unsupported(error: &io::Error) -> bool {
    use rustix::io::Errno;
    // A seccomp profile may forbid the system call.
    let unsupported = [Errno::OPNOTSUPP, Errno::NOSYS, Errno::INVAL, Errno::PERM];
    Errno::from_io_error(error).is_some_and(|errno| unsupported.contains(&errno))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn retry_finds_what_was_prefetched() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"0123456789").unwrap();
        let file = Arc::new(file);
        let (wake, woken) = mpsc::channel();
        let prefetcher = Prefetcher::new(move || wake.send(()).unwrap());
        for (len, expected) in [(3, "234"), (5, "23456"), (99, "23456789")] {
            assert_eq!(prefetcher.prefetched(&file, 2, len).unwrap(), None);
            woken.recv().unwrap();
            assert_eq!(prefetcher.prefetched(&file, 2, len).unwrap().unwrap(), expected);
        }
        assert_eq!(prefetcher.prefetched(&file, 2, 1).unwrap().unwrap(), "2");
        assert_eq!(prefetcher.state().kept_bytes, 99);
    }

    #[test]
    fn retry_gets_the_error_of_its_prefetch() {
        let directory = Arc::new(File::open(std::env::temp_dir()).unwrap());
        let (wake, woken) = mpsc::channel();
        let prefetcher = Prefetcher::new(move || wake.send(()).unwrap());
        assert_eq!(prefetcher.prefetched(&directory, 0, 1).unwrap(), None);
        woken.recv().unwrap();
        let error = prefetcher.prefetched(&directory, 0, 1).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
    }
}
