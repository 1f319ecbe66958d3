//! An LRU cache of responses to serializable reads, whose clients accept stale data.

use std::collections::HashMap;

use bytes::Bytes;
use http::HeaderValue;
use norn_knobs::Knob;

/// Cache limits in entries and bytes. The entry count matches etcd's proxy, and the byte limit is
/// what a small machine can spare.
const ENTRIES_MAX: Knob<usize> = Knob::new(2048, 1..=4);
const BYTES_MAX: usize = 64 << 20;

/// The key of a cached response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CacheKey {
    /// The client's auth token. Only clients with the same token may see the response.
    pub token: Option<HeaderValue>,
    pub request: Bytes,
}

#[derive(Debug)]
struct Entry {
    response: Bytes,
    keys: (Bytes, Bytes),
    last_used: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RangeCache {
    entries: HashMap<CacheKey, Entry>,
    bytes: usize,
    clock: u64,
    /// Newest revision that a client has compacted. Reads below it fail.
    compacted: i64,
    /// Newest revision of a write through the proxy. Older responses may not reflect it, so they
    /// are not cached.
    written: i64,
    pub hits: u64,
    pub misses: u64,
}

impl RangeCache {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn contains(&self, cache_key: &CacheKey) -> bool {
        self.entries.contains_key(cache_key)
    }

    pub(crate) fn remove(&mut self, cache_key: &CacheKey) {
        if let Some(old) = self.entries.remove(cache_key) {
            self.bytes -= old.response.len();
        }
    }

    pub(crate) fn get(&mut self, cache_key: &CacheKey) -> Option<Bytes> {
        self.clock += 1;
        let Some(entry) = self.entries.get_mut(cache_key) else {
            self.misses += 1;
            return None;
        };

        self.hits += 1;
        entry.last_used = self.clock;
        Some(entry.response.clone())
    }

    pub(crate) fn put(
        &mut self,
        cache_key: CacheKey,
        keys: (Bytes, Bytes),
        response: Bytes,
        revision: i64,
    ) {
        if revision < self.written || response.len() > BYTES_MAX / 8 {
            return;
        }

        self.clock += 1;
        self.bytes += response.len();
        let entry = Entry { response, keys, last_used: self.clock };
        if let Some(old) = self.entries.insert(cache_key, entry) {
            self.bytes -= old.response.len();
        }

        while self.entries.len() > ENTRIES_MAX.get() || self.bytes > BYTES_MAX {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.last_used);
            let Some(oldest) = oldest.map(|(cache_key, _)| cache_key.clone()) else { return };
            self.remove(&oldest);
        }
    }

    /// Invalidates the responses that cover these keys, which may have changed by `revision`.
    pub(crate) fn invalidate(&mut self, keys: &[(Bytes, Bytes)], revision: i64) {
        self.written = self.written.max(revision);
        let bytes = &mut self.bytes;
        self.entries.retain(|_, entry| {
            let is_kept = !keys.iter().any(|keys| overlap(keys, &entry.keys));
            if !is_kept {
                *bytes -= entry.response.len();
            }
            is_kept
        });
    }

    pub(crate) fn set_compacted(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
    }

    /// Whether a read at this revision fails, because history was compacted. 0 stands for the
    /// newest revision.
    pub(crate) fn is_compacted(&self, revision: i64) -> bool {
        revision > 0 && revision < self.compacted
    }
}

/// Whether two ranges overlap. They are written as in requests: an empty end means a single key,
/// and the end "\0" means all keys from the start on.
fn overlap(one: &(Bytes, Bytes), other: &(Bytes, Bytes)) -> bool {
    fn begins_before_end((start, _): &(Bytes, Bytes), (key, end): &(Bytes, Bytes)) -> bool {
        match &end[..] {
            b"" => start <= key,
            b"\0" => true,
            end => &start[..] < end,
        }
    }
    begins_before_end(one, other) && begins_before_end(other, one)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn cache_key_for(request: &'static str) -> CacheKey {
        CacheKey { token: None, request: bytes(request) }
    }

    #[test]
    fn write_invalidates_overlapping_and_blocks_stale_entries() {
        let mut cache = RangeCache::default();
        for (request, key, end) in [("b", "b", ""), ("a-c", "a", "c"), ("d-", "d", "\0")] {
            cache.put(cache_key_for(request), (bytes(key), bytes(end)), bytes(request), 5);
        }
        cache.invalidate(&[(bytes("b"), bytes(""))], 6);
        assert_eq!(cache.get(&cache_key_for("b")), None);
        assert_eq!(cache.get(&cache_key_for("a-c")), None);
        assert_eq!(cache.get(&cache_key_for("d-")), Some(bytes("d-")));
        cache.put(cache_key_for("b"), (bytes("b"), bytes("")), bytes("old"), 5);
        assert_eq!(cache.get(&cache_key_for("b")), None);
        cache.invalidate(&[(bytes("x"), bytes("z"))], 7);
        assert_eq!((cache.len(), cache.bytes, cache.hits, cache.misses), (0, 0, 1, 3));
    }

    #[test]
    fn evicts_least_recently_used() {
        let mut cache = RangeCache::default();
        let ask = |number: usize| CacheKey { token: None, request: number.to_string().into() };
        for number in 0..=ENTRIES_MAX.get() {
            cache.put(ask(number), (bytes("a"), bytes("")), bytes("x"), 1);
            cache.get(&ask(0));
        }
        assert_eq!(cache.len(), ENTRIES_MAX.get());
        assert!(cache.get(&ask(0)).is_some() && cache.get(&ask(1)).is_none());
    }
}
