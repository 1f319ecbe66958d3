//! Rejects the creation of keys under a prefix that has reached its [limit](KeyLimit).
//!
//! A request is checked before it is proposed, against this member's state. Applying an entry never
//! depends on the limits, so members may have different ones. The price is that the requests in
//! flight can exceed a limit.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyIndex, KeyRange};

use crate::error::KEY_LIMIT_MESSAGE;
use crate::turn::Turn;
use crate::{Error, KeyLimit, Time};

/// Maximum number of prefixes whose usage is reported. Each is a series of the metrics, and those
/// closest to their limits are kept.
const REPORTED_MAX: Knob<usize> = Knob::new(32, 1..=3);
/// Bytes of a prefix beyond which it is not reported. Kubernetes' are below 600.
const REPORTED_PREFIX_BYTES_MAX: usize = 1 << 10;
/// Interval between the warnings about rejected requests. A runaway client causes thousands.
const WARNING_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Default, norn_words::Codec)]
pub(crate) struct KeyLimits {
    limits: Vec<KeyLimit>,
    /// The prefixes shown in the metrics, with their limits. A prefix is added when a request would
    /// bring its key count to at least half of its limit.
    reported: BTreeMap<Bytes, u64>,
    pub(crate) rejections: u64,
    next_warning_at: Time,
}

/// How full a prefix with a [`KeyLimit`] is.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
            let emptiest = self.usage(index).min_by_key(PrefixUsage::permille);
            self.reported.remove(&emptiest.expect("some are reported").prefix);
        }
    }

    /// The present usage of the reported prefixes.
    pub(crate) fn usage(&self, index: &KeyIndex) -> impl Iterator<Item = PrefixUsage> {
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

impl PrefixUsage {
    fn of(index: &KeyIndex, prefix: Bytes, keys_max: u64) -> PrefixUsage {
        // Incrementing the last byte gives the end of the range. That cannot overflow: a prefix
        // ends with UTF-8 text from its pattern, so its last byte is never 0xff.
        let mut end = prefix.to_vec();
        *end.last_mut().expect("a pattern is not empty") += 1;

        let keys = index.count_live(&KeyRange::Between(prefix.clone(), end.into())) as u64;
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
