//! Recent key creations and deletions, from which the key count at a recent revision follows, given
//! the current count. Without them, every page of a list at that revision would walk the whole
//! range as soon as another client writes.

use std::collections::VecDeque;

use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use crate::KeyRange;

/// Maximum number of changes kept. A Kubernetes cluster with 100,000 nodes creates and deletes a
/// thousand objects a second, so this covers half a minute, in which kube-apiserver lists a million
/// objects. Scanning all changes takes a third of a millisecond.
const CHANGES_MAX: Knob<usize> = Knob::new(32_768, 1..=40);
/// Maximum total size of the keys kept.
const KEY_BYTES_MAX: Knob<usize> = Knob::new(4 << 20, 8..=200);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeyCountDeltas {
    /// Changes, oldest first.
    changes: VecDeque<Change>,
    key_bytes: usize,
    /// All changes after this main revision are recorded.
    since: i64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Change {
    main: i64,
    key: Vec<u8>,
    is_create: bool,
}

impl KeyCountDeltas {
    /// Starts recording after this main revision.
    pub(crate) fn starting_after(main: i64) -> KeyCountDeltas {
        KeyCountDeltas { since: main, ..KeyCountDeltas::default() }
    }

    /// Records that `key` was created (`is_create`) or deleted at `main`. If that evicts old
    /// changes, `since` advances to the newest of them.
    pub(crate) fn record(&mut self, main: i64, key: &[u8], is_create: bool) {
        let newest = self.changes.back().map_or(self.since, |change| change.main);
        assert!(main >= newest, "a change at {main} is noted after {newest}");

        self.key_bytes += key.len();
        self.changes.push_back(Change { main, key: key.to_vec(), is_create });

        // Drop the oldest changes that exceed a limit.
        while self.changes.len() > CHANGES_MAX.get() || self.key_bytes > KEY_BYTES_MAX.get() {
            let Some(oldest) = self.changes.pop_front() else { break };
            self.key_bytes -= oldest.key.len();
            self.since = oldest.main;
        }
        assert!(
            !self.changes.is_empty() || self.key_bytes == 0,
            "{} bytes in no keys",
            self.key_bytes
        );
    }

    /// Records that these keys were deleted at `main`.
    pub(crate) fn record_deletions<'k>(
        &mut self,
        main: i64,
        keys: impl ExactSizeIterator<Item = &'k [u8]> + Clone,
    ) {
        // If the last of them would evict the first, no earlier revision has a known count, and
        // copying them would be in vain.
        let key_bytes: usize = keys.clone().map(<[u8]>::len).sum();
        if keys.len() > CHANGES_MAX.get() || key_bytes > KEY_BYTES_MAX.get() {
            *self = KeyCountDeltas::starting_after(main);
            return;
        }

        let is_create = false;
        for key in keys {
            self.record(main, key, is_create);
        }
    }

    /// The number of live keys in the range now, minus the number at this main revision. `None`:
    /// the revision is too old.
    pub(crate) fn delta_since(&self, range: &KeyRange, main: i64) -> Option<i64> {
        if main < self.since {
            return None;
        }

        let later = self.changes.partition_point(|change| change.main <= main);
        let changes = self.changes.range(later..).filter(|change| range.contains(&change.key));
        Some(changes.map(|change| if change.is_create { 1 } else { -1 }).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delta_is_unknown_for_evicted_revisions() {
        let mut deltas = KeyCountDeltas::starting_after(7);
        assert_eq!(deltas.delta_since(&KeyRange::all(), 6), None);
        assert_eq!(deltas.delta_since(&KeyRange::all(), 7), Some(0));

        for main in 8..8 + CHANGES_MAX.get() as i64 {
            deltas.record(main, b"k", true);
        }
        assert_eq!(deltas.delta_since(&KeyRange::all(), 7), Some(CHANGES_MAX.get() as i64));

        // One more change evicts the oldest.
        deltas.record(1 << 40, b"k", false);
        assert_eq!(deltas.delta_since(&KeyRange::all(), 7), None);
        assert_eq!(deltas.delta_since(&KeyRange::all(), 8), Some(CHANGES_MAX.get() as i64 - 2));

        // A key above the byte limit evicts all changes.
        deltas.record((1 << 40) + 1, &vec![0; KEY_BYTES_MAX.get() + 1], true);
        assert_eq!(deltas.delta_since(&KeyRange::all(), 1 << 40), None);
        assert_eq!(deltas.delta_since(&KeyRange::all(), (1 << 40) + 1), Some(0));
    }

    #[test]
    fn deletion_beyond_the_limit_is_not_copied() {
        let keys = |count| std::iter::repeat_n(&b"k"[..], count);
        let mut deltas = KeyCountDeltas::starting_after(7);

        deltas.record_deletions(8, keys(CHANGES_MAX.get()));
        assert_eq!(deltas.delta_since(&KeyRange::all(), 7), Some(-(CHANGES_MAX.get() as i64)));

        deltas.record_deletions(9, keys(CHANGES_MAX.get() + 1));
        assert!(deltas.changes.is_empty());
        assert_eq!(deltas.delta_since(&KeyRange::all(), 8), None);
        assert_eq!(deltas.delta_since(&KeyRange::all(), 9), Some(0));
    }
}
