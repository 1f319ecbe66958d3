//! An LRU cache of responses to serializable reads.
//!
//! Nothing invalidates an entry. It is served only while a member's store is still at the version
//! from which it was read, so it is what that member would respond.

use std::collections::HashMap;

use bytes::Bytes;
use http::HeaderValue;
use norn_knobs::Knob;
use norn_proto::etcdserverpb::ResponseHeader;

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

/// Identifies the keys of a store. A revision alone does not: a restored cluster may repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreVersion {
    cluster_id: u64,
    term: u64,
    pub revision: i64,
}

impl From<ResponseHeader> for StoreVersion {
    fn from(header: ResponseHeader) -> StoreVersion {
        let ResponseHeader { cluster_id, raft_term: term, revision, .. } = header;
        StoreVersion { cluster_id, term, revision }
    }
}

#[derive(Debug)]
struct Entry {
    response: Bytes,
    version: StoreVersion,
    last_used: u64,
}

#[derive(Debug, Default)]
pub(crate) struct RangeCache {
    entries: HashMap<CacheKey, Entry>,
    bytes: usize,
    clock: u64,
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

    fn remove(&mut self, cache_key: &CacheKey) {
        if let Some(old) = self.entries.remove(cache_key) {
            self.bytes -= old.response.len();
        }
    }

    /// The response that was read at the version `current`. Any other is removed.
    pub(crate) fn get(
        &mut self,
        cache_key: &CacheKey,
        current: Option<StoreVersion>,
    ) -> Option<Bytes> {
        let entry = self.entries.get_mut(cache_key);
        let Some(entry) = entry.filter(|entry| Some(entry.version) == current) else {
            self.misses += 1;
            self.remove(cache_key);
            return None;
        };

        self.hits += 1;
        self.clock += 1;
        entry.last_used = self.clock;
        Some(entry.response.clone())
    }

    pub(crate) fn put(&mut self, cache_key: CacheKey, response: Bytes, version: StoreVersion) {
        self.remove(&cache_key);
        if response.len() > BYTES_MAX / 8 {
            return;
        }

        self.clock += 1;
        self.bytes += response.len();
        self.entries.insert(cache_key, Entry { response, version, last_used: self.clock });

        while self.entries.len() > ENTRIES_MAX.get() || self.bytes > BYTES_MAX {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.last_used);
            let Some(oldest) = oldest.map(|(cache_key, _)| cache_key.clone()) else { return };
            self.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION: StoreVersion = StoreVersion { cluster_id: 1, term: 2, revision: 3 };

    fn cache_key(number: usize) -> CacheKey {
        CacheKey { token: None, request: number.to_string().into() }
    }

    #[test]
    fn response_is_served_only_at_its_version() {
        let mut cache = RangeCache::default();
        for other in [
            None,
            Some(StoreVersion { cluster_id: 9, ..VERSION }),
            Some(StoreVersion { term: 9, ..VERSION }),
            Some(StoreVersion { revision: 9, ..VERSION }),
        ] {
            cache.put(cache_key(0), "x".into(), VERSION);

            assert_eq!(cache.get(&cache_key(0), Some(VERSION)), Some("x".into()));
            assert_eq!(cache.get(&cache_key(0), other), None);
            assert_eq!((cache.len(), cache.bytes), (0, 0));
        }
    }

    #[test]
    fn evicts_least_recently_used() {
        let mut cache = RangeCache::default();
        for number in 0..=ENTRIES_MAX.get() {
            cache.put(cache_key(number), "x".into(), VERSION);
            cache.get(&cache_key(0), Some(VERSION));
        }

        assert_eq!(cache.len(), ENTRIES_MAX.get());
        assert!(cache.contains(&cache_key(0)) && !cache.contains(&cache_key(1)));
    }
}
