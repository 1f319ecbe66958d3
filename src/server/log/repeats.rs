//! Throttles repeated errors in the log, such as an unreachable member. The first is logged and the
//! rest are counted.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::machine::runtime::time::Instant;

/// Interval at which a persistent error is logged again, with its count.
const TELL_EVERY: Duration = Duration::from_secs(60);
/// Number of distinct errors that are tracked. Beyond it, the least recently logged one is evicted
/// and counts as new when it recurs.
const KINDS_MAX: usize = 1_000;

/// Error counts by source and cause. A source is a member or a client address.
#[derive(Debug, Default)]
pub struct Repeats(RefCell<BTreeMap<(String, String), Kind>>);

#[derive(Debug)]
struct Kind {
    told: Instant,
    /// Occurrences since it was last logged.
    untold: u64,
}

impl Repeats {
    /// Counts an error. If it should be logged, returns the number of suppressed occurrences before
    /// it.
    pub fn count(&self, place: &str, cause: &str) -> Option<u64> {
        self.count_at(place, cause, Instant::now())
    }

    fn count_at(&self, place: &str, cause: &str, now: Instant) -> Option<u64> {
        let mut kinds = self.0.borrow_mut();
        let key = (place.to_owned(), cause.to_owned());
        if let Some(kind) = kinds.get_mut(&key) {
            if now - kind.told < TELL_EVERY {
                kind.untold += 1;
                return None;
            }
            kind.told = now;
            return Some(std::mem::take(&mut kind.untold));
        }
        if kinds.len() == KINDS_MAX {
            let oldest = kinds.iter().min_by_key(|(_, kind)| kind.told).map(|(key, _)| key.clone());
            oldest.and_then(|key| kinds.remove(&key));
        }
        kinds.insert(key, Kind { told: now, untold: 0 });
        Some(0)
    }

    /// Clears the errors of a source that has recovered. If there were any, returns how many were
    /// suppressed.
    pub fn end(&self, place: &str) -> Option<u64> {
        let mut kinds = self.0.borrow_mut();
        let (before, mut untold) = (kinds.len(), 0);
        kinds.retain(|(at, _), kind| {
            untold += if at == place { kind.untold } else { 0 };
            at != place
        });
        (kinds.len() < before).then_some(untold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_a_kind_is_told_and_then_the_count() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        let count = |place, cause, seconds| {
            repeats.count_at(place, cause, start + Duration::from_secs(seconds))
        };
        assert_eq!(count("a", "refused", 0), Some(0));
        assert_eq!((count("a", "refused", 1), count("a", "refused", 59)), (None, None));
        assert_eq!((count("b", "refused", 1), count("a", "silent", 1)), (Some(0), Some(0)));
        assert_eq!((count("a", "refused", 60), count("a", "refused", 61)), (Some(2), None));
        assert_eq!((repeats.end("a"), repeats.end("a")), (Some(1), None));
        assert_eq!((count("a", "refused", 62), count("b", "refused", 62)), (Some(0), Some(0)));
    }

    #[test]
    fn memory_is_bounded() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        for place in 0..3 * KINDS_MAX as u64 {
            let now = start + Duration::from_millis(place);
            assert_eq!(repeats.count_at(&place.to_string(), "refused", now), Some(0));
        }
        assert_eq!(repeats.0.borrow().len(), KINDS_MAX);
    }
}
