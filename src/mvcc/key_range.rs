//! Key ranges.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A set of keys, as `key` and `range_end` name it on the wire.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyRange {
    /// One key.
    Key(Bytes),
    /// `start <= key < end`; empty when `end <= start`.
    Between(Bytes, Bytes),
    /// `key >= start`.
    From(Bytes),
}

impl KeyRange {
    /// Creates a range from the fields of a request. `range_end` is empty for a single key, one
    /// zero byte for no upper bound, and otherwise the exclusive end.
    pub fn new(key: Bytes, range_end: Bytes) -> KeyRange {
        if range_end.is_empty() {
            KeyRange::Key(key)
        } else if range_end[..] == [0] {
            KeyRange::From(key)
        } else {
            KeyRange::Between(key, range_end)
        }
    }

    /// The range of all keys.
    pub fn all() -> KeyRange {
        KeyRange::From(Bytes::new())
    }

    /// The inclusive lower bound.
    pub fn start(&self) -> &Bytes {
        match self {
            KeyRange::Key(key) | KeyRange::Between(key, _) | KeyRange::From(key) => key,
        }
    }

    /// Whether the key is in the range.
    pub fn contains(&self, other: &[u8]) -> bool {
        match self {
            KeyRange::Key(key) => other == key,
            KeyRange::Between(start, end) => &start[..] <= other && other < &end[..],
            KeyRange::From(start) => &start[..] <= other,
        }
    }

    /// Whether the ranges have a key in common. An empty range may count as overlapping.
    pub fn overlaps(&self, other: &KeyRange) -> bool {
        self.contains(other.start()) || other.contains(self.start())
    }

    /// The part of the range from `key` on, which must be in the range.
    pub(crate) fn rest_from(&self, key: Bytes) -> KeyRange {
        debug_assert!(self.contains(&key), "{self:?} resumes at {key:?}");
        match self {
            KeyRange::Key(_) => KeyRange::Key(key),
            KeyRange::Between(_, end) => KeyRange::Between(key, end.clone()),
            KeyRange::From(_) => KeyRange::From(key),
        }
    }

    /// Whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(self, KeyRange::Between(start, end) if end <= start)
    }
}
