//! The revision at which a recovered cluster begins.
//!
//! No copy tells which revisions a lost cluster has used, nor whether there was another recovery
//! since. Only the clock is common to all of them, so revisions follow the clock.

use std::time::Duration;

/// 2026-01-01 UTC, as a Unix time. No recovery of Norn is older.
const CLOCK_ORIGIN: Duration = Duration::from_secs(1_767_225_600);

/// The time that one revision stands for. A cluster that writes faster than this, averaged over its
/// whole life, overtakes the clock. A shorter time would soon need more than 14 digits, at which
/// the JSON encoder of Lua clients begins to round.
const TIME_PER_REVISION: Duration = Duration::from_micros(10);

/// The distance to the highest known revision if the clock cannot be right. It exceeds what a
/// cluster writes before a loss is noticed.
const MARGIN: i64 = 1_000_000_000;

/// Where the revisions of a new cluster begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirstRevision {
    /// A revision that no earlier cluster has reached.
    pub revision: i64,
    /// Whether a known revision is ahead of the clock. This clock or that of an earlier recovery is
    /// then wrong, and a cluster of which no copy is known may have gone beyond `revision`.
    pub is_clock_behind: bool,
}

/// Chooses the first revision of a cluster that is recovered at the Unix time `now`.
/// `highest_known` is the highest revision that any cluster of the lineage is known to have used.
pub fn first_revision(now: Duration, highest_known: i64) -> FirstRevision {
    let elapsed = now.saturating_sub(CLOCK_ORIGIN);
    let by_clock = elapsed.as_micros() / TIME_PER_REVISION.as_micros();
    let by_clock = i64::try_from(by_clock).unwrap_or(i64::MAX);

    if by_clock > highest_known {
        return FirstRevision { revision: by_clock, is_clock_behind: false };
    }

    FirstRevision { revision: highest_known.saturating_add(MARGIN), is_clock_behind: true }
}
