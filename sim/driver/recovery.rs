//! What a cluster must do by itself once its faults have ended: serve, converge, return to its
//! members' version, and expire the leases that nobody renews.

use std::collections::BTreeMap;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::EventKind;

use super::Cluster;
use crate::checkers::invariants::convergence::{self, ClusterStatus};
use crate::checkers::invariants::{lease, versions};
use crate::event_log::history::{OpRequest, Outcome};
use crate::workload;

/// Time in which a healed cluster must serve through every member and have equal data on all.
pub(crate) const CONVERGENCE_US: u64 = 60_000_000;
/// Time in which all leases must expire after that: the workload's longest TTL on the slowest
/// clock, plus two leader changes.
pub(crate) const LEASE_EXPIRY_TIMEOUT_US: u64 = 30_000_000;
/// Time for the cluster to reach a version. The leader polls the members' versions every four
/// seconds, and there may be an election first.
const VERSION_TIMEOUT_US: u64 = 60_000_000;
const POLL_INTERVAL_US: u64 = 500_000;

/// Waits until every voter has served a write, and all members have applied the same entries.
pub(crate) async fn wait_until_served(cluster: &mut impl Cluster) -> Result<(), Failure> {
    let from_us = cluster.now_us();
    let mut probes = BTreeMap::new();
    let mut served = Vec::new();

    while !cluster.has_failed() {
        // Probes are repeated, because each may fail in an election.
        for member in cluster.members() {
            if member.is_voter && member.status.is_some() && !served.contains(&member.node) {
                let value = format!("probe-{}", probes.len()).into();
                let put = OpRequest::Write(workload::put(&"served".into(), &value, 0));
                probes.insert(cluster.submit(member.node, put), member.node);
            }
        }
        cluster.run_for(POLL_INTERVAL_US).await;

        for (&op, &node) in &probes {
            if !served.contains(&node) && matches!(cluster.outcome(op), Some(Outcome::Ok { .. })) {
                served.push(node);
                cluster.record(EventKind::Served { node }, String::new);
            }
        }

        let status = cluster_status(cluster, &served, from_us);
        if status.is_converged() {
            break;
        }
        convergence::check(&status, CONVERGENCE_US)?;
    }
    Ok(())
}

/// How far the members have recovered since `from_us`. `served`: the machines that have served.
fn cluster_status(cluster: &impl Cluster, served: &[usize], from_us: u64) -> ClusterStatus {
    let members = cluster.members().into_iter().map(|member| {
        // Learners serve no writes.
        let has_served = served.contains(&member.node) || !member.is_voter;
        let progress = member.status.map(|status| (status.applied, status.term, status.leader));
        (has_served && !cluster.is_restart_pending(member.node), progress)
    });

    ClusterStatus { waited_us: cluster.now_us() - from_us, members: members.collect() }
}

/// Waits until the cluster has its members' version, now that the operator cancels every downgrade.
pub(crate) async fn wait_for_newest_version(cluster: &mut impl Cluster) -> CheckResult {
    let from_us = cluster.now_us();
    while !cluster.has_failed() {
        let nodes = cluster.members().into_iter().map(|member| member.node);
        let mut reports = nodes.filter_map(|node| Some((node, cluster.report(node)?)));
        let Some((node, report)) = reports.find(|(_, report)| report.is_downgraded()) else {
            break;
        };

        if cluster.now_us() - from_us > VERSION_TIMEOUT_US {
            return Err(versions::stale_version_failure(node, report.version.as_deref()));
        }
        cluster.run_for(POLL_INTERVAL_US).await;
    }
    Ok(())
}

/// Waits until all leases have expired, now that no client renews them.
pub(crate) async fn wait_for_leases_to_expire(cluster: &mut impl Cluster) -> CheckResult {
    let from_us = cluster.now_us();

    while cluster.with_log(|log| log.lost_at.is_none() && !log.model.leases.is_empty())
        && !cluster.has_failed()
    {
        let waited_us = cluster.now_us() - from_us;
        if waited_us >= LEASE_EXPIRY_TIMEOUT_US {
            cluster.with_model(|model| lease::check_all_expired(&model.lives, waited_us))?;
        }
        cluster.run_for(POLL_INTERVAL_US).await;
    }
    Ok(())
}
