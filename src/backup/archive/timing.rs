//! Finds the revisions that a time may mean.
//!
//! A time is a reading of the follower's clock. Each jump of that clock begins a new period in the
//! log, and times rise only within a period. So a time may occur in several periods, or in none.

use std::time::Duration;

use crate::archive::Archive;
use crate::catalog::{Chain, Head, OTHER_BACKUP, Timeline};
use crate::error::{Error, ObjectError};
use crate::format::{Digest, Header, Name, Segment};
use crate::log::LogReader;
use crate::point::Timestamp;

/// Next to a jump, a clock is preferred once it has run this long. A time service usually corrects
/// a wrong clock sooner.
const SETTLED_MS: u64 = 5 * 60_000;
/// A log that ends this far in the reader's future was written with another clock.
const FUTURE_MS_MAX: u64 = 60_000;
/// A follower that keeps up knows each commit time to about a second. A time with more uncertainty
/// than this is refused.
const UNCERTAINTY_MAX: Duration = Duration::from_millis(2_500);

/// The credibility of a clock reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    Settled,
    /// The clock has just jumped, and may be right or wrong.
    Unsettled,
    /// The clock skipped the time, or showed it briefly and then jumped.
    Transient,
}

/// A revision that a time may mean.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub timeline: u32,
    pub revision: i64,
    /// If the follower was stopped or behind: the last revision of the log that may precede the
    /// time.
    pub last_possible: Option<i64>,
    /// Whether the clock jumped later, so that it may have been wrong all along.
    pub precedes_jump: bool,
    /// Whether the clock had jumped, so that it may have been wrong since. A correction need not
    /// show: across a restart it looks like downtime, and it may be yet to come.
    pub follows_jump: bool,
    trust: Trust,
}

/// The candidate that a time clearly means, if there is one.
pub(crate) fn choose(candidates: &[Candidate]) -> Option<Candidate> {
    let settled = candidates.iter().find(|candidate| candidate.trust == Trust::Settled)?;
    let agrees = |other: &Candidate| {
        other.trust == Trust::Transient
            || (other.timeline, other.revision) == (settled.timeline, settled.revision)
    };
    candidates.iter().all(agrees).then_some(*settled)
}

/// One candidate for each period of the chain that has `time`, and for each jump over it.
pub(crate) async fn candidates(
    archive: &Archive,
    timeline: &Timeline,
    chain: &Chain,
    time: Timestamp,
) -> Result<Vec<Candidate>, Error> {
    let oldest = &chain.snapshots[0];
    let mut found = Vec::new();
    let candidate = |revision: i64, trust| Candidate {
        timeline: chain.range.timeline,
        revision: revision.max(chain.range.first.revision),
        last_possible: None,
        precedes_jump: false,
        follows_jump: false,
        trust,
    };
    let Some(mut end) = chain.end.clone() else {
        if time == chain.range.first.time {
            found.push(candidate(0, Trust::Settled));
        }
        return Ok(found);
    };

    let newest = timeline.head.as_ref().unwrap_or(&end).header.clock.number;
    let future = archive.host.now().0.saturating_add(FUTURE_MS_MAX);
    let mut reader = LogReader::new(archive, &timeline.log);
    // The start of the period after `end`.
    let mut next_start = None;

    loop {
        let period = end.header.clock;
        let manifests = || chain.snapshots.iter().map(|snapshot| &snapshot.manifest);
        let is_first = period.number <= oldest.manifest.clock_period
            || period.first_segment <= oldest.id.anchor;
        let is_own = period.number == oldest.manifest.clock_period;
        let start_ms = if is_own { oldest.manifest.time_ms } else { period.start_ms };
        // The snapshots of an idle cluster are later than its log.
        let own = manifests().filter(|manifest| manifest.clock_period == period.number);
        let end_ms = own.map(|manifest| manifest.time_ms).fold(end.header.end_ms, u64::max);
        let precedes_jump = period.number < newest || end_ms > future;

        if (start_ms..=end_ms).contains(&time.0) {
            let first = period.first_segment.max(oldest.id.anchor + 1);
            let (logged, last_possible) = search(&mut reader, first, &end, time).await?;
            // A snapshot may have had a revision before the watch delivered it.
            let earlier = manifests().filter(|manifest| {
                (manifest.clock_period, manifest.time_ms) <= (period.number, time.0)
            });
            let revision = earlier.map(|manifest| manifest.revision).fold(logged, i64::max);
            // A later snapshot with the same revision shows that the cluster was idle.
            let was_idle = manifests().any(|manifest| {
                (manifest.clock_period, manifest.time_ms) >= (period.number, time.0)
                    && manifest.revision == revision
            });
            let last_possible = last_possible.filter(|_| !was_idle).map(|last| last.max(revision));

            let trust = trust(&end.header, end_ms, precedes_jump, time);
            // A clock that has outlasted the retention period is taken for right.
            let follows_jump =
                period.number > 0 && timeline.log.holder(period.first_segment.max(1)).is_some();
            let plain = candidate(revision, trust);
            found.push(Candidate { last_possible, precedes_jump, follows_jump, ..plain });
        } else if next_start.is_some_and(|next| (end_ms..next).contains(&time.0)) {
            found.push(candidate(end.header.last_revision, Trust::Transient));
        }

        if is_first || period.first_segment > end.sequence {
            found.reverse();
            return Ok(found);
        }
        let sequence = period.first_segment - 1;
        let (segment, digest) = read_before(&mut reader, sequence, &end).await?;
        end = Head { sequence, digest, header: segment.header, ..end };
        next_start = Some(period.start_ms);
    }
}

/// Reads a segment of the log that ends with `end`.
async fn read_before(
    reader: &mut LogReader<'_>,
    sequence: u64,
    end: &Head,
) -> Result<(Segment, Digest), Error> {
    let (segment, digest) = reader.read(sequence).await?;
    if segment.header.timeline_id != end.header.timeline_id {
        return Err(ObjectError::new(Name::Segment(end.timeline, sequence), OTHER_BACKUP).into());
    }
    Ok((segment, digest))
}

/// The credibility of `time` in the period that ends with `last`, at `end_ms`.
fn trust(last: &Header, mut end_ms: u64, precedes_jump: bool, time: Timestamp) -> Trust {
    let period = last.clock;
    let mut start_ms = period.start_ms;
    let follows_jump = period.number > 0;
    // A forward jump across a restart looks like downtime. It shows only in retrospect: by a jump
    // shortly before or after it.
    if period.resumed_ms > 0 {
        if follows_jump && period.paused_ms.saturating_sub(start_ms) < SETTLED_MS {
            start_ms = period.resumed_ms;
        } else if precedes_jump && end_ms.saturating_sub(period.resumed_ms) < SETTLED_MS {
            end_ms = period.paused_ms;
        }
    }

    let is_brief = end_ms.saturating_sub(start_ms) < SETTLED_MS;
    match (is_brief, follows_jump, precedes_jump) {
        (_, true, _) if time.0 < start_ms => Trust::Transient,
        _ if time.0 > end_ms => Trust::Transient,
        (true, _, true) => Trust::Transient,
        (true, true, false) => Trust::Unsettled,
        _ => Trust::Settled,
    }
}

/// The last revision that had arrived by `time` in the segments from `first` to `end`. If the
/// follower was stopped or behind, also the last revision that may have been committed by then.
async fn search(
    reader: &mut LogReader<'_>,
    mut first: u64,
    end: &Head,
    time: Timestamp,
) -> Result<(i64, Option<i64>), Error> {
    // The next revision was committed after `confirmed_ms`, and received at `arrived`.
    let mut revision = end.header.last_revision;
    let mut confirmed_ms = end.header.confirmed_ms;
    let mut arrived = time;

    let mut later = end.sequence + 1;
    while end.header.end_ms > time.0 && first < later {
        let middle = first + (later - first) / 2;
        let (segment, _) = read_before(reader, middle, end).await?;
        if segment.header.end_ms <= time.0 {
            first = middle + 1;
            continue;
        }

        later = middle;
        let arrived_count = segment.marks.partition_point(|mark| mark.before_ms <= time.0);
        let (past, coming) = segment.marks.split_at(arrived_count);
        revision = past.last().map_or(segment.first_revision - 1, |mark| mark.revision);
        if let Some(mark) = coming.first() {
            confirmed_ms = mark.after_ms;
            arrived = Timestamp(mark.before_ms);
        } else {
            confirmed_ms = segment.header.confirmed_ms;
            arrived = time;
        }
    }

    let known = Timestamp(confirmed_ms.max(end.header.clock.start_ms));
    if known >= time || arrived.since(known) <= UNCERTAINTY_MAX {
        return Ok((revision, None));
    }

    let confirmed = first_confirmed(reader, later, end, time).await?;
    let is_certain = confirmed == Some(revision);
    Ok((revision, (!is_certain).then(|| confirmed.unwrap_or(end.header.last_revision))))
}

/// The first revision that the cluster is known not to have exceeded by `time`, in the segments
/// from `first` to `end`. `None`: the log ends before the follower has caught up.
async fn first_confirmed(
    reader: &mut LogReader<'_>,
    first: u64,
    end: &Head,
    time: Timestamp,
) -> Result<Option<i64>, Error> {
    for sequence in first..=end.sequence {
        let (segment, _) = read_before(reader, sequence, end).await?;
        if segment.header.confirmed_ms < time.0 {
            continue;
        }

        let possible = segment.marks.iter().take_while(|mark| mark.after_ms < time.0);
        return Ok(Some(possible.last().map_or(segment.first_revision - 1, |mark| mark.revision)));
    }
    Ok(None)
}
