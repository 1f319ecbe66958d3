//! Fires rules, and executes their steps.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use norn_harness::rng::mix;
use norn_node::Node;
use norn_proto::etcdserverpb as pb;

use super::{Cluster, operator, triggers};
use crate::event_log::history::OpRequest;
use crate::run_plan::rules::{Action, Rule, Step, Target, Trigger};
use crate::workload;
use crate::workload::rpc::Request;

/// Keys that rules write and read.
const KEYS: u64 = 8;
/// The ID of a lease is this plus the number of its step.
const FIRST_LEASE: i64 = 10_000;
/// Steps on the idle cluster are numbered after those of the fault phase.
pub(super) const FIRST_IDLE_STEP: u64 = 10_000;
pub(super) const IDLE_LEASES: Range<i64> = FIRST_LEASE + FIRST_IDLE_STEP as i64..100_000;

/// A trigger's last level, and the incarnation that had it, by machine.
type Levels = BTreeMap<usize, (u64, u64)>;

/// The rules that may still fire.
#[derive(Default)]
pub(crate) struct ArmedRules {
    rules: Vec<(Rule, Levels)>,
    fired: u64,
    pub(crate) last_fired_us: u64,
}

/// A step of a rule that has fired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DueStep {
    pub step: Step,
    /// `None` on the idle cluster.
    trigger: Option<Trigger>,
    /// The machine that fired the trigger.
    node: usize,
    /// Unique in the run.
    number: u64,
}

impl ArmedRules {
    pub(crate) fn new(rules: Vec<Rule>) -> ArmedRules {
        let rules = rules.into_iter().map(|rule| (rule, BTreeMap::new())).collect();
        ArmedRules { rules, ..ArmedRules::default() }
    }

    /// Returns the steps of the rules that a member fires. Call it after every turn.
    pub(crate) fn observe(
        &mut self,
        now_us: u64,
        machine: usize,
        incarnation: u64,
        node: &Node,
    ) -> Vec<DueStep> {
        let mut due = Vec::new();

        for (rule, levels) in self.rules.iter_mut().filter(|(rule, _)| rule.times > 0) {
            let trigger = rule.trigger;
            let level = triggers::level(trigger, node);
            let fires = match levels.insert(machine, (level, incarnation)) {
                Some((last_level, last_incarnation)) if last_incarnation == incarnation => {
                    level != last_level && level != 0
                }
                _ => trigger == Trigger::Started,
            };
            if !fires || now_us < rule.from_us {
                continue;
            }

            rule.times -= 1;
            rule.from_us = now_us + rule.interval_us;
            self.last_fired_us = now_us;

            let firing = (rule.times % rule.firings.len() as u64) as usize;
            for step in &rule.firings[firing] {
                self.fired += 1;
                due.push(DueStep {
                    step: *step,
                    trigger: Some(trigger),
                    node: machine,
                    number: self.fired,
                });
            }
        }

        due
    }
}

pub(super) fn execute_on_idle(cluster: &mut impl Cluster, step: Step, node: usize, number: u64) {
    execute(cluster, DueStep { step, trigger: None, node, number });
}

pub(crate) fn execute(cluster: &mut impl Cluster, due: DueStep) {
    let others = cluster.members().into_iter().map(|member| member.node);
    let others: Vec<usize> = others.filter(|node| *node != due.node).collect();
    let targets = match due.step.target {
        Target::Same => vec![due.node],
        Target::Leader => cluster.leader().into_iter().collect::<Vec<_>>(),
        Target::Other(_) if others.is_empty() => Vec::new(),
        Target::Other(number) => vec![others[number % others.len()]],
        Target::AllOthers => others,
    };

    for node in targets {
        cluster.note(node, || match due.trigger {
            Some(trigger) => {
                format!("rule: {trigger:?} on n{}, so {:?}", due.node + 1, due.step.action)
            }
            None => format!("episode: {:?}", due.step.action),
        });
        act(cluster, node, due);
    }
}

fn act(cluster: &mut impl Cluster, node: usize, due: DueStep) {
    let DueStep { step, number, .. } = due;

    match step.action {
        Action::Disrupt { how, for_us } if cluster.supports(how) => {
            cluster.disrupt(node, how, for_us);
        }
        Action::Disrupt { .. } => {}
        Action::Write { count } => {
            for nth in 0..count {
                let key = Bytes::from(format!("r/{}", nth % KEYS));
                let value = Bytes::from(format!("rule-{number}-{node}-{nth}"));
                cluster.submit(node, OpRequest::Write(workload::put(&key, &value, 0)));
            }
        }
        Action::Read => {
            let range =
                pb::RangeRequest { key: "r/".into(), range_end: "r0".into(), ..Default::default() };
            cluster.submit(node, OpRequest::Query(range));
        }
        Action::GrantLease => {
            let id = FIRST_LEASE + number.cast_signed();
            cluster.submit(node, OpRequest::Grant { id, ttl: 1 });
        }
        Action::RenewLease => {
            let lease = cluster.with_model(|model| {
                let nth = mix(number) as usize % model.leases.len().max(1);
                model.leases.keys().nth(nth).copied()
            });
            if let Some(id) = lease {
                cluster.submit(node, OpRequest::KeepAlive { id });
            }
        }
        Action::Compact => {
            let revision = cluster.with_model(|model| model.revision);
            cluster.submit(node, OpRequest::Compact { revision });
        }
        Action::Defragment => cluster.send(node, Request::Defragment(Default::default())),
        Action::MoveLeader => move_leader(cluster, node),
        Action::ChangeMembership if cluster.options().member_every_us > 0 => {
            operator::change_membership(cluster, node);
        }
        Action::ChangeMembership => {}
        Action::StartScenario { draw } => cluster.start_scenario(node, draw ^ number),
    }
}

/// Asks the leader to transfer its leadership to a member.
pub(super) fn move_leader(cluster: &mut impl Cluster, to: usize) {
    let target = cluster.members().into_iter().find(|member| member.node == to);
    if let (Some(leader), Some(target)) = (cluster.leader(), target) {
        cluster.send(leader, Request::MoveLeader(pb::MoveLeaderRequest { target_id: target.id }));
    }
}
