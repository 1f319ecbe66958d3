//! Leases last at least their TTL in real time, whatever leaders and their clocks do. They expire
//! when not renewed. Keep-alive responses are accurate.

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use crate::checkers::apply_times::ApplyTimes;
use norn_harness::failure::{CheckResult, Failure};

use crate::checkers::model::{LeaseLifetime, Model};
use crate::event_log::history::{Op, OpRequest, OpResponse, Outcome};

/// Tolerance for early expiry, in microseconds: members count in milliseconds.
const RESOLUTION_US: u64 = 5_000;

/// Checks all lease responses. `drift_ppm`: how much faster than real time the members' clocks may
/// run. `None`: clocks may jump, and durations are not checked.
pub(crate) fn check(
    ops: &[Op],
    model: &Model,
    times: &ApplyTimes,
    drift_ppm: Option<u64>,
) -> CheckResult {
    // The leases that can only expire. Generated calls, which are not in `ops`, may revoke theirs.
    let mut expiring: BTreeSet<_> = ops
        .iter()
        .filter_map(|op| match op.ask {
            OpRequest::Grant { id, .. } => Some(id),
            _ => None,
        })
        .collect();
    for op in ops {
        if let OpRequest::Revoke { id } = op.ask {
            expiring.remove(&id);
        }
    }

    for op in ops {
        let (OpRequest::Grant { id, .. } | OpRequest::KeepAlive { id }) = op.ask else { continue };
        let Outcome::Ok { answer: OpResponse::Ttl(ttl), .. } = op.outcome else { continue };
        let Some(returned) = op.returned else { continue };
        let life = model.lives.get(&id);
        // An ID that was granted twice has no single lifetime to compare with.
        if life.is_some_and(|life| life.is_again) {
            continue;
        }

        // The response must agree with whether the lease existed during the call.
        let granted = life.and_then(|life| times.time_of(life.granted));
        let ended = life.and_then(|life| life.ended).and_then(|index| times.time_of(index));
        let describe = |lifetime: String| format!("{op:?}\n{lifetime}");
        if ttl > 0 {
            let was_alive = granted.is_some_and(|at| at <= returned.0)
                && ended.is_none_or(|at| at >= op.called.0);
            if !was_alive {
                let lifetime = format!("granted at {granted:?} us, ended at {ended:?} us");
                return Err(Failure::new("Only a live lease can be renewed.", describe(lifetime)));
            }
        } else if granted.is_some_and(|at| at < op.called.0)
            && ended.is_none_or(|at| at > returned.0)
        {
            let lifetime = format!("granted at {granted:?} us, ended at {ended:?} us");
            return Err(Failure::new("Renewing a live lease succeeds.", describe(lifetime)));
        }

        // A lease that no client revokes must last for the TTL in the response.
        let Some(drift_ppm) = drift_ppm.filter(|_| ttl > 0 && expiring.contains(&id)) else {
            continue;
        };
        let min_lifetime_us = ttl.cast_unsigned() * 1_000_000 * 1_000_000 / (1_000_000 + drift_ppm);
        if let Some(ended) = ended
            && ended + RESOLUTION_US < op.called.0 + min_lifetime_us
        {
            let lifetime = format!("it ended at {ended} us");
            return Err(Failure::new("A lease never expires early.", describe(lifetime)));
        }
    }
    Ok(())
}

/// Checks that no leases are left after a long time without renewals.
pub(crate) fn check_all_expired(
    lives: &BTreeMap<i64, LeaseLifetime>,
    waited_us: u64,
) -> CheckResult {
    let left: Vec<_> = lives.iter().filter(|(_, life)| life.ended.is_none()).collect();
    if left.is_empty() {
        return Ok(());
    }

    let detail = format!("after {} s: {left:?}", waited_us / 1_000_000);
    Err(Failure::new("A lease that is not renewed expires.", detail))
}
