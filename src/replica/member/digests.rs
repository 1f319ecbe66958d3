//! What members compare: a digest of each write's result, and one of the state at a checkpoint.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

pub(super) type ResultDigest = [u8; 4];

/// The digests of consecutive writes, which are numbered through the whole log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Results {
    pub(super) first: u64,
    pub(super) digests: VecDeque<ResultDigest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StateDigest {
    pub(super) position: u64,
    pub(super) digest: u64,
}

impl Results {
    pub(super) fn is_empty(&self) -> bool {
        self.digests.is_empty()
    }

    /// The number after the last.
    pub(super) fn end(&self) -> u64 {
        self.first.saturating_add(self.digests.len() as u64)
    }

    pub(super) fn get(&self, number: u64) -> Option<ResultDigest> {
        self.digests.get(usize::try_from(number.checked_sub(self.first)?).ok()?).copied()
    }

    /// At most `count_max` digests, from the number `first` on.
    pub(super) fn part(&self, first: u64, count_max: usize) -> Results {
        let first = first.clamp(self.first, self.end());
        let digests = self.digests.range((first - self.first) as usize..).take(count_max);

        Results { first, digests: digests.copied().collect() }
    }

    /// The first write for which both have a digest, and not the same.
    pub(super) fn first_difference(&self, other: &Results) -> Option<u64> {
        let mut common = self.first.max(other.first)..self.end().min(other.end());

        common.find(|number| self.get(*number) != other.get(*number))
    }

    pub(super) fn drop_before(&mut self, number: u64) {
        let first = number.clamp(self.first, self.end());

        self.digests.drain(..(first - self.first) as usize);
        self.first = first;
    }
}

impl StateDigest {
    /// Whether both are of one position, and differ.
    pub(super) fn contradicts(self, other: StateDigest) -> bool {
        self.position == other.position && self.digest != other.digest
    }
}
