//! A whole run: a fault phase, a recovery phase, and the final checks.

use bytes::Bytes;
use norn_node::Method;
use prost::Message as _;

use crate::checkers::invariants::linearizable::SearchStats;
use crate::checkers::invariants::{convergence, lease};
use crate::checkers::verdict::{self, RunHistory};
use crate::core_tier::world::{CallPurpose, Counts, World};
use crate::core_tier::{raft_runs, store_runs};
use crate::event_log::history::{Failure, Outcome};
use crate::event_log::tally::EventCounts;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;
use crate::run_plan::reductions::CLUSTER;
use crate::workload;

/// Time in which a healed cluster must serve through every member and have equal data on all.
const CONVERGENCE_US: u64 = 60_000_000;

/// Time in which all calls must get a response after that, however much work the members have.
const RESPONSE_TIMEOUT_US: u64 = 300_000_000;

/// Time in which all leases must expire after that: the workload's longest TTL on the slowest
/// clock, plus two leader changes.
pub const LEASE_EXPIRY_TIMEOUT_US: u64 = 30_000_000;

pub struct Report {
    pub options: Options,
    pub failure: Option<Failure>,
    pub trace_hash: u64,
    pub records: Option<Vec<crate::event_log::record::TraceRecord>>,
    pub tally: EventCounts,
    pub simulated_us: u64,
    pub ops: usize,
    pub drawn: usize,
    pub unknown: usize,
    pub terms: usize,
    pub revision: i64,
    pub hashes_compared: u64,
    pub effort: SearchStats,
    /// Index from which on the log was not known, so that some checks had nothing to compare with.
    pub lost_at: Option<u64>,
    pub counts: Counts,
}

pub fn run(options: Options, keeps_records: bool) -> Report {
    let _knobs = options.randomize_knobs();
    let mut world = World::new(options, keeps_records);
    let mut effort = SearchStats::default();
    if world.options.has_components() {
        for component in [raft_runs::run_all, store_runs::run_all] {
            match component(world.options.seed) {
                Ok(hash) => world.trace.fold(hash),
                Err(failure) => world.fail(failure),
            }
        }
    }
    if !world.options.less.off.contains(&CLUSTER) {
        run_cluster(&mut world, &mut effort);
    }
    let unknown = world.ops.iter().filter(|op| matches!(op.outcome, Outcome::Unknown)).count();
    Report {
        trace_hash: world.trace.hash,
        records: world.trace.records.take(),
        tally: world.trace.tally,
        simulated_us: world.now,
        ops: world.ops.len(),
        drawn: world.drawn,
        unknown,
        terms: world.raft.leader_count(),
        revision: world.raft.model.revision,
        hashes_compared: world.hashes.compared,
        effort,
        lost_at: world.raft.lost_at,
        counts: world.counts,
        failure: world.failure,
        options: world.options,
    }
}

fn run_cluster(world: &mut World, effort: &mut SearchStats) {
    world.run_fault_phase();
    if world.failure.is_none()
        && let Err(failure) = world.check_disaster_recovery()
    {
        world.fail(failure);
    }
    let recovers = world.options.profile != Profile::Ruin;
    if world.failure.is_none() && recovers {
        recover(world);
    }
    if world.failure.is_none() {
        let mut open = world.open_watches();
        open.retain(|span| *span < world.quiet_spans);
        let record = RunHistory {
            ops: &world.ops,
            spans: &world.spans,
            visits: &[],
            open: &open,
            raft: &world.raft,
            times: &world.times,
            drift_ppm: Some(world.options.drift_ppm),
            quiet_revision: recovers.then_some(world.quiet_revision),
        };
        if let Err(failure) = verdict::check_run(&record, effort) {
            world.fail(failure);
        }
    }
}

fn recover(world: &mut World) {
    let from = world.now;
    world.heal();
    let mut probes = 0;
    loop {
        // Probes are repeated, because each may fail in an election.
        let voters: Vec<usize> =
            world.current_members().filter(|(_, votes)| *votes).map(|(node, _)| node).collect();
        for node in voters {
            if !world.served[node] && world.members[node].host.is_some() {
                probes += 1;
                let value = Bytes::from(format!("probe-{probes}"));
                let body = workload::put(&Bytes::from_static(b"probe"), &value, 0).encode_to_vec();
                world.call(node, CallPurpose::Probe, Method::Put, body.into());
            }
        }
        let until = world.now + 500_000;
        world.run_until(until);
        if world.failure.is_some() {
            return;
        }
        let standing = cluster_status(world, from);
        if standing.is_converged() {
            break;
        }
        if let Err(failure) = convergence::check(&standing, CONVERGENCE_US) {
            return world.fail(failure);
        }
    }
    world.run_drills();
    if world.failure.is_none() {
        world.check_space_is_reclaimed();
    }
    if world.failure.is_some() {
        return;
    }
    if world.options.waits_for_expiry() {
        wait_for_leases_to_expire(world);
    }
    world.check_version_recovers();
    world.check_leftover_files();
    world.quiet_revision = world.raft.model.revision;
    world.quiet_spans = world.spans.len();
    world.compare_members();
    let last_token = world.last_token();
    let from = world.now;
    // A slow watcher needs up to a second for each response.
    let is_slow = world.options.slow_watcher_permille > 0 && world.options.watchers > 0;
    let wait_us = if is_slow { 3_000_000 } else { 1_000_000 };
    // Thousands of watchers on one stream take as long as their backlog is.
    loop {
        let began = world.now;
        world.run_until(began + wait_us);
        if world.failure.is_some() || !world.has_delivered_backlog_since(began) {
            break;
        }
    }
    // Some members do background work in tiny steps with pauses, and need more time.
    while let Err(failure) = world.check_all_responded(last_token) {
        if world.now - from > RESPONSE_TIMEOUT_US {
            return world.fail(failure);
        }
        world.run_until(world.now + 1_000_000);
        if world.failure.is_some() {
            return;
        }
    }
    world.compare_members();
}

/// Waits until all leases have expired, now that no client renews them.
fn wait_for_leases_to_expire(world: &mut World) {
    world.final_leader_pause();
    let from = world.now;
    while world.raft.lost_at.is_none() && !world.raft.model.leases.is_empty() {
        let until = world.now + 1_000_000;
        world.run_until(until);
        if world.failure.is_some() {
            return;
        }
        let waited_us = world.now - from;
        if waited_us >= LEASE_EXPIRY_TIMEOUT_US
            && let Err(failure) = lease::check_all_expired(&world.raft.model.lives, waited_us)
        {
            return world.fail(failure);
        }
    }
}

fn cluster_status(world: &World, from: u64) -> convergence::ClusterStatus {
    // Learners serve no writes, and get none.
    let members = world.current_members().map(|(slot, votes)| {
        let node = world.members[slot].host.as_ref().map(|host| host.node());
        let at = node.map(|n| (n.applied(), n.raft().term().0, n.raft().leader().0));
        (world.served[slot] || !votes, at)
    });
    convergence::ClusterStatus { waited_us: world.now - from, members: members.collect() }
}
