//! Decides where the cluster's history is saved: at the end of a log, after a gap in it, or in a
//! new timeline. A log is continued only with proof that the cluster has its history.

use std::cmp::Reverse;

use super::clock::Reading;
use super::context::{Context, Position, random_id};
use super::{endpoints, lineage};
use crate::catalog::{Catalog, Head, Timeline};
use crate::error::Error;
use crate::format::{ClockPeriod, Header};
use crate::identity::{Agreement, Continuity, compare_log, was_restored_since};
use crate::ports::{ClusterError, Level};
use crate::revisions::RevisionReader;

/// The end of a log, as this process knows it without a listing.
pub(super) struct LogEnd {
    pub head: Head,
    /// When that segment was last seen in the store.
    pub seen: Reading,
    /// The number of this process's clock jumps that the log accounts for.
    pub jumps: u64,
    /// Whether the next revision cannot be saved.
    pub is_blocked: bool,
}

impl LogEnd {
    /// A segment that has just been read.
    pub(crate) fn found(cx: &Context, head: Head) -> LogEnd {
        let seen = cx.now();
        LogEnd { head, seen, jumps: seen.jumps, is_blocked: false }
    }
}

/// The beginning of a session.
pub(super) struct Start {
    /// The segment to append to. Its sequence number is 0 in a new timeline.
    pub end: LogEnd,
    /// The state of the log. It differs from the head's if a new run begins.
    pub header: Header,
    pub is_new_run: bool,
    /// A watch whose next revision follows `header`.
    pub reader: RevisionReader,
    pub position: Position,
}

/// Resumes after the `known` segment if the cluster continues it, and otherwise searches the store.
pub(super) async fn start(cx: &Context, known: Option<&LogEnd>) -> Result<Start, Error> {
    // Ask the cluster first, so that the store is not listed repeatedly while the cluster is down.
    let position = cx.position().await?;

    // Only a listing shows the predecessors that release 0.1.0 did not record.
    if let Some(known) = known.filter(|known| !known.head.header.is_of_first_release())
        && let Continuity::Unbroken(mut reader) = compare(cx, &known.head.header, position).await?
        && !reader.read_during(lineage::is_own_log_contradicted(cx, &known.head)).await?
    {
        let end = LogEnd { head: known.head.clone(), ..*known };
        if end.is_blocked {
            let start = new_run(cx, end).await?;
            note_gap(cx, &known.head, &start);
            return Ok(start);
        }
        return unbroken(cx, end, reader, position).await;
    }

    let catalog = Catalog::load(&cx.archive).await?;
    let mut start = from_store(cx, &catalog).await?;
    // The clock may have jumped since the last session, also if that was on another timeline.
    if let Some(known) = known {
        start.end.jumps = known.jumps;
    }
    start.header.predecessors.extend(lineage::unrecorded(&catalog, start.end.head.timeline));
    Ok(start)
}

pub(super) async fn compare(
    cx: &Context,
    log: &Header,
    now: Position,
) -> Result<Continuity, ClusterError> {
    // A restore of the last revision has the log's history, but may be a trial. It must neither
    // write into the original's timeline, nor delete from it. The offset that release 0.1.0
    // recorded is no upper bound.
    if !log.is_of_first_release() && was_restored_since(cx.source(), log).await? {
        return Ok(Continuity::Diverged);
    }

    compare_log(cx.source(), log, now.cluster_id, now.revision).await
}

/// Finds the timeline that the cluster continues, or begins a new one.
async fn from_store(cx: &Context, catalog: &Catalog) -> Result<Start, Error> {
    report_problems(cx, catalog)?;

    // Read the position after the listing, or another writer's last segment could be ahead of it.
    let position = cx.position().await?;
    let is_candidate = |timeline: &&Timeline| match (&timeline.head, timeline.chains.last()) {
        (Some(head), _) => head.header.cluster_id == position.cluster_id,
        (None, chain) => chain.is_some_and(|chain| chain.range.cluster_id == position.cluster_id),
    };
    let mut timelines: Vec<&Timeline> =
        catalog.timelines.values().rev().filter(is_candidate).collect();

    // After a gap, only a timeline that no other has replaced may be continued.
    let current = catalog.current_timelines();
    let mut unproven = timelines.clone();
    unproven.retain(|timeline| current.contains(&timeline.log.timeline));

    // First choice: a log that the cluster continues without a gap. The timeline of a trial restore
    // may be a prefix of the real one, so the longest log comes first.
    timelines.sort_by_key(|timeline| {
        Reverse(timeline.head.as_ref().map(|head| head.header.last_revision))
    });
    for timeline in timelines {
        let Some(head) = &timeline.head else { continue };
        match compare_log_and_keys(cx, timeline, head, position).await? {
            Continuity::Unbroken(reader) => {
                let start = unbroken(cx, LogEnd::found(cx, head.clone()), reader, position).await?;
                let chain =
                    timeline.chains.iter().rfind(|chain| chain.last_segment == head.sequence);
                cx.clock.set_steady(cx.host(), steady_ms(cx, timeline));
                cx.set_snapshot(chain.and_then(|chain| chain.snapshots.last().cloned()));
                return Ok(start);
            }
            Continuity::Diverged => unproven.retain(|other| other.log.timeline != head.timeline),
            Continuity::Matching(_) | Continuity::Unproven => {}
        }
    }

    // Second choice: the newest timeline that is not ruled out, continued after a gap.
    let unproven = unproven.first().copied();
    let mut relative = None;
    if let Some(timeline) = unproven {
        match compare_keys(cx, timeline, position).await? {
            Relation::Continues(start) => return Ok(*start),
            Relation::Follows { is_proven } => relative = Some((timeline.log.timeline, is_proven)),
            Relation::Other => {}
        }
    }

    // Last choice: a new timeline, unless the endpoints lead to different clusters.
    if let Some(mixed) = endpoints::compare(cx).await {
        return Err(ClusterError::Rejected(mixed.to_string()).into());
    }
    let before_gap = relative.and(unproven).and_then(|timeline| timeline.head.as_ref());
    if relative.is_none() {
        relative = lineage::find_origin(cx, catalog, position.cluster_id).await?;
    }
    let start = new_timeline(cx, catalog, relative, position).await?;
    if let Some(head) = before_gap {
        note_gap(cx, head, &start);
    }
    Ok(start)
}

/// Compares the end of a log with the cluster, and then checks a match against the keys.
async fn compare_log_and_keys(
    cx: &Context,
    timeline: &Timeline,
    head: &Head,
    position: Position,
) -> Result<Continuity, Error> {
    match compare(cx, &head.header, position).await? {
        Continuity::Unbroken(mut reader) => {
            let is_contradicted =
                reader.read_during(lineage::is_contradicted(cx, timeline)).await?;
            Ok(if is_contradicted { Continuity::Diverged } else { Continuity::Unbroken(reader) })
        }
        Continuity::Matching(mut reader) => {
            let has_same_keys = reader.read_during(lineage::has_same_keys(cx, head)).await?;
            Ok(if has_same_keys { Continuity::Unbroken(reader) } else { Continuity::Unproven })
        }
        other => Ok(other),
    }
}

/// Logs unusable objects. Fails if a wrong configuration leaves nothing readable.
fn report_problems(cx: &Context, catalog: &Catalog) -> Result<(), Error> {
    // One foreign object with another key must not stop the backup.
    let is_readable = catalog
        .timelines
        .values()
        .any(|timeline| timeline.head.is_some() || !timeline.chains.is_empty());
    for problem in catalog.problems() {
        if problem.defect.is_configuration() && !is_readable {
            return Err(problem.into());
        }
        cx.host().log(Level::Warning, "an object is unusable", &[("error", &problem.to_string())]);
    }
    Ok(())
}

/// How a cluster relates to a timeline whose end it can no longer show.
enum Relation {
    /// The keys prove that it is the same cluster. A new run begins.
    Continues(Box<Start>),
    /// Nothing contradicts that it is the same cluster, but it needs a new timeline.
    Follows {
        is_proven: bool,
    },
    Other,
}

async fn compare_keys(cx: &Context, timeline: &Timeline, now: Position) -> Result<Relation, Error> {
    let history = match timeline.chains.last().map(|chain| chain.range.last.revision) {
        Some(revision) if revision > now.revision => return Ok(Relation::Other),
        Some(revision) => Some(lineage::load(cx, timeline.log.timeline, revision).await),
        None => None,
    };

    // Open the watch first. If the cluster is replaced during the comparison, the watch ends.
    let mut start = match &timeline.head {
        Some(head) => Some(new_run(cx, LogEnd::found(cx, head.clone())).await?),
        None => None,
    };
    let agreement = match (history.map(|history| lineage::compare(cx, history, 0)), &mut start) {
        (Some(comparison), Some(start)) => start.reader.read_during(comparison).await?,
        (Some(comparison), None) => comparison.await?,
        (None, _) => None,
    };
    if agreement.is_some_and(|agreement| agreement.contradicting > 0) {
        return Ok(Relation::Other);
    }

    let is_proven = agreement.is_some_and(Agreement::is_same_cluster);
    // A timeline without any snapshot has nothing that another cluster could displace.
    let may_continue = is_proven || timeline.manifests.is_empty();
    let Some(mut start) = start.filter(|_| may_continue) else {
        return Ok(Relation::Follows { is_proven });
    };

    // Only the same cluster is known to descend from the predecessors.
    for predecessor in &mut start.header.predecessors {
        predecessor.is_proven &= is_proven;
    }
    cx.clock.set_steady(cx.host(), steady_ms(cx, timeline));
    note_gap(cx, &start.end.head, &start);
    Ok(Relation::Continues(Box::new(start)))
}

async fn new_timeline(
    cx: &Context,
    catalog: &Catalog,
    relative: Option<(u32, bool)>,
    position: Position,
) -> Result<Start, Error> {
    // Skip the numbers that predecessor entries still name, even if their timelines were deleted.
    let recorded = catalog.timelines.values().flat_map(Timeline::recorded_predecessors);
    let used = recorded.map(|entry| entry.timeline).chain(catalog.timelines.keys().copied());
    let timeline = used.max().map_or(1, |last| last.saturating_add(1));

    let predecessors = lineage::predecessors(catalog, relative);
    let header = Header {
        timeline_id: random_id(cx.host()),
        cluster_id: position.cluster_id,
        predecessors,
        ..Header::default()
    };
    let head = Head { timeline, sequence: 0, digest: [0; 32], header };
    let mut start = new_run(cx, LogEnd::found(cx, head)).await?;

    let now = start.position.now;
    start.header.clock = ClockPeriod { start_ms: now.time.0, ..ClockPeriod::default() };
    // If the clock has gone back since the previous timeline, that counts as a jump.
    let previous = catalog.timelines.values().rev().find_map(|found| found.newest_header.as_ref());
    start.header.end_ms = now.time.0.max(previous.map_or(0, |header| header.end_ms));
    start.end.jumps = now.jumps;
    cx.clock.set_steady(cx.host(), now.time.0);

    if timeline > 1 {
        let message = "the cluster continues no timeline of the backup: beginning a new one";
        cx.host().log(Level::Warning, message, &[("timeline", &timeline.to_string())]);
    }
    Ok(start)
}

/// The latest time on a timeline's steady clock.
fn steady_ms(cx: &Context, timeline: &Timeline) -> u64 {
    let snapshots = timeline.chains.iter().flat_map(|chain| &chain.snapshots);
    let head = timeline.head.as_ref().map(|head| cx.steady_time_of(&head.header));
    snapshots.map(|snapshot| snapshot.manifest.steady_ms).chain(head).max().unwrap_or(0)
}

/// Continues the current run of a log.
async fn unbroken(
    cx: &Context,
    end: LogEnd,
    reader: RevisionReader,
    position: Position,
) -> Result<Start, Error> {
    // Refresh the bound on the revision offset: a lower bound reveals more restores.
    let revision_offset = cx.source().revision_offset_max().await?;
    let header = Header { revision_offset, ..end.head.header.clone() };
    Ok(Start { end, header, is_new_run: false, reader, position })
}

/// Counts and logs the gap between `head` and the new run.
fn note_gap(cx: &Context, head: &Head, start: &Start) {
    cx.status.borrow_mut().gaps += 1;

    let message = "the log cannot be continued: the backup has a gap until the next snapshot";
    let last = head.header.last_revision.to_string();
    let next = start.position.revision.to_string();
    cx.host().log(Level::Warning, message, &[("last-revision", &last), ("next-revision", &next)]);
}

/// Starts a run at the cluster's current revision.
async fn new_run(cx: &Context, end: LogEnd) -> Result<Start, Error> {
    let head = &end.head;
    let revision_offset = cx.source().revision_offset_max().await?;
    let position = cx.position().await?;
    if position.cluster_id != head.header.cluster_id
        || position.revision < head.header.last_revision.max(1)
    {
        return Err(ClusterError::Unavailable("the cluster was replaced".to_owned()).into());
    }

    let mut reader = cx.source().watch(position.revision);
    let checksum = reader.checksum(cx.host(), position.revision).await?;
    let header = Header {
        run_start: head.sequence + 1,
        last_revision: position.revision,
        tail: vec![checksum],
        compacted: 0,
        hash: None,
        revision_offset,
        ..head.header.clone()
    };
    Ok(Start { end, header, is_new_run: true, reader, position })
}
