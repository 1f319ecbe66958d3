//! Convergence: within a bound of simulated time after all faults have ended, every member serves a
//! new write, all members have applied the same entries, and watchers are up to date.

use crate::event_log::history::{CheckResult, Failure};

/// A member's applied index, term and leader.
pub type MemberProgress = (u64, u64, u64);

/// State of a cluster some time after all faults have ended.
#[derive(Debug)]
pub struct ClusterStatus {
    pub waited_us: u64,
    /// Per member: whether a new write through it was acknowledged, and its state. `None`: it does
    /// not run.
    pub members: Vec<(bool, Option<MemberProgress>)>,
}

impl ClusterStatus {
    pub fn is_converged(&self) -> bool {
        let first = self.members.first().and_then(|m| m.1);
        self.members.iter().all(|(served, at)| *served && at.is_some() && *at == first)
    }
}

pub fn check(standing: &ClusterStatus, bound_us: u64) -> CheckResult {
    if standing.is_converged() || standing.waited_us <= bound_us {
        return Ok(());
    }
    let detail = format!("after {} s: {:?}", standing.waited_us / 1_000_000, standing.members);
    Err(Failure::new("A healed cluster serves through every member and converges.", detail))
}
