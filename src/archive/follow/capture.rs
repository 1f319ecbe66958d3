//! Fills the buffer: with the watch's revisions, their times, and the TTLs of their leases.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;

use super::context::{Context, Session};
use crate::ports::ClusterError;
use crate::revisions::{Item, REVISION_BYTES_MAX, RevisionReader};
use crate::sync::Shared;

/// The time between two linearizable reads. It is the precision of the lower bounds of commit
/// times, and of the lag.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
const CONCURRENT_LOOKUPS_MAX: usize = 32;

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
        // This is the backpressure of a slow store. The cluster keeps the history meanwhile.
        session.wait(|session| session.buffer.bytes() < cx.options.buffer_bytes).await;
        let expected = session.read().buffer.expected_revision();
        let item = match reader.next(cx.host(), expected).await {
            Ok(item) => item,
            Err(error) => return Interruption::Failed(error),
        };
        session.update(|session| session.deliveries += 1);
        let Item::Transaction(transaction) = item else { continue };
        let (revision, next) =
            (transaction.revision, session.read().buffer.header().last_revision + 1);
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

/// Reads the cluster's revision periodically. A member that is cut off looks like an idle cluster
/// to a watch, but fails these reads.
pub(super) async fn confirm(cx: &Context, session: &Shared<Session>) -> Interruption {
    let mut previous = None;
    loop {
        let log = session.read().buffer.header().clone();
        let step = async {
            let position = cx.position().await?;
            if position.cluster_id != log.cluster_id || position.revision < log.last_revision {
                return Ok(false);
            }
            cx.observe_clock(session);
            session.update(|session| session.buffer.confirm(position.revision, position.now));
            if std::mem::take(&mut cx.schedule.borrow_mut().is_segment_due) {
                session.update(|session| session.buffer.force_segment());
            }
            // The watch has delivered all that the cluster had at the previous read.
            if previous.replace(position.revision).is_some_and(|at| at <= log.last_revision) {
                cx.stall_timeout.reset();
            }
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
