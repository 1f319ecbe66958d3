//! The operator: changes the membership, toggles a downgrade, disarms alarms, and replaces members
//! whose WAL is damaged. It waits for no response, because each outcome shows in the cluster's
//! state.

use norn_harness::fault::FaultKind;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::Node;
use norn_proto::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;
use pb::downgrade_request::DowngradeAction;

use super::Cluster;
use crate::checkers::invariants::versions::{OLDER, is_newest};
use crate::workload::rpc::Request;
use crate::workload::weighted_index;

/// Typical time after which a downgrade is enabled or cancelled.
const DOWNGRADE_INTERVAL_US: u64 = 1_500_000;
/// How often the operator validates a downgrade while it is being enabled or cancelled.
const VALIDATIONS: u64 = 3;
const POLL_INTERVAL_US: u64 = 700_000;
const COMPACTION_US: u64 = 200_000;
const REPLACE_RETRY_US: u64 = 1_000_000;

/// All but `Disarm` and `ValidateDowngrade` repeat themselves for as long as they are needed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    ChangeMembership,
    ToggleDowngrade,
    /// Asks every voter about a downgrade that some of them may not have applied yet.
    ValidateDowngrade,
    /// Frees space if there is an alarm. `Disarm` follows, once the compaction has had time.
    PollAlarms,
    Disarm,
    /// Removes a member and then adds a machine, as that member's error message advises.
    Replace {
        node: usize,
    },
    AddMachine {
        node: usize,
    },
}

/// What an operator reads from a member's status.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberReport {
    revision: i64,
    /// As (member, kind).
    alarms: Vec<(u64, i32)>,
    pub version: Option<String>,
    is_downgrading: bool,
}

impl MemberReport {
    pub(crate) fn of(node: &Node) -> MemberReport {
        MemberReport {
            revision: node.store().current(),
            alarms: node.alarms().collect(),
            version: node.cluster_version().map(str::to_owned),
            is_downgrading: node.downgrade_target().is_some(),
        }
    }

    pub(crate) fn is_downgraded(&self) -> bool {
        self.is_downgrading || !is_newest(self.version.as_deref())
    }
}

/// Schedules the periodic tasks of a run.
pub(crate) fn start(cluster: &mut impl Cluster) {
    cluster.schedule_task(POLL_INTERVAL_US, Task::PollAlarms);
    cluster.schedule_task(DOWNGRADE_INTERVAL_US / 2, Task::ToggleDowngrade);

    let member_every_us = cluster.options().member_every_us;
    if member_every_us > 0 {
        cluster.schedule_task(member_every_us, Task::ChangeMembership);
    }
}

pub(crate) fn run(cluster: &mut impl Cluster, task: Task) {
    let mut rng = rng_at(cluster);
    let members = cluster.members();

    // A learner would reject the operator's calls.
    let running = members.iter().filter(|member| member.is_voter && member.status.is_some());
    let running: Vec<_> = running.map(|member| member.node).collect();
    let at = (!running.is_empty()).then(|| *rng.pick(&running));

    let pause_us = match task {
        Task::ChangeMembership if cluster.is_healed() => return,
        Task::ChangeMembership => {
            if let Some(at) = at {
                change_membership(cluster, at);
            }

            let every_us = cluster.options().member_every_us;
            rng.between(every_us / 4, every_us * 7 / 4)
        }
        Task::ToggleDowngrade => {
            if let Some(at) = at {
                toggle_downgrade(cluster, at);
            }

            if cluster.is_healed() {
                POLL_INTERVAL_US
            } else {
                rng.heavy_tailed(DOWNGRADE_INTERVAL_US)
            }
        }
        Task::ValidateDowngrade => {
            for node in running {
                send(cluster, node, downgrade(DowngradeAction::Validate));
            }
            return;
        }
        Task::PollAlarms => {
            if let Some(at) = at {
                free_space(cluster, at);
            }
            POLL_INTERVAL_US
        }
        Task::Disarm => {
            if let Some(at) = at {
                disarm_alarms(cluster, at);
            }
            return;
        }
        Task::Replace { node } => {
            let Some(old) = members.iter().find(|member| member.node == node) else {
                if let Some(spare) = cluster.spare_machine() {
                    run(cluster, Task::AddMachine { node: spare });
                }
                return;
            };

            if let Some(at) = at {
                send(cluster, at, Request::MemberRemove(pb::MemberRemoveRequest { id: old.id }));
            }
            REPLACE_RETRY_US
        }
        Task::AddMachine { node } if members.iter().any(|member| member.node == node) => return,
        Task::AddMachine { node } => {
            if let Some(at) = at {
                add_machine(cluster, at, node, false);
            }
            REPLACE_RETRY_US
        }
    };

    cluster.schedule_task(pause_us, task);
}

/// A task's draws depend on nothing but the time, so shrinking a run changes few of them.
fn rng_at(cluster: &impl Cluster) -> Rng {
    cluster.options().rng_for("operator's task").fork(cluster.now_us())
}

fn send(cluster: &mut impl Cluster, node: usize, request: Request) {
    cluster.record(EventKind::Operate { node }, || format!("{request:?}"));
    cluster.send(node, request);
}

/// Sends a member a random membership change.
pub(crate) fn change_membership(cluster: &mut impl Cluster, at: usize) {
    // Each seed has its own mix, so that some pile up learners and others shrink.
    let mix = &mut cluster.options().rng_for("operator");
    let weights = [*mix.pick(&[1, 4, 12]), *mix.pick(&[0, 3, 6]), *mix.pick(&[1, 3, 12])];
    let learner_permille = *mix.pick(&[300, 600, 1000]);

    let mut rng = rng_at(cluster).fork(at as u64);
    let members = cluster.members();

    // The IDs are unknown until a member has applied its first entries.
    if members.iter().any(|member| member.id == 0) {
        return;
    }

    match weighted_index(&mut rng, &weights) {
        0 => {
            let Some(spare) = cluster.spare_machine() else { return };
            add_machine(cluster, at, spare, rng.chance_permille(learner_permille));
        }
        1 => {
            let Some(learner) = members.iter().find(|member| !member.is_voter) else { return };
            let at = cluster.leader().filter(|_| !cluster.forwards_to_leader()).unwrap_or(at);
            send(cluster, at, Request::MemberPromote(pb::MemberPromoteRequest { id: learner.id }));
        }
        _ => {
            let member = rng.pick(&members);
            if !member.is_voter || cluster.permit_removal(member.id) {
                send(cluster, at, Request::MemberRemove(pb::MemberRemoveRequest { id: member.id }));
            }
        }
    }
}

pub(super) fn add_machine(cluster: &mut impl Cluster, at: usize, machine: usize, is_learner: bool) {
    let peer_ur_ls = vec![cluster.peer_url(machine)];
    send(cluster, at, Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner }));
}

/// After the faults it only cancels, because a downgrade would block joining members. It keeps
/// checking: a request that timed out may still take effect, and generated calls begin some too.
fn toggle_downgrade(cluster: &mut impl Cluster, at: usize) {
    let action = match cluster.report(at) {
        Some(report) if report.is_downgrading => DowngradeAction::Cancel,
        Some(_) if cluster.options().goes_back && !cluster.is_healed() => DowngradeAction::Enable,
        _ => return,
    };
    send(cluster, at, downgrade(action));

    // The request takes a few round trips and writes.
    let step_us = 2 * cluster.options().latency_us + cluster.options().disk_us;
    for steps in 1..=VALIDATIONS {
        cluster.schedule_task(steps * step_us, Task::ValidateDowngrade);
    }
}

fn downgrade(action: DowngradeAction) -> Request {
    let version = format!("{}.{}.0", OLDER.0, OLDER.1);

    Request::Downgrade(pb::DowngradeRequest { action: action.into(), version })
}

fn free_space(cluster: &mut impl Cluster, at: usize) {
    if let Some(report) = cluster.report(at).filter(|report| !report.alarms.is_empty()) {
        let compaction = pb::CompactionRequest { revision: report.revision, physical: false };
        send(cluster, at, Request::Compact(compaction));
        cluster.schedule_task(COMPACTION_US, Task::Disarm);
    }
}

fn disarm_alarms(cluster: &mut impl Cluster, at: usize) {
    if cluster.options().quota_bytes > 0 {
        cluster.record(EventKind::Fault { kind: FaultKind::Quota, node: None }, String::new);
        send(cluster, at, Request::Defragment(Default::default()));
    }

    for (member_id, alarm) in cluster.report(at).unwrap_or_default().alarms {
        let action = AlarmAction::Deactivate.into();
        send(cluster, at, Request::Alarm(pb::AlarmRequest { action, member_id, alarm }));
    }
}
