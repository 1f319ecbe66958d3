//! Throttles repeated errors in the log, such as an unreachable member. The first is logged and the
//! rest are counted.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::platform::runtime::time::Instant;

/// Interval at which a persistent error is logged again, with its count.
const RELOG_INTERVAL: Duration = Duration::from_secs(60);
/// Number of distinct errors that are tracked. Beyond it, the least recently logged one is evicted
/// and counts as new when it recurs.
const KINDS_MAX: usize = 1_000;

/// Error counts by source and cause. A source is a member or a client address.
#[derive(Debug, Default)]
pub(crate) struct LogThrottle(RefCell<BTreeMap<(String, String), ErrorCount>>);

#[derive(Debug)]
struct ErrorCount {
    logged_at: Instant,
    /// Occurrences since it was last logged.
    suppressed: u64,
}

impl LogThrottle {
    /// Counts an error. If it should be logged, returns the number of suppressed occurrences before
    /// it.
    pub(crate) fn count(&self, source: &str, cause: &str) -> Option<u64> {
        self.count_at(source, cause, Instant::now())
    }

    fn count_at(&self, source: &str, cause: &str, now: Instant) -> Option<u64> {
        let mut kinds = self.0.borrow_mut();
        let key = (source.to_owned(), cause.to_owned());
        if let Some(kind) = kinds.get_mut(&key) {
            if now - kind.logged_at < RELOG_INTERVAL {
                kind.suppressed += 1;
                return None;
            }
            kind.logged_at = now;
            return Some(std::mem::take(&mut kind.suppressed));
        }

        if kinds.len() == KINDS_MAX {
            let oldest =
                kinds.iter().min_by_key(|(_, kind)| kind.logged_at).map(|(key, _)| key.clone());
            if let Some(oldest) = oldest {
                kinds.remove(&oldest);
            }
        }
        kinds.insert(key, ErrorCount { logged_at: now, suppressed: 0 });
        Some(0)
    }

    /// Clears the errors of a source that has recovered. If there were any, returns how many were
    /// suppressed.
    pub(crate) fn clear(&self, source: &str) -> Option<u64> {
        let mut kinds = self.0.borrow_mut();
        let before = kinds.len();
        let mut suppressed = 0;
        kinds.retain(|(known, _), kind| {
            if known == source {
                suppressed += kind.suppressed;
            }
            known != source
        });
        (kinds.len() < before).then_some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_error_is_logged_and_repeats_are_counted() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        let count = |source, cause, seconds| {
            throttle.count_at(source, cause, start + Duration::from_secs(seconds))
        };
        assert_eq!(count("a", "refused", 0), Some(0));
        assert_eq!((count("a", "refused", 1), count("a", "refused", 59)), (None, None));
        assert_eq!((count("b", "refused", 1), count("a", "silent", 1)), (Some(0), Some(0)));
        assert_eq!((count("a", "refused", 60), count("a", "refused", 61)), (Some(2), None));
        assert_eq!((throttle.clear("a"), throttle.clear("a")), (Some(1), None));
        assert_eq!((count("a", "refused", 62), count("b", "refused", 62)), (Some(0), Some(0)));
    }

    #[test]
    fn memory_is_bounded() {
        let throttle = LogThrottle::default();
        let start = Instant::now();
        for source in 0..3 * KINDS_MAX as u64 {
            let now = start + Duration::from_millis(source);
            assert_eq!(throttle.count_at(&source.to_string(), "refused", now), Some(0));
        }
        assert_eq!(throttle.0.borrow().len(), KINDS_MAX);
    }
}
