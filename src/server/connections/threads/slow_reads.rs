//! Reads on I/O threads that are slow enough for the log, which only the node thread can write.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;

pub(crate) struct SlowRead {
    pub(crate) remote: Option<SocketAddr>,
    pub(crate) request: Bytes,
    pub(crate) took: Duration,
    /// The size and the `count` of the response. `None`: the read failed.
    pub(crate) response: Option<(usize, i64)>,
}

/// The slow reads that are not logged yet. The node thread takes them with each report of served
/// reads, so there are never more than those.
pub(crate) struct SlowReads {
    pub(crate) threshold: Duration,
    reads: Mutex<Vec<SlowRead>>,
}

impl SlowReads {
    pub(crate) fn new(threshold: Duration) -> SlowReads {
        SlowReads { threshold, reads: Mutex::default() }
    }

    pub(crate) fn push(&self, read: SlowRead) {
        self.reads.lock().unwrap_or_else(PoisonError::into_inner).push(read);
    }

    pub(crate) fn take(&self) -> Vec<SlowRead> {
        std::mem::take(&mut self.reads.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
