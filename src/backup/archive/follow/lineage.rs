//! Relates a cluster to the timelines whose log it cannot continue.

use std::collections::BTreeMap;

use norn_membership::Epoch;

use super::context::Context;
use crate::archive::Snapshot;
use crate::catalog::{Catalog, Head, Timeline};
use crate::error::Error;
use crate::filter::KeyFilter;
use crate::format::{Header, Predecessor};
use crate::history::History;
use crate::identity::{Agreement, last_write};
use crate::plan::Plan;
use crate::point::{Selection, Target};
use crate::source::NEW_CLUSTER_OFFSET;

/// Timelines that are searched for the origin of a restored cluster. Each costs a download.
const ORIGINS_MAX: usize = 4;
/// Entries in a list of predecessors, which every segment repeats. Older ones are in the lists of
/// the predecessors themselves.
const PREDECESSORS_MAX: usize = 16;
/// A backup up to these sizes is compared key by key at every start and reconnect. Reading a
/// larger one would delay that by more than a minute on a slow link.
const SMALL_BACKUP_BYTES: u64 = 8 << 20;
const SMALL_BACKUP_SEGMENTS: u64 = 1024;

pub(super) async fn load(cx: &Context, timeline: u32, revision: i64) -> Result<History, Error> {
    History::load_keys(&cx.archive, Selection::new(Target::Revision(revision), Some(timeline)))
        .await
}

/// Compares all keys that the cluster has at `revision` with a history. 0: the current one.
/// `None`: the history is damaged, or there is no space for it.
pub(super) async fn compare(
    cx: &Context,
    history: Result<History, Error>,
    revision: i64,
) -> Result<Option<Agreement>, Error> {
    let all = KeyFilter::default().prefix(b"");
    match async { history?.compare(&*cx.cluster, &all, revision).await }.await {
        Ok(agreement) => Ok(Some(agreement)),
        Err(error @ (Error::Store { .. } | Error::Cluster(_))) => Err(error),
        Err(error) => {
            cx.report("cannot compare the cluster with the backup", &error);
            Ok(None)
        }
    }
}

/// Whether the cluster had exactly the keys of a log at its last revision.
pub(super) async fn has_same_keys(cx: &Context, head: &Head) -> Result<bool, Error> {
    let last = head.header.last_revision;
    let agreement = compare(cx, load(cx, head.timeline, last).await, last).await?;
    Ok(agreement.is_some_and(|agreement| agreement.is_same_cluster() && agreement.changed == 0))
}

/// Whether a key contradicts a timeline whose last revisions the cluster has. Two clusters that
/// were filled by one script may differ only in older writes, which no recorded hash covers.
pub(super) async fn is_contradicted(cx: &Context, timeline: &Timeline) -> Result<bool, Error> {
    let Some((chain, head)) = timeline.chains.last().zip(timeline.head.as_ref()) else {
        return Ok(false);
    };
    let newest = chain.snapshots.last().expect("a chain has a snapshot");
    if !is_small(newest, head) {
        return Ok(false);
    }

    let log = &timeline.log;
    let revision = chain.range.last.revision;
    let plan = Plan { log, chain, snapshot: newest, revision, timing: None };
    let history = History::download(&cx.archive, &plan).await;
    Ok(compare(cx, history, 0).await?.is_some_and(|agreement| agreement.contradicting > 0))
}

/// Like [`is_contradicted`], after this process has lost its connection: another cluster may have
/// taken the address. The store is listed only if the backup is small.
pub(super) async fn is_own_log_contradicted(cx: &Context, head: &Head) -> Result<bool, Error> {
    let snapshot = cx.schedule.borrow().snapshot.clone();
    if head.header.writer_id != cx.writer_id
        || !snapshot.is_some_and(|snapshot| is_small(&snapshot, head))
    {
        return Ok(false);
    }

    match Catalog::load(&cx.archive).await?.timelines.get(&head.timeline) {
        Some(timeline) => is_contradicted(cx, timeline).await,
        None => Ok(false),
    }
}

fn is_small(snapshot: &Snapshot, head: &Head) -> bool {
    let changes = head.header.log_bytes.saturating_sub(snapshot.manifest.log_bytes);
    snapshot.manifest.bytes.saturating_add(changes) <= SMALL_BACKUP_BYTES
        && head.sequence.saturating_sub(snapshot.id.anchor) <= SMALL_BACKUP_SEGMENTS
}

/// The timeline from which the cluster was restored, and whether that is proven.
pub(super) async fn find_origin(
    cx: &Context,
    catalog: &Catalog,
    cluster_id: u64,
) -> Result<Option<(u32, bool)>, Error> {
    let offset = cx.source().revision_offset().await?;
    if offset <= NEW_CLUSTER_OFFSET {
        return Ok(None);
    }

    // A recovery cannot be repeated with the same result. So a cluster that cannot continue the
    // timeline of its own recovery was rolled back, and must not replace that timeline.
    if catalog.timelines.values().any(|timeline| is_of_recovery(timeline, cluster_id, offset)) {
        return Ok(None);
    }

    let usable = catalog.timelines.iter().rev().filter(|(_, timeline)| !timeline.chains.is_empty());
    for (number, timeline) in usable.take(ORIGINS_MAX) {
        let last = timeline.chains.iter().map(|chain| chain.range.last.revision).fold(0, i64::max);
        if has_writes_of(cx, timeline, last).await? {
            return Ok(Some((*number, true)));
        }
        // Without a bump, the cluster has used some of the timeline's revisions again. Only those
        // up to the offset are known to precede the restore, and a twin may differ in later ones.
        if offset < last && has_writes_of(cx, timeline, offset).await? {
            return Ok(Some((*number, false)));
        }
    }
    Ok(None)
}

fn is_of_recovery(timeline: &Timeline, cluster_id: u64, offset: i64) -> bool {
    let is_own =
        |head: &Head| head.header.cluster_id == cluster_id && head.header.revision_offset >= offset;
    let mut snapshots = timeline.chains.iter().flat_map(|chain| &chain.snapshots);

    timeline.head.as_ref().is_some_and(is_own)
        && snapshots.any(|snapshot| snapshot.manifest.is_recovered)
}

/// Whether the cluster has writes up to `revision`, and all of them are those of a timeline.
async fn has_writes_of(cx: &Context, timeline: &Timeline, revision: i64) -> Result<bool, Error> {
    let written = last_write(&*cx.cluster, revision).await?;
    let Some(revision) = restorable_from(timeline, written).filter(|_| written > 0) else {
        return Ok(false);
    };

    let agreement = compare(cx, load(cx, timeline.log.timeline, revision).await, 0).await?;
    Ok(agreement.is_some_and(|agreement| agreement.identical > 0 && agreement.contradicting == 0))
}

/// The first restorable revision that is not before `revision`.
fn restorable_from(timeline: &Timeline, revision: i64) -> Option<i64> {
    let chain = timeline.chains.iter().find(|chain| revision <= chain.range.last.revision)?;
    Some(revision.max(chain.range.first.revision))
}

/// The timelines that a new one replaces: its `relative`, those that replaced that one, and those
/// that they replaced. The flag tells whether the relation is proven.
pub(super) fn predecessors(catalog: &Catalog, relative: Option<(u32, bool)>) -> Vec<Predecessor> {
    let mut family: BTreeMap<u32, bool> = relative.into_iter().collect();
    for (number, timeline) in &catalog.timelines {
        if let Some((relative, is_proven)) = relative
            && let relative = &catalog.timelines[&relative]
            && let Some(link) =
                timeline.recorded_predecessors().iter().find(|entry| relative.is_named_by(entry))
        {
            family.insert(*number, is_proven && link.is_proven);
        } else if timeline.chains.is_empty() && catalog.predecessors(*number).is_empty() {
            // This timeline can restore nothing, so it must not make `latest` ambiguous.
            family.entry(*number).or_insert(false);
        }
    }

    for link in relative.iter().flat_map(|(relative, _)| unrecorded(catalog, *relative)) {
        family.entry(link.timeline).or_insert(false);
    }

    for (member, is_proven) in family.clone() {
        for link in catalog.predecessors(member) {
            family.entry(link.timeline).or_insert(is_proven && link.is_proven);
        }
    }
    entries(catalog, family)
}

/// The predecessors of the timeline of `head`, with the timelines of the clusters from which
/// `epoch` was recovered, and of those that its operator has given up.
pub(super) fn after_recovery(catalog: &Catalog, head: &Head, epoch: &Epoch) -> Vec<Predecessor> {
    let known = head.header.predecessors.iter().map(|entry| (entry.timeline, entry.is_proven));
    let mut family: BTreeMap<u32, bool> = known.collect();
    family.retain(|number, _| catalog.timelines.contains_key(number));

    for range in catalog.ranges().into_iter().filter(|range| range.timeline < head.timeline) {
        let cluster = range.cluster_id;

        if epoch.recovered_sources().any(|source| source.cluster == Some(cluster)) {
            family.insert(range.timeline, true);
        } else if epoch.has_given_up(cluster) {
            family.entry(range.timeline).or_insert(false);
        }
    }
    entries(catalog, family)
}

/// The predecessors of a timeline of release 0.1.0, which recorded none: all its other timelines.
/// If one of those timelines is still followed, its next segment voids its entry.
pub(super) fn unrecorded(catalog: &Catalog, number: u32) -> Vec<Predecessor> {
    let is_old = |timeline: &Timeline| {
        timeline.newest_header.as_ref().is_some_and(Header::is_of_first_release)
    };
    let old = catalog.timelines.iter().filter(|(_, timeline)| is_old(timeline));
    let mut others: BTreeMap<u32, bool> = old.map(|(number, _)| (*number, false)).collect();
    if others.remove(&number).is_none() {
        return Vec::new();
    }

    entries(catalog, others)
}

fn entries(catalog: &Catalog, timelines: BTreeMap<u32, bool>) -> Vec<Predecessor> {
    let entry = |(timeline, is_proven): (u32, bool)| {
        let Timeline { log, id, .. } = &catalog.timelines[&timeline];
        Predecessor { timeline, last_segment: log.last().unwrap_or(0), is_proven, timeline_id: *id }
    };
    let skipped = timelines.len().saturating_sub(PREDECESSORS_MAX);
    timelines.into_iter().skip(skipped).map(entry).collect()
}
