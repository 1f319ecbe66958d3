//! The operator, who creates the group and changes its members.
//!
//! A change waits until every member knows the last one. Otherwise a wiped disk could take the only
//! majority with it, and no group recovers from that.

use std::collections::{BTreeSet, VecDeque};

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_raft::{Index, NodeId};
use norn_replica::member::{Change, Group, Identity, MemberStatus, Peer, Saved};
use norn_storage::MemDisk;

use super::World;
use super::machines::{Machine, Role, address_of, node_at};
use crate::model::RESTORABLE;
use crate::plan::{HEARTBEAT_US, Operation};

const KEEPS_QUORUM: &str = "No change of the members leaves a majority of the voters down.";
const CATCHES_UP_FIRST: &str = "A new member becomes a voter only after it has received the log.";

#[derive(Default)]
pub(super) struct Operator {
    waiting: VecDeque<(Operation, Rng)>,
    last_id: u64,
    /// When the last operation began.
    began_us: u64,
    /// The latest members that any member has applied, and its applied index then.
    members: (Index, Vec<MemberStatus>),
    /// All that have been voters. Within a batch, one applied index has several lists of members,
    /// so a member that has been removed may seem to come back.
    voters: BTreeSet<u64>,
}

impl Operator {
    pub(super) fn request(&mut self, operation: Operation, rng: Rng) {
        self.waiting.push_back((operation, rng));
    }

    pub(super) fn members(&self) -> &[MemberStatus] {
        &self.members.1
    }

    fn new_peer(&mut self, node: usize) -> Peer {
        self.last_id += 1;

        Peer { id: NodeId(self.last_id), address: address_of(node) }
    }
}

impl World<'_> {
    /// One member creates the group, and all others join it at once.
    pub(super) fn create_group(&mut self) -> CheckResult {
        let identity = Identity::of_new_group(self.operator.new_peer(0), self.plan.seed);
        let is_recovered = self.model.position() > 0;

        if is_recovered {
            let program = &self.releases.programs[self.model.release()];
            let saved = Saved::of(program, self.model.copy_state());

            let installed =
                saved.install(&mut self.machines[0].disk, &identity, &self.plan.settings, 0);
            installed.map_err(|error| Failure::new(RESTORABLE, error.to_string()))?;
        }

        self.machines[0].role = Role::Admitted { identity, has_tried: is_recovered };
        self.start(0)?;

        (1..self.plan.members).for_each(|node| self.begin_join(node));
        Ok(())
    }

    pub(super) fn begin_join(&mut self, node: usize) {
        self.machines[node].role = Role::Joining;

        let peer = self.operator.new_peer(node);
        self.begin_change(&Change::Join(peer));
    }

    pub(super) fn on_changed(&mut self, change: Change, group: Group) -> CheckResult {
        let Change::Join(member) = change else { return Ok(()) };
        let node = node_at(&member.address);

        let identity = Identity { member, group };
        self.machines[node].role = Role::Admitted { identity, has_tried: false };
        self.start(node)
    }

    /// Begins the next operation, if the last one is complete.
    pub(super) fn operate(&mut self) {
        if self.operator.waiting.is_empty() || !self.is_settled() {
            return;
        }

        let (operation, mut rng) = self.operator.waiting.pop_front().expect("it is not empty");
        let members: Vec<usize> = self.member_nodes().collect();
        let node = *rng.pick(&members);
        self.operator.began_us = self.now_us;

        match (operation, &self.machines[node].role) {
            (Operation::Add, _) => {
                let is_unused = |machine: &Machine| matches!(machine.role, Role::Unused);

                if let Some(unused) = self.machines.iter().position(is_unused) {
                    self.begin_join(unused);
                }
            }
            (Operation::Remove, &Role::Member(id)) if members.len() >= 2 => {
                self.machines[node].role = Role::Removed { has_exited: false };
                self.begin_change(&Change::Remove(id));
            }
            (Operation::Wipe, _) if members.len() >= 3 => self.wipe(node),
            (Operation::Remove | Operation::Wipe, _) => {}
        }
    }

    fn wipe(&mut self, node: usize) {
        self.crash(node, true, 0);
        self.record_with_detail(EventKind::Retire { node }, || "its disk is wiped".to_owned());

        self.machines[node].disk = MemDisk::new();
        self.machines[node].known_members = Default::default();
        self.machines[node].highest_index = Index::ZERO;
        self.machines[node].vote = Default::default();
        self.begin_join(node);
    }

    pub(super) fn member_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|node| matches!(self.machines[*node].role, Role::Member(_)))
    }

    pub(super) fn running_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|node| self.machines[*node].process.is_some())
    }

    /// Whether the members are those that the operator wants, are all voters, and all know that.
    pub(super) fn is_settled(&self) -> bool {
        let wanted = self.machines.iter().filter_map(|machine| match machine.role {
            Role::Member(id) => Some((id.0, true)),
            _ => None,
        });
        let wanted: Vec<(u64, bool)> = wanted.collect();

        let is_settled = |machine: &Machine| match machine.role {
            Role::Unused | Role::Removed { .. } => true,
            Role::Joining | Role::Admitted { .. } => false,
            Role::Member(_) => {
                let (_, known) = &machine.known_members;
                known.iter().map(|member| (member.id, member.is_voter)).eq(wanted.iter().copied())
            }
        };
        !self.clients.has_open_change() && self.machines.iter().all(is_settled)
    }

    pub(super) fn on_members_changed(&mut self, node: usize) -> CheckResult {
        let machine = &mut self.machines[node];
        let status = machine.member().expect("the member has not failed").status();
        let known = (Index(status.applied), status.members);

        // After a restart, a member applies earlier changes again.
        if known.0 >= machine.known_members.0 {
            machine.known_members = known.clone();
        }
        if known.0 < self.operator.members.0 {
            return Ok(());
        }

        let (_, before) = std::mem::replace(&mut self.operator.members, known);
        let earlier_voters = before.iter().filter(|member| member.is_voter);

        self.operator.voters.extend(earlier_voters.map(|voter| voter.id));
        self.check_change(&before)
    }

    fn check_change(&self, before: &[MemberStatus]) -> CheckResult {
        let (_, members) = &self.operator.members;
        let voters: Vec<&MemberStatus> = members.iter().filter(|member| member.is_voter).collect();
        let machine_of = |member: &MemberStatus| &self.machines[node_at(&member.address)];

        let mut promoted = voters.iter().filter(|voter| !self.operator.voters.contains(&voter.id));
        let has_no_log = |voter: &&&MemberStatus| machine_of(voter).highest_index == Index::ZERO;
        if let Some(voter) = promoted.find(has_no_log).filter(|_| !before.is_empty()) {
            return Err(Failure::new(CATCHES_UP_FIRST, format!("{} has no entry", voter.address)));
        }

        // A late response may let the leader take a member for running.
        let has_lost_voter = before.iter().any(|old| old.is_voter && !members.contains(old));
        if !has_lost_voter || !self.plan.has_timely_links() {
            return Ok(());
        }

        let was_down = |machine: &Machine| {
            machine.process.is_none()
                && machine.down_since_us + 2 * HEARTBEAT_US < self.operator.began_us
        };
        let down = voters.iter().filter(|voter| was_down(machine_of(voter))).count();

        if voters.len() - down <= voters.len() / 2 {
            let detail = format!("{down} of the remaining {} were down before", voters.len());
            return Err(Failure::new(KEEPS_QUORUM, detail));
        }
        Ok(())
    }
}
