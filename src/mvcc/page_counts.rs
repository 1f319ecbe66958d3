//! The key counts of the paginated lists in progress.
//!
//! Each page of a list reports the number of keys from its start to the end of the range, at the
//! list's revision. If that revision is too old for [`KeyCountDeltas`], counting walks the whole
//! range. The count of a page also follows from that of the page before, which costs one page.
//!
//! [`KeyCountDeltas`]: crate::count_deltas::KeyCountDeltas

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use norn_knobs::Knob;

use crate::{KeyIndex, KeyRange, Revision};

/// The number of lists that are remembered. Few lists last long enough to need an entry, and a list
/// whose entry was evicted is counted again.
const LISTS_MAX: Knob<usize> = Knob::new(256, 1..=4);
/// Longest key that is remembered, which bounds the memory. Kubernetes' are under 600 bytes.
const KEY_BYTES_MAX: usize = 4 << 10;
/// The most keys that may lie between the starts of two pages, deleted and newer ones included.
/// Walking them takes a third of a millisecond, and kube-apiserver's largest page has 10,000.
const PAGE_KEYS_MAX: Knob<usize> = Knob::new(32_768, 2..=40);

/// The key count of the latest page of each list. Readers share this cache. It changes no result,
/// so a clone starts empty.
#[derive(Debug, Default)]
pub(crate) struct PageCounts(Mutex<VecDeque<PageCount>>);

#[derive(Clone, Debug)]
struct PageCount {
    main: i64,
    start: Bytes,
    /// `None` if the range has no end.
    end: Option<Bytes>,
    count: usize,
}

impl Clone for PageCounts {
    fn clone(&self) -> PageCounts {
        PageCounts::default()
    }
}

impl PageCounts {
    /// Records the number of keys of a range at `main`, all of whose changes must be complete.
    pub(crate) fn insert(&self, range: &KeyRange, main: i64, count: usize) {
        let Some((start, end)) = bounds(range) else { return };
        // The keys are copied, because a slice would keep its whole request in memory.
        let start = Bytes::copy_from_slice(start);
        let end = end.map(|end| Bytes::copy_from_slice(end));

        let mut pages = self.pages();
        if pages.len() >= LISTS_MAX.get() {
            pages.pop_front();
        }
        pages.push_back(PageCount { main, start, end, count });
    }

    /// The number of keys of a range at `main`, if it follows from an earlier page. The range then
    /// replaces that page.
    pub(crate) fn derive(&self, index: &KeyIndex, range: &KeyRange, main: i64) -> Option<usize> {
        let (start, end) = bounds(range)?;
        let precedes = |page: &&PageCount| {
            page.main == main && page.end.as_ref() == end && page.start <= start
        };
        let earlier = self.pages().iter().filter(precedes).max_by_key(|page| &page.start)?.clone();

        // Count the keys between the starts of the two pages, unless there are too many.
        let between = KeyRange::Between(earlier.start.clone(), start.clone());
        let mut skipped = 0;
        let last = Revision::last_of(main);
        let needs_key = false;
        let rest = index.visit_bounded(&between, last, PAGE_KEYS_MAX.get(), needs_key, |_, _| {
            skipped += 1;
            ControlFlow::Continue(())
        });
        if rest.is_some() {
            return None;
        }

        let count = earlier.count - skipped;
        self.remove(&earlier);
        self.insert(range, main, count);
        Some(count)
    }

    fn remove(&self, page: &PageCount) {
        let is_same = |other: &PageCount| {
            other.main == page.main && other.start == page.start && other.end == page.end
        };

        self.pages().retain(|other| !is_same(other));
    }

    fn pages(&self) -> MutexGuard<'_, VecDeque<PageCount>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The start and the end of a range that can have several pages. `None` for other ranges, and if a
/// bound is too long to remember.
fn bounds(range: &KeyRange) -> Option<(&Bytes, Option<&Bytes>)> {
    let (start, end) = match range {
        KeyRange::From(start) => (start, None),
        KeyRange::Between(start, end) if start < end => (start, Some(end)),
        KeyRange::Between(..) | KeyRange::Key(_) => return None,
    };

    let longest = start.len().max(end.map_or(0, Bytes::len));
    (longest <= KEY_BYTES_MAX).then_some((start, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(key: u32) -> KeyRange {
        KeyRange::From(format!("{key:06}").into())
    }

    /// An index with the even keys at revision 2, and the odd ones at revision 3.
    fn index(keys: u32) -> KeyIndex {
        let mut index = KeyIndex::new();
        for key in 0..keys {
            index.put(from(key).start(), Revision::new(i64::from(2 + key % 2), key.into()));
        }
        index
    }

    #[test]
    fn count_follows_from_an_earlier_page_of_the_same_list() {
        let index = index(100);
        let counts = PageCounts::default();
        counts.insert(&from(10), 2, 45);

        assert_eq!(counts.derive(&index, &from(5), 2), None);
        assert_eq!(counts.derive(&index, &from(20), 3), None);
        assert_eq!(counts.derive(&index, &KeyRange::new("000020".into(), "1".into()), 2), None);
        for start in [10, 21, 60, 100] {
            let count = counts.derive(&index, &from(start), 2);
            assert_eq!(count, Some(index.count_at(&from(start), 2)));
        }
        assert_eq!(counts.pages().len(), 1);
    }

    #[test]
    fn distant_page_is_not_derived() {
        let distance = PAGE_KEYS_MAX.get() as u32 + 1;
        let index = index(distance + 1);
        let counts = PageCounts::default();
        counts.insert(&from(0), 3, index.live_count());

        assert_eq!(counts.derive(&index, &from(distance), 3), None);
        assert_eq!(counts.derive(&index, &from(distance - 1), 3), Some(2));
    }
}
