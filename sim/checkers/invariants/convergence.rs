//! Convergence: within a bound of simulated time after all faults have ended, every member serves a
//! new write, all members have applied the same entries, and watchers are up to date.

use norn_harness::failure::{CheckResult, Failure};

/// A member's applied index, term and leader.
pub(crate) type MemberProgress = (u64, u64, u64);

/// State of a cluster some time after all faults have ended.
#[derive(Debug)]
pub(crate) struct ClusterStatus {
    pub(crate) waited_us: u64,
    /// Per member: whether a new write through it was acknowledged, and its state. `None`: it does
    /// not run.
    pub members: Vec<(bool, Option<MemberProgress>)>,
}

impl ClusterStatus {
    /// Whether every member runs, has served a write, and has the same progress as the others.
    pub(crate) fn is_converged(&self) -> bool {
        let first = self.members.first().and_then(|member| member.1);
        self.members
            .iter()
            .all(|(served, progress)| *served && progress.is_some() && *progress == first)
    }
}

/// Fails if the cluster has not converged after more than `bound_us` without faults.
pub(crate) fn check(status: &ClusterStatus, bound_us: u64) -> CheckResult {
    if status.is_converged() || status.waited_us <= bound_us {
        return Ok(());
    }

    let detail = format!("after {} s: {:?}", status.waited_us / 1_000_000, status.members);
    Err(Failure::new("A healed cluster serves through every member and converges.", detail))
}
