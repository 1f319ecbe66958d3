//! Decides how the cluster's history relates to the log: it continues it, follows it after a gap,
//! or is another history.
//!
//! No RPC tells that. A cluster that was restored with its old flags has the old IDs, and accepts a
//! watch from any revision. So the last saved revisions are fetched again, and compared.

use std::cmp::Reverse;

use super::context::{Context, Position, random_id};
use super::revisions::RevisionReader;
use crate::catalog::{Catalog, Head};
use crate::error::Error;
use crate::format::{Header, RecordedHash};
use crate::ports::{ClusterError, Level};

/// An increase of `revision_offset` above this means `--bump-revision`. A smaller one may come from
/// a member that lags.
const OFFSET_TOLERANCE: i64 = 1_000_000;

/// The beginning of a session.
pub(super) struct Start {
    /// The segment to append to. Its sequence number is 0 in a new timeline.
    pub head: Head,
    /// The state of the log. It differs from the head's if a new run begins.
    pub header: Header,
    pub is_new_run: bool,
    /// A watch whose next revision follows `header`.
    pub reader: RevisionReader,
    pub position: Position,
}

enum Continuity {
    Unbroken(RevisionReader),
    /// The history may be the same, but that cannot be checked.
    Gap,
    Diverged,
}

/// Resumes after the segment that the last session wrote. `skip` forces a gap.
pub(super) async fn from_head(cx: &Context, head: &Head, skip: bool) -> Result<Start, Error> {
    let position = cx.position().await?;
    let offset = revision_offset(cx).await?;
    match compare(cx, &head.header, position, offset).await? {
        Continuity::Unbroken(reader) if !skip => Ok(unbroken(head, reader, position)),
        Continuity::Unbroken(_) | Continuity::Gap => after_gap(cx, head, offset).await,
        Continuity::Diverged => from_store(cx).await,
    }
}

/// Finds the timeline that the cluster continues, or begins a new one.
pub(super) async fn from_store(cx: &Context) -> Result<Start, Error> {
    // This comes first, so that the store is not listed again and again while the cluster is down.
    let offset = revision_offset(cx).await?;
    let catalog = Catalog::load(&cx.archive).await?;
    // One foreign object with another key must not stop the backup.
    let is_readable = catalog.timelines.values().any(|t| t.head.is_some() || !t.chains.is_empty());
    for problem in catalog.problems() {
        if problem.defect.is_configuration() && !is_readable {
            return Err(problem.into());
        }
        cx.host().log(Level::Warning, "an object is unusable", &[("error", &problem.to_string())]);
    }
    // This comes after the listing, or another writer's last segment could be ahead of it.
    let position = cx.position().await?;
    let heads = catalog.timelines.values().rev().filter_map(|t| Some((t, t.head.as_ref()?)));
    let heads = heads.filter(|(_, head)| head.header.cluster_id == position.cluster_id);
    // The timeline of a trial restore may be a prefix of the real one, so the longest comes first.
    let mut heads: Vec<_> = heads.enumerate().collect();
    heads.sort_by_key(|(_, (_, head))| Reverse(head.header.last_revision));
    let mut before_gap = None;
    for (age, (timeline, head)) in heads {
        let mut continuity = compare(cx, &head.header, position, offset).await?;
        if let (Continuity::Unbroken(_), Some(hash)) = (&continuity, head.header.hash)
            && has_other_hash(cx, hash).await?
        {
            continuity = mismatch(cx, hash.revision).await?;
        }
        match continuity {
            Continuity::Unbroken(reader) => {
                let chain = timeline.chains.iter().rfind(|c| c.last_segment == head.sequence);
                cx.set_snapshot(chain.and_then(|chain| chain.snapshots.last().cloned()));
                return Ok(unbroken(head, reader, position));
            }
            Continuity::Gap if age == 0 => before_gap = Some(head),
            Continuity::Gap | Continuity::Diverged => {}
        }
    }
    if let Some(head) = before_gap {
        return after_gap(cx, head, offset).await;
    }
    let timeline = catalog.timelines.keys().next_back().map_or(1, |last| last + 1);
    let timeline_id = random_id(cx.host());
    let header = Header { timeline_id, cluster_id: position.cluster_id, ..Header::default() };
    let start =
        new_run(cx, &Head { timeline, sequence: 0, digest: [0; 32], header }, offset).await?;
    if timeline > 1 {
        let message = "the cluster continues no timeline of the backup: beginning a new one";
        cx.host().log(Level::Warning, message, &[("timeline", &timeline.to_string())]);
    }
    Ok(start)
}

fn unbroken(head: &Head, reader: RevisionReader, position: Position) -> Start {
    Start { head: head.clone(), header: head.header.clone(), is_new_run: false, reader, position }
}

async fn after_gap(cx: &Context, head: &Head, offset: i64) -> Result<Start, Error> {
    let start = new_run(cx, head, offset).await?;
    cx.status.borrow_mut().gaps += 1;
    let message = "the log cannot be continued: the backup has a gap until the next snapshot";
    let (last, next) = (head.header.last_revision.to_string(), start.position.revision.to_string());
    cx.host().log(Level::Warning, message, &[("last-revision", &last), ("next-revision", &next)]);
    Ok(start)
}

/// Starts a run at the cluster's current revision.
async fn new_run(cx: &Context, head: &Head, revision_offset: i64) -> Result<Start, Error> {
    let position = cx.position().await?;
    if position.cluster_id != head.header.cluster_id
        || position.revision < head.header.last_revision.max(1)
    {
        return Err(ClusterError::Unavailable("the cluster was replaced".to_owned()).into());
    }
    let mut reader = RevisionReader::new(cx.cluster.watch(position.revision));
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
    cx.set_snapshot(None);
    Ok(Start { head: head.clone(), header, is_new_run: true, reader, position })
}

async fn revision_offset(cx: &Context) -> Result<i64, ClusterError> {
    let status = cx.cluster.status().await?;
    let revision = status.header.map_or(0, |header| header.revision);
    Ok(revision.saturating_sub_unsigned(status.raft_index))
}

async fn compare(
    cx: &Context,
    log: &Header,
    position: Position,
    offset: i64,
) -> Result<Continuity, ClusterError> {
    let last = log.last_revision;
    if position.cluster_id != log.cluster_id || position.revision < last {
        return Ok(Continuity::Diverged);
    }
    let compacted = cx.compacted(0, position.revision).await?;
    if compacted > last {
        let is_bumped = offset.saturating_sub(log.revision_offset) > OFFSET_TOLERANCE;
        return Ok(if is_bumped { Continuity::Diverged } else { Continuity::Gap });
    }
    // A compaction may remove changes of its own revision, so that one is only a last resort.
    let tail_start = last + 1 - log.tail.len() as i64;
    let first = tail_start.max(last.min(compacted + 1));
    let mut reader = RevisionReader::new(cx.cluster.watch(first));
    for (revision, saved) in (tail_start..).zip(&log.tail).filter(|(at, _)| *at >= first) {
        if reader.checksum(cx.host(), revision).await? != *saved {
            return mismatch(cx, revision).await;
        }
    }
    Ok(Continuity::Unbroken(reader))
}

/// The meaning of a difference at `revision`. A compaction at that revision may explain it.
async fn mismatch(cx: &Context, revision: i64) -> Result<Continuity, ClusterError> {
    Ok(if cx.is_compacted(revision - 1).await? { Continuity::Gap } else { Continuity::Diverged })
}

/// Whether the cluster's HashKV is comparable with a recorded one, and differs. Unlike the last
/// revisions, it covers the whole history.
async fn has_other_hash(cx: &Context, recorded: RecordedHash) -> Result<bool, ClusterError> {
    match cx.cluster.hash_kv(recorded.revision).await {
        Ok(now) => {
            Ok(now.compact_revision == recorded.compact_revision && now.hash != recorded.hash)
        }
        Err(ClusterError::Compacted | ClusterError::Rejected(_)) => Ok(false),
        Err(error) => Err(error),
    }
}
