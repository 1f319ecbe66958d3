//! Samples repeated log messages as etcd does. Under overload every request is slow, and a line for
//! each would add to the load.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// In each second, this many lines with the same message are written, and then one in this many.
const BURST: u64 = 100;
const ONE_IN: u64 = 100;
/// Maximum number of messages that are counted separately in one second. Raft's contain numbers.
const MESSAGES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct Sampler(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    second: u64,
    by_message: BTreeMap<String, u64>,
    /// Lines in this second whose message did not fit into `by_message`.
    others: u64,
    dropped: u64,
}

impl Sampler {
    /// Whether to write a line with this message. `second` is the current Unix time.
    pub(super) fn admits(&self, message: &str, second: u64) -> bool {
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.second != second {
            *counts = Counts { second, dropped: counts.dropped, ..Counts::default() };
        }

        let Counts { by_message, others, dropped, .. } = &mut *counts;
        if !by_message.contains_key(message) && by_message.len() < MESSAGES_MAX {
            by_message.insert(message.to_owned(), 0);
        }
        let count = by_message.get_mut(message).unwrap_or(others);
        *count += 1;

        let is_admitted = *count <= BURST || count.is_multiple_of(ONE_IN);
        if !is_admitted {
            *dropped += 1;
        }
        is_admitted
    }

    pub(super) fn dropped(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_has_its_own_burst_in_each_second() {
        let sampler = Sampler::default();
        let admitted =
            |message, second| (0..1_000).filter(|_| sampler.admits(message, second)).count();
        assert_eq!(
            [admitted("a", 1), admitted("b", 1), admitted("a", 1), admitted("a", 2)],
            [109, 109, 10, 109]
        );
        assert_eq!(sampler.dropped(), 4_000 - 337);
    }
}
