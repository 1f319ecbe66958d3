//! Rejects the creation of keys under a prefix that has reached its [limit](KeyLimit).
//!
//! A request is checked before it is proposed, against this member's state. Applying an entry never
//! depends on the limits, so members may have different ones. The price is that the requests in
//! flight can exceed a limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyIndex, KeyRange};
use serde::{Deserialize, Serialize};

use crate::error::KEY_LIMIT_MESSAGE;
use crate::turn::Turn;
use crate::{Error, KeyLimit, Time};

/// Maximum number of prefixes whose usage is reported. Each is a series of the metrics, and those
/// closest to their limits are kept.
const REPORTED_MAX: Knob<usize> = Knob::new(32, 1..=3);
/// Lookups in the index with which the prefixes of one pattern are searched. They take about a
/// millisecond, and a Kubernetes cluster has a few hundred resources.
const LOOKUPS_MAX: usize = 512;
/// Bytes of a prefix beyond which it is not reported. Kubernetes' are below 600.
const REPORTED_PREFIX_BYTES_MAX: usize = 1 << 10;
/// Interval between the warnings about rejected requests. A runaway client causes thousands.
const WARNING_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeyLimits {
    limits: Vec<KeyLimit>,
    /// The prefixes that a request would have brought to at least half of their limits, with those
    /// limits. A search of the index may not get as far.
    reported: BTreeMap<Bytes, u64>,
    pub(crate) rejections: u64,
    next_warning_at: Time,
}

/// How full a prefix with a [`KeyLimit`] is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixUsage {
    pub prefix: Bytes,
    /// Number of keys under the prefix.
    pub keys: u64,
    pub keys_max: u64,
}

/// A request would create more keys under this prefix than its limit allows.
#[derive(Debug)]
pub(crate) struct KeyLimitExceeded(PrefixUsage);

impl KeyLimits {
    pub(crate) fn set(&mut self, limits: Vec<KeyLimit>) {
        self.limits = limits;
        self.reported.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.limits.is_empty()
    }

    /// Checks that putting these keys takes no prefix over its limit. A prefix whose key count
    /// would reach half of its limit is added to those in the metrics.
    pub(crate) fn check<'a>(
        &mut self,
        index: &KeyIndex,
        keys: impl IntoIterator<Item = &'a Bytes>,
    ) -> Result<(), KeyLimitExceeded> {
        // Count the new keys for each pair of a prefix and its limit.
        let mut created: BTreeMap<(&[u8], u64), u64> = BTreeMap::new();
        for key in keys {
            let limits = self.limits_of(key);
            if !limits.is_empty() && index.live(key).is_none() {
                for limit in limits {
                    *created.entry(limit).or_default() += 1;
                }
            }
        }

        for ((prefix, keys_max), new_keys) in created {
            let usage = PrefixUsage::of(index, Bytes::copy_from_slice(prefix), keys_max);
            let keys = usage.keys + new_keys;

            if keys >= keys_max / 2 {
                self.report(index, &usage);
            }
            if keys > keys_max {
                return Err(KeyLimitExceeded(usage));
            }
        }

        Ok(())
    }

    /// The limited prefixes of a key, with their limits. If several patterns match the same prefix,
    /// the last one applies.
    fn limits_of<'a>(&self, key: &'a [u8]) -> BTreeMap<&'a [u8], u64> {
        let matches = self.limits.iter().filter_map(|limit| Some((limit.prefix_of(key)?, limit)));

        matches.map(|(prefix, limit)| (prefix, limit.keys_max())).collect()
    }

    /// Adds a prefix to those in the metrics, and drops the emptiest if there are too many.
    fn report(&mut self, index: &KeyIndex, usage: &PrefixUsage) {
        if usage.prefix.len() > REPORTED_PREFIX_BYTES_MAX {
            return;
        }
        self.reported.insert(usage.prefix.clone(), usage.keys_max);

        if self.reported.len() > REPORTED_MAX.get() {
            let emptiest = self.reported_usage(index).min_by_key(PrefixUsage::permille);
            self.reported.remove(&emptiest.expect("some are reported").prefix);
        }
    }

    /// The usage of the fullest prefixes, in the order of their names.
    pub(crate) fn usage(&self, index: &KeyIndex) -> Vec<PrefixUsage> {
        // Of several limits for one prefix, the last one remains.
        let mut found = BTreeMap::new();
        for limit in &self.limits {
            let prefixes = find_prefixes(index, limit).prefixes;
            found.extend(prefixes.into_iter().map(|prefix| (prefix, limit.keys_max())));
        }
        found.retain(|prefix, _| {
            prefix.len() <= REPORTED_PREFIX_BYTES_MAX && !self.reported.contains_key(prefix)
        });

        let found = found.into_iter().map(|(prefix, limit)| PrefixUsage::of(index, prefix, limit));
        let half_full = found.filter(|usage| usage.keys > 0 && usage.keys >= usage.keys_max / 2);
        let mut usage: Vec<PrefixUsage> = self.reported_usage(index).chain(half_full).collect();

        usage.sort_by_key(|usage| Reverse(usage.permille()));
        usage.truncate(REPORTED_MAX.get());
        usage.sort_by(|left, right| left.prefix.cmp(&right.prefix));
        usage
    }

    /// Each limit, and whether some key may match its pattern.
    pub(crate) fn in_force(&self, index: &KeyIndex) -> Vec<(KeyLimit, bool)> {
        let may_match = |limit| {
            let search = find_prefixes(index, limit);
            !search.prefixes.is_empty() || !search.is_complete
        };

        self.limits.iter().map(|limit| (limit.clone(), may_match(limit))).collect()
    }

    fn reported_usage(&self, index: &KeyIndex) -> impl Iterator<Item = PrefixUsage> {
        let reported = self.reported.iter();

        reported.map(|(prefix, keys_max)| PrefixUsage::of(index, prefix.clone(), *keys_max))
    }

    /// Counts and logs a rejection, and returns the error for its client.
    pub(crate) fn reject(&mut self, turn: &mut Turn, exceeded: &KeyLimitExceeded) -> Error {
        self.rejections += 1;

        if turn.now >= self.next_warning_at {
            self.next_warning_at = turn.now + WARNING_INTERVAL_MS;
            let fields = vec![("error", exceeded.to_string())];
            turn.warn("rejecting new keys under a prefix that has reached its limit", fields);
        }

        Error::Storage(exceeded.to_string())
    }
}

/// The prefixes in the index that match a pattern.
struct PrefixSearch {
    prefixes: Vec<Bytes>,
    /// False if the search has used up its lookups.
    is_complete: bool,
}

/// Searches the index, skipping all keys of a prefix at once. Deleted keys count until they are
/// compacted.
fn find_prefixes(index: &KeyIndex, limit: &KeyLimit) -> PrefixSearch {
    let mut prefixes = Vec::new();
    let mut from = Bytes::copy_from_slice(limit.literal_start());

    for _ in 0..LOOKUPS_MAX {
        let key = first_key(index, from);
        let Some(key) = key.filter(|key| key.starts_with(limit.literal_start())) else {
            return PrefixSearch { prefixes, is_complete: true };
        };

        if let Some(prefix) = limit.prefix_of(&key) {
            from = end_of(prefix);
            prefixes.push(Bytes::copy_from_slice(prefix));
        } else {
            from = limit.next_candidate(&key).into();
        }
    }

    PrefixSearch { prefixes, is_complete: false }
}

fn first_key(index: &KeyIndex, from: Bytes) -> Option<Vec<u8>> {
    let mut first = None;

    index.visit_histories(&KeyRange::From(from), |key, _| {
        first = Some(key.to_vec());
        ControlFlow::Break(())
    });
    first
}

/// The first key after all that have this prefix.
fn end_of(prefix: &[u8]) -> Bytes {
    // The increment cannot overflow: a prefix ends with UTF-8 text from its pattern, so its last
    // byte is never 0xff.
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a pattern is not empty") += 1;

    end.into()
}

impl PrefixUsage {
    fn of(index: &KeyIndex, prefix: Bytes, keys_max: u64) -> PrefixUsage {
        let keys = index.count_live(&KeyRange::Between(prefix.clone(), end_of(&prefix))) as u64;

        PrefixUsage { prefix, keys, keys_max }
    }

    /// The used share of the limit, in thousandths. A limit of 0 counts as the fullest possible.
    fn permille(&self) -> u64 {
        (self.keys * 1_000).checked_div(self.keys_max).unwrap_or(u64::MAX)
    }
}

impl fmt::Display for KeyLimitExceeded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let PrefixUsage { prefix, keys, keys_max } = &self.0;
        let shown = String::from_utf8_lossy(&prefix[..prefix.len().min(REPORTED_PREFIX_BYTES_MAX)]);

        write!(
            f,
            "{KEY_LIMIT_MESSAGE} {shown:?}: it has {keys} of {keys_max}; delete some, or raise \
             --max-keys-per-prefix"
        )
    }
}
