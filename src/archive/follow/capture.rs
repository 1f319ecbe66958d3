//! Fills the buffer: with the watch's revisions, their times, and the TTLs of their leases.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;

use super::context::{Context, Session};
use super::revisions::{Item, REVISION_BYTES_MAX, RevisionReader};
use super::sync::Shared;
use crate::format::Lease;
use crate::ports::ClusterError;

/// The time between two linearizable reads. It is the precision of the lower bounds of commit
/// times, and of the lag.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Beyond this many, leases are forgotten, and looked up again when they next appear.
const KNOWN_LEASES_MAX: usize = 200_000;
/// Beyond this many waiting lookups, a lease gets none, and a restore makes up its TTL.
const LOOKUPS_MAX: usize = 100_000;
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
        session.update(|session| {
            session.buffer.push(&transaction, cx.host().now());
            if session.known_leases.len() >= KNOWN_LEASES_MAX {
                session.known_leases.clear();
            }
            for lease in transaction.leases {
                if session.lookups.len() < LOOKUPS_MAX && session.known_leases.insert(lease) {
                    session.lookups.push_back(lease);
                }
            }
        });
    }
}

/// Reads the cluster's revision periodically. A member that is cut off looks like an idle cluster
/// to a watch, but fails these reads.
pub(super) async fn confirm(cx: &Context, session: &Shared<Session>) -> Interruption {
    loop {
        let log = session.read().buffer.header().clone();
        let step = async {
            let position = cx.position().await?;
            if position.cluster_id != log.cluster_id || position.revision < log.last_revision {
                return Ok(false);
            }
            session.update(|session| session.buffer.confirm(position.revision, position.time));
            let compacted = cx.compacted(log.compacted, position.revision).await?;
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
        session.wait(|session| !session.lookups.is_empty()).await;
        let ids: Vec<i64> = session.update(|session| {
            session.lookups.drain(..session.lookups.len().min(CONCURRENT_LOOKUPS_MAX)).collect()
        });
        let ttls = join_all(ids.iter().map(|id| cx.cluster.granted_ttl(*id))).await;
        let mut failure = None;
        for (id, ttl) in ids.into_iter().zip(ttls) {
            match ttl {
                Ok(Some(ttl)) => {
                    session.update(|session| session.buffer.add_lease(Lease { id, ttl }));
                }
                Ok(None) => {}
                Err(error) => {
                    session.update(|session| session.lookups.push_back(id));
                    failure = Some(error);
                }
            }
        }
        if let Some(error) = failure {
            cx.report("cannot read the TTL of a lease", &error.into());
            cx.host().sleep(CONFIRM_INTERVAL).await;
        }
    }
}
