//! Fills the buffer: with the watch's revisions, their times, and the TTLs of their leases.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;

use super::context::{Context, Session};
use super::resume;
use crate::format::Header;
use crate::identity::Continuity;
use crate::ports::{ClusterError, Level};
use crate::revisions::{Item, REVISION_BYTES_MAX, RevisionReader};
use crate::sync::{Shared, unless};

/// The time between two linearizable reads. It is the precision of the lower bounds of commit
/// times, and of the lag.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
const CONCURRENT_LOOKUPS_MAX: usize = 32;
/// The time for which a full buffer leaves the watch unread. A sound store takes a segment sooner,
/// so a follower that catches up keeps its watch.
const UNREAD_MAX: Duration = Duration::from_secs(1);

/// Why a watch ended.
pub(super) enum Interruption {
    /// The log can be resumed, unless the cluster has changed.
    Failed(ClusterError),
    /// The next revision cannot be saved, for this reason.
    Skip(String),
}

pub(super) async fn watch(
    cx: &Context,
    session: &Shared<Session>,
    mut reader: RevisionReader,
) -> Interruption {
    loop {
        let has_space = session.wait(|session| session.buffer.bytes() < cx.options.buffer_bytes);
        let timeout = async {
            if !cx.has_upload_failed.get() {
                cx.host().sleep(UNREAD_MAX).await;
            }
        };
        if unless(timeout, has_space).await.is_none() {
            drop(reader);
            reader = match reopen(cx, session).await {
                Ok(reader) => reader,
                Err(error) => return Interruption::Failed(error),
            };
        }

        let expected = session.read().buffer.expected_revision();
        let item = match reader.next(cx.host(), expected).await {
            Ok(item) => item,
            Err(error) => return Interruption::Failed(error),
        };
        session.update(|session| session.deliveries += 1);
        let Item::Transaction(transaction) = item else { continue };

        let revision = transaction.revision;
        let next = session.read().buffer.header().last_revision + 1;
        if revision < next {
            continue;
        }
        if revision > next {
            return Interruption::Skip(format!("the watch omitted revision {next}"));
        }
        if transaction.is_too_large {
            return Interruption::Skip(format!(
                "revision {next} exceeds {REVISION_BYTES_MAX} bytes"
            ));
        }

        let now = cx.observe_clock(session);
        session.update(|session| session.buffer.push(&transaction, now.time));
    }
}

/// Waits for the store to take half of the buffer, and watches again if the cluster still has the
/// buffer's history. The session goes on meanwhile, or a slow link would never complete a snapshot.
async fn reopen(cx: &Context, session: &Shared<Session>) -> Result<RevisionReader, ClusterError> {
    cx.host().log(Level::Warning, "the buffer is full: the watch is closed until it drains", &[]);
    session.update(|session| session.is_watch_paused = true);
    session.wait(|session| session.buffer.bytes() <= cx.options.buffer_bytes / 2).await;

    let reader = watch_again(cx, session).await?;
    session.update(|session| session.is_watch_paused = false);
    Ok(reader)
}

/// Opens a watch at the end of the buffer, if the cluster still has the buffer's history.
pub(super) async fn watch_again(
    cx: &Context,
    session: &Shared<Session>,
) -> Result<RevisionReader, ClusterError> {
    let log = session.read().buffer.header().clone();
    // The buffer has the lookups of its leases. Without a steady time, the header would pass for
    // one of release 0.1.0.
    let steady_ms = cx.clock.steady_ms(cx.host());
    let log = Header { leases_revision: log.last_revision, steady_ms, ..log };
    match resume::compare(cx, &log, cx.position().await?).await? {
        Continuity::Unbroken(reader) => Ok(reader),
        _ => Err(ClusterError::Unavailable("the cluster was compacted or replaced".to_owned())),
    }
}

/// Reads the cluster's revision periodically. A member that is cut off looks like an idle cluster
/// to a watch, but fails these reads.
pub(super) async fn confirm(cx: &Context, session: &Shared<Session>) -> Interruption {
    let mut previous: Option<i64> = None;
    loop {
        let log = session.read().buffer.header().clone();
        let step = async {
            let position = cx.position().await?;
            let known = log.last_revision.max(previous.unwrap_or(0));
            if position.cluster_id != log.cluster_id || position.revision < known {
                return Ok(false);
            }

            cx.observe_clock(session);
            session.update(|session| session.buffer.confirm(position.revision, position.now));
            let is_requested = std::mem::take(&mut cx.schedule.borrow_mut().is_segment_due);
            if is_requested || is_heartbeat_due(cx, &session.read()) {
                session.update(|session| session.buffer.force_segment());
            }

            // The watch has delivered all that the cluster had at the previous read.
            if previous.is_some_and(|revision| revision <= log.last_revision) {
                cx.stall_timeout.reset();
            }
            previous = Some(position.revision);

            let compacted = cx.source().compacted(log.compacted, position.revision).await?;
            session.update(|session| session.buffer.set_compacted(compacted));
            Ok::<_, ClusterError>(true)
        };

        match step.await {
            Ok(true) => {}
            Ok(false) => {
                let reason = "the cluster was replaced".to_owned();
                return Interruption::Failed(ClusterError::Unavailable(reason));
            }
            Err(error) => cx.report("cannot read the cluster's revision", &error.into()),
        }

        cx.publish(&session.read());
        cx.host().sleep(CONFIRM_INTERVAL).await;
    }
}

/// Whether the store no longer shows that the follower is alive.
fn is_heartbeat_due(cx: &Context, session: &Session) -> bool {
    let Some(saved) = &session.durable else { return false };
    let unsaved_ms = session.buffer.header().confirmed_ms.saturating_sub(saved.header.confirmed_ms);

    // While an upload is retried, the next segment would only say the same.
    Duration::from_millis(unsaved_ms) >= cx.options.heartbeat_interval
        && !cx.has_upload_failed.get()
}

/// Records the TTL of each lease when it first appears. A grant has no event, and an expired lease
/// no longer tells its TTL.
pub(super) async fn look_up_leases(cx: &Context, session: &Shared<Session>) -> Infallible {
    loop {
        session.wait(|session| session.buffer.lookups().next().is_some()).await;
        let ids: Vec<i64> = session.read().buffer.lookups().take(CONCURRENT_LOOKUPS_MAX).collect();
        for ttl in join_all(ids.into_iter().map(|id| cx.cluster.granted_ttl(id))).await {
            match ttl {
                Ok(ttl) => session.update(|session| session.buffer.finish_lookup(ttl)),
                Err(error) => {
                    cx.report("cannot read the TTL of a lease", &error.into());
                    cx.host().sleep(CONFIRM_INTERVAL).await;
                    break;
                }
            }
        }
    }
}
