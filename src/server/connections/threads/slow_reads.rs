//! Reads on I/O threads that are slow enough for the log, which only the node thread can write.
//! While `nornctl top` measures the load, every read is reported this way.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;

pub(crate) struct SlowRead {
    pub(crate) remote: Option<SocketAddr>,
    /// The CommonName of the client's certificate.
    pub(crate) certificate: Option<Arc<str>>,
    pub(crate) request: Bytes,
    pub(crate) took: Duration,
    /// The size and the `count` of the response. `None`: the read failed.
    pub(crate) response: Option<(usize, i64)>,
}

/// The slow reads that are not logged yet. The node thread takes them with each report of served
/// reads, so they never outnumber the reads of those reports.
pub(crate) struct SlowReads {
    threshold: Duration,
    /// Number of [`ReportAll`] guards.
    observers: AtomicUsize,
    reads: Mutex<Vec<SlowRead>>,
}

/// While it exists, fast reads are reported too.
pub(crate) struct ReportAll<'a>(&'a SlowReads);

impl Drop for ReportAll<'_> {
    fn drop(&mut self) {
        self.0.observers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl SlowReads {
    pub(crate) fn new(threshold: Duration) -> SlowReads {
        SlowReads { threshold, observers: AtomicUsize::new(0), reads: Mutex::default() }
    }

    pub(crate) fn is_wanted(&self, took: Duration) -> bool {
        took >= self.threshold || self.observers.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn report_all(&self) -> ReportAll<'_> {
        self.observers.fetch_add(1, Ordering::Relaxed);
        ReportAll(self)
    }

    pub(crate) fn push(&self, read: SlowRead) {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner).push(read);
    }

    pub(crate) fn take(&self) -> Vec<SlowRead> {
        std::mem::take(&mut self.reads.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
