//! Watches and reads agree: an event delivered to a watcher is visible to all later reads.

use std::collections::BTreeMap;

use crate::event_log::history::{CheckResult, Failure, Op, OpRequest};
use crate::event_log::watch_history::{WatchHistory, header_revision};

/// A revision delivered to a watcher, with its watch and the index of the response.
#[derive(Clone, Copy)]
struct DeliveredRevision<'a> {
    span: &'a WatchHistory,
    at: usize,
    revision: i64,
}

/// Checks reads sent after a watcher received a revision, in events or a progress notification. A
/// linearizable read on any member must not be older. A serializable read must not be older on the
/// member that served the watch, until that member restarts.
pub fn check(ops: &[Op], spans: &[WatchHistory]) -> CheckResult {
    let mut delivered: Vec<((u64, u64), DeliveredRevision<'_>)> = Vec::new();
    for span in spans {
        for (at, (response, moment)) in span.responses.iter().zip(&span.moments).enumerate() {
            delivered.push((
                *moment,
                DeliveredRevision { span, at, revision: header_revision(response) },
            ));
        }
    }
    delivered.sort_by_key(|(moment, _)| *moment);

    // Skip lease renewals: as in etcd, they are served from memory, without a current revision.
    let counts =
        |op: &&Op| op.revision().is_some() && !matches!(op.ask, OpRequest::KeepAlive { .. });
    let mut reads: Vec<&Op> = ops.iter().filter(counts).collect();
    reads.sort_by_key(|op| op.called);

    let mut anywhere: Option<DeliveredRevision<'_>> = None;
    let mut lives: BTreeMap<(usize, u64), DeliveredRevision<'_>> = BTreeMap::new();
    let mut delivered = delivered.into_iter().peekable();
    for op in reads {
        while let Some((_, next)) = delivered.next_if(|(moment, _)| *moment < op.called) {
            if anywhere.is_none_or(|most| next.revision > most.revision) {
                anywhere = Some(next);
            }
            let here = lives.entry((next.span.node, next.span.incarnation)).or_insert(next);
            if next.revision > here.revision {
                *here = next;
            }
        }

        let (invariant, most) = if op.ask.is_serializable() {
            (
                "A member's reads reflect the events that it has sent to watchers.",
                lives.get(&(op.node, op.incarnation)).copied(),
            )
        } else {
            ("A delivered watch event is visible to later reads.", anywhere)
        };
        if let Some(most) = most
            && op.revision() < Some(most.revision)
        {
            return Err(violation(invariant, most, op));
        }
    }
    Ok(())
}

fn violation(invariant: &'static str, delivered: DeliveredRevision<'_>, op: &Op) -> Failure {
    let DeliveredRevision { span, at, revision } = delivered;
    let detail = format!(
        "delivered on n{} at {:?}: {:?}\nthen: {op:?}",
        span.node + 1,
        span.moments[at],
        span.responses[at],
    );
    let failure = Failure::new(invariant, detail).with_ops(&[op]);
    Failure { watch: Some((span.node, span.start, revision)), ..failure }
}
