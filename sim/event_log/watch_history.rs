//! The history of one watch: its parameters and all its responses.

use bytes::Bytes;
use norn_proto::etcdserverpb::WatchResponse;
use norn_proto::mvccpb::KeyValue;

/// A watch, from its creation to the end of its stream.
#[derive(Debug, Default)]
pub(crate) struct WatchHistory {
    pub node: usize,
    /// First key. `None`: all keys.
    pub key: Option<Bytes>,
    /// Exclusive end of the range. Empty for a single key.
    pub end: Bytes,
    /// First revision wanted. 0: the first after the creation.
    pub start: i64,
    /// Whether puts are filtered out. `no_delete`: the same for deletions.
    pub(crate) no_put: bool,
    pub(crate) no_delete: bool,
    pub responses: Vec<WatchResponse>,
    /// Time of each response, as (microseconds, event number).
    pub(crate) moments: Vec<(u64, u64)>,
}

impl WatchHistory {
    pub(crate) fn record(&mut self, moment: (u64, u64), response: WatchResponse) {
        self.responses.push(response);
        self.moments.push(moment);
    }

    /// First revision for a watch that continues this one.
    pub(crate) fn resume_revision(&self) -> i64 {
        let mut next = self.start;
        for r in &self.responses {
            if r.created && next == 0 {
                next = header_revision(r) + 1;
            } else if r.canceled && r.compact_revision > 0 {
                next = next.max(r.compact_revision);
            } else if let Some(kv) = r.events.last().and_then(|e| e.kv.as_ref()) {
                next = next.max(kv.mod_revision + 1);
            }
        }
        next
    }

    pub(crate) fn matches(&self, kv: &KeyValue) -> bool {
        let is_filtered = if kv.version > 0 { self.no_put } else { self.no_delete };
        !is_filtered && self.key.as_ref().is_none_or(|key| range_contains(key, &self.end, &kv.key))
    }
}

pub(crate) fn header_revision(r: &WatchResponse) -> i64 {
    r.header.as_ref().map_or(0, |h| h.revision)
}

/// Whether a key is in a range, by the conventions of requests: an empty `end` means only `key`,
/// and an `end` of one zero byte means all keys from `key` on.
pub(crate) fn range_contains(key: &[u8], end: &[u8], at: &[u8]) -> bool {
    match end {
        [] => at == key,
        [0] => at >= key,
        _ => at >= key && at < end,
    }
}
