//! Raft's invariants: one leader per term; equal entries at equal indexes; term, commit and applied
//! never decrease while a node runs; the same revision after the same index.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault_log::{ClusterFault, FaultLog};
use norn_node::{Command, Node};
use norn_raft::{Entry, Index};

use crate::checkers::invariants::disks::DurableStateCheck;
use crate::checkers::invariants::{bounds, state};
use crate::checkers::model::Model;
use crate::checkers::responses::{CallFailure, Circumstances, Exchange, ResponseCheck};
use crate::run_plan::options::Options;
use crate::workload::rpc::Request;

/// Entries after which a member's whole state is compared again.
const COMPARE_INTERVAL: u64 = 256;
/// The shorter interval that applies while users, members or alarms change, since a later change
/// could hide a mistake in an earlier one.
const TABLE_COMPARE_INTERVAL: u64 = 8;

/// The counters of a member that never decrease while it runs.
#[derive(Clone, Copy, Default)]
struct Progress {
    term: u64,
    commit: u64,
    applied: u64,
}

#[derive(Default)]
pub(crate) struct RaftCheck {
    response_slack: usize,
    has_real_members: bool,
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    /// Entries that at least one member has applied.
    log: BTreeMap<u64, Entry>,
    /// Per member: its progress after its last turn. A restart removes it.
    last: BTreeMap<u64, Progress>,
    /// Per member: entries of its log that it has not applied. They are kept here because a member
    /// may drop an entry in the turn that applies it.
    unapplied: BTreeMap<u64, BTreeMap<u64, Entry>>,
    /// Per member: the highest commit index on its disk.
    durable: BTreeMap<u64, u64>,
    disks: DurableStateCheck,
    pub model: Model,
    /// Index of the first applied entry that was not found on any member. The model ends before it.
    pub(crate) lost_at: Option<u64>,
    /// By applied index: the revision, with the first member that reported it.
    revisions: BTreeMap<u64, (i64, u64)>,
    /// Host by member.
    hosts: BTreeMap<u64, usize>,
    responses: ResponseCheck,
    /// Members whose state is compared in their next turn.
    due: BTreeSet<u64>,
    /// By member: the applied index at which its state has last matched the model.
    matched_at: BTreeMap<u64, u64>,
}

impl RaftCheck {
    pub(crate) fn new() -> RaftCheck {
        RaftCheck {
            model: Model::new(),
            response_slack: bounds::RESPONSE_SLACK,
            ..RaftCheck::default()
        }
    }

    /// A check for the core tier, with `count` watchers. It allows two responses per watcher beyond
    /// a stream's limit, for its creation and cancellation: unlike a server, this tier keeps
    /// reading the requests of a full stream.
    pub(crate) fn for_watchers(count: usize) -> RaftCheck {
        RaftCheck { response_slack: bounds::RESPONSE_SLACK.max(2 * count), ..RaftCheck::new() }
    }

    /// Tells the model the limits and the timing of a run.
    pub(crate) fn configure(&mut self, options: &Options) {
        self.responses.deployment.configure(options);
    }

    /// A check for real members. Some of them may not be observed, or not from the beginning.
    pub(crate) fn for_real_members() -> RaftCheck {
        let mut check = RaftCheck {
            response_slack: bounds::RESPONSE_SLACK_REAL,
            has_real_members: true,
            ..RaftCheck::new()
        };
        check.disks.misses_some = true;
        check
    }

    /// Notes that the last writes of a member were not observed.
    pub(crate) fn mark_unobserved(&mut self, id: u64) {
        self.disks.mark_unobserved(id);
    }

    /// Records the state that a member starts with. If it does not derive from the log, as after a
    /// restore, responses cannot be compared with the model.
    pub(crate) fn observe_initial_state(&mut self, node: &Node) {
        for index in self.model.applied + 1..=node.applied() {
            // A difference is reported later, when the entry is applied.
            let _ = self.compare_entry(node, index);
        }
        if node.is_leader() {
            self.leaders.entry(node.raft().term().0).or_insert(node.id());
        }

        self.advance_model();
        let expected = self.model.at_index.get(&node.applied());
        let revision = node.store().current();
        let applied = node.applied();
        if applied > 0 && expected.is_none_or(|(wanted, _)| *wanted != revision) {
            self.lost_at.get_or_insert(applied);
        }
    }

    pub(crate) fn on_restart(&mut self, id: u64) {
        self.last.remove(&id);
        self.disks.on_restart(id);
    }

    /// Notes a restart of all members of a host.
    #[cfg(madsim)]
    pub(crate) fn on_host_restart(&mut self, host: usize) {
        self.last.retain(|id, _| self.hosts.get(id) != Some(&host));
        for (id, _) in self.hosts.iter().filter(|(_, member_host)| **member_host == host) {
            self.disks.on_restart(*id);
        }
    }

    pub(crate) fn leader_count(&self) -> usize {
        self.leaders.len()
    }

    pub(crate) fn set_host(&mut self, id: u64, host: usize) {
        self.hosts.insert(id, host);
        self.responses.deployment.machines.insert(id, host);
    }

    pub(crate) fn host_of(&self, id: u64) -> Option<usize> {
        self.hosts.get(&id).copied()
    }

    /// Host of the leader of a term. `None`: no leader was observed.
    #[cfg(madsim)]
    pub(crate) fn leader_of(&self, term: u64) -> Option<usize> {
        self.hosts.get(self.leaders.get(&term)?).copied()
    }

    /// Checks a member, records its progress, and advances the model by the entries that the member
    /// has applied. Call this after every turn.
    pub(crate) fn observe(&mut self, node: &Node) -> CheckResult {
        let id = node.id();
        let raft = node.raft();
        let term = raft.term().0;

        let is_elected = raft.is_leader() && !self.leaders.contains_key(&term);
        if raft.is_leader() {
            let first = *self.leaders.entry(term).or_insert(id);
            if first != id {
                let detail = format!("term {term}: {first:x} and {id:x}");
                return Err(Failure::new("A term has at most one leader.", detail));
            }
        }

        let now = Progress { term, commit: raft.committed().0, applied: node.applied() };
        let before = self.last.insert(id, now);
        let is_start = before.is_none();
        let before = before.unwrap_or_default();
        if now.term < before.term || now.commit < before.commit || now.applied < before.applied {
            let before = (before.term, before.commit, before.applied);
            let now = (now.term, now.commit, now.applied);
            let detail = format!("{id:x}: (term, commit, applied) {before:?} then {now:?}");
            return Err(Failure::new(
                "Term, commit index and applied index never decrease.",
                detail,
            ));
        }

        let durable = self.durable.entry(id).or_default();
        if now.commit < *durable {
            let detail =
                format!("{id:x}: had made commit {durable} durable, and is at {}", now.commit);
            return Err(Failure::new("The commit index survives a restart.", detail));
        }
        *durable = node.durable_commit().max(*durable);

        self.disks.observe(node, is_elected)?;
        bounds::check_limits(node, self.response_slack)?;

        for index in before.applied + 1..=now.applied {
            self.compare_entry(node, index)?;
        }
        self.record_unapplied_entries(node);
        let has_applied = now.applied > before.applied;
        if has_applied {
            self.advance_model();
            // A failed member is not compared: it may have applied half an entry, which no client
            // sees.
            if !node.has_failed() {
                self.compare_revision(node)?;
            }
        }

        // A log that no longer has the entries just applied suggests that a snapshot was installed.
        // This is also true if the member has applied entries and dropped them in the same turn.
        let has_installed = has_applied && raft.storage().first_index().0 > before.applied + 1;
        self.responses.deployment.observe(node, self.model.applied);
        if is_start || has_installed {
            self.responses.deployment.observe_new_state(node);
        }

        // Comparing the whole state is slow, so most turns skip it.
        let interval_start = before.applied - before.applied % TABLE_COMPARE_INTERVAL;
        let has_table_changed = self.model.state_change_at(now.applied) > interval_start;
        let interval = if has_table_changed { TABLE_COMPARE_INTERVAL } else { COMPARE_INTERVAL };
        let is_due = self.due.remove(&id)
            || is_start
            || has_installed
            || now.applied / interval > before.applied / interval;
        if is_due && !self.has_real_members && self.lost_at.is_none() && !node.has_failed() {
            let matched_at = self.matched_at.insert(id, node.applied()).unwrap_or(0);
            let step = match (is_start, has_installed) {
                (true, _) => state::Step::Start,
                (_, true) => state::Step::Snapshot,
                _ => state::Step::EntriesAfter(matched_at),
            };
            state::check_after(step, self.host_of(id).unwrap_or_default(), node, &self.model)?;
        }
        Ok(())
    }

    /// Schedules a comparison of each observed member's whole state for its next turn.
    pub(crate) fn compare_states_again(&mut self) {
        self.due.extend(self.last.keys());
    }

    /// Records a request. If it may move the leadership, adds that to `faults`.
    pub(crate) fn on_request_sent(&mut self, exchange: &Exchange, faults: &mut FaultLog) {
        self.responses.on_sent(exchange);

        // A transfer of the leadership interrupts other calls.
        if let Request::MoveLeader(request) = &exchange.request
            && self.hosts.contains_key(&request.target_id)
            && exchange.member != Some(request.target_id)
        {
            faults.add_to_cluster(ClusterFault::LeadershipTransfer, exchange.sent_us, 0);
        }
    }

    /// Checks the result that a client has just received.
    pub(crate) fn check_response(
        &mut self,
        circumstances: Circumstances<'_>,
        exchange: &Exchange,
        result: &Result<Bytes, CallFailure>,
    ) -> CheckResult {
        if self.lost_at.is_some() {
            return Ok(());
        }

        self.responses.check(&self.model, circumstances, exchange, result)
    }

    /// Compares a member's applied entry with the cluster's log, or adds the entry to that log if
    /// no member has shown it before. An entry that is no longer available is skipped.
    fn compare_entry(&mut self, node: &Node, index: u64) -> CheckResult {
        let storage = node.raft().storage();
        // `u64::MAX` lifts the limit on bytes.
        let stored = storage.entries(Index(index), Index(index + 1), u64::MAX).ok();
        let stored = stored.and_then(|found| found.into_iter().next());
        let remembered = || {
            // Remembered entries count only if the snapshot that replaced them ends with the entry
            // that was remembered there. Otherwise it is a snapshot of another history.
            let base = Index(storage.first_index().0 - 1);
            let unapplied = self.unapplied.get(&node.id())?;
            let is_kept = storage.term(base).ok()? == unapplied.get(&base.0)?.term;
            unapplied.get(&index).filter(|_| is_kept).cloned()
        };
        let Some(entry) = stored.or_else(remembered) else { return Ok(()) };

        match self.log.get(&index) {
            None => {
                self.log.insert(index, entry);
                Ok(())
            }
            Some(first) if *first == entry => Ok(()),
            // Real initial members write their bootstrap entries from their own flags. Only IDs and
            // URLs must match there.
            Some(first) if (first.term.0, entry.term.0) == (1, 1) && self.has_real_members => {
                Ok(())
            }
            Some(first) => {
                let detail = format!("index {index}: {first:?}; on {:x}: {entry:?}", node.id());
                Err(Failure::new("An applied entry is the same on every member.", detail))
            }
        }
    }

    /// Index up to which a member's log agrees with the log of the cluster.
    pub(crate) fn common_prefix_with(&self, node: &Node) -> u64 {
        let is_same = |index: &u64| {
            node.raft().entry(Index(*index)).is_some_and(|entry| self.log.get(index) == Some(entry))
        };
        node.applied() + (node.applied() + 1..).take_while(is_same).count() as u64
    }

    /// Updates the copy of a member's unapplied entries. The member may apply and drop them within
    /// one turn, after which only this copy can be compared.
    fn record_unapplied_entries(&mut self, node: &Node) {
        let raft = node.raft();
        let unapplied = self.unapplied.entry(node.id()).or_default();
        // Forget the entries past the log's end: a new leader has removed them.
        unapplied.split_off(&(raft.last_index().0 + 1));

        for index in (node.applied() + 1..=raft.last_index().0).rev() {
            let Some(entry) = raft.entry(Index(index)) else {
                // A snapshot that ends here will replace the state. Forget the entries up to it,
                // unless the one at its index has its term: they may be of another history.
                let term = raft.term_at(Index(index));
                if term.is_none() || unapplied.get(&index).map(|entry| entry.term) != term {
                    *unapplied = unapplied.split_off(&(index + 1));
                }
                break;
            };
            // An entry that is known means that all entries before it are known, too.
            if unapplied.get(&index).is_some_and(|known| known.term == entry.term) {
                break;
            }
            unapplied.insert(index, entry.clone());
        }

        while unapplied.first_key_value().is_some_and(|(index, _)| *index <= node.applied()) {
            unapplied.pop_first();
        }
    }

    /// Applies the consecutive known entries to the model. A gap before later ones sets `lost_at`.
    fn advance_model(&mut self) {
        while let Some(entry) = self.log.get(&(self.model.applied + 1)) {
            self.model.apply_entry(self.model.applied + 1, entry);
        }

        let newest = self.log.keys().next_back().copied().unwrap_or(0);
        if newest > self.model.applied && self.lost_at.is_none() {
            self.lost_at = Some(self.model.applied + 1);
        }
    }

    /// Compares a member's revision with the first one reported for its applied index, and its
    /// revision and cluster version with the model's.
    fn compare_revision(&mut self, node: &Node) -> CheckResult {
        let index = node.applied();
        let revision = node.store().current();
        let id = node.id();

        let (first, first_id) = *self.revisions.entry(index).or_insert((revision, id));
        if first != revision {
            let detail = format!("index {index}: {first} on {first_id:x}, {revision} on {id:x}");
            return Err(Failure::new("The same log gives the same revision.", detail));
        }

        if self.lost_at.is_none()
            && let Some((wanted, _)) = self.model.at_index.get(&index)
            && *wanted != revision
        {
            let entry =
                self.log.get(&index).and_then(|entry| Command::decode(entry.data.clone()).ok());
            let detail = format!(
                "index {index}: {revision} on {id:x}, {wanted} in the model; there: {entry:?}"
            );
            return Err(Failure::new("A member's revision matches the committed log.", detail));
        }

        let version = self.model.version_at.range(..=index).next_back();
        if self.lost_at.is_none()
            && self.model.applied >= index
            && version.map(|(_, version)| version.as_str()) != node.cluster_version()
        {
            let actual = node.cluster_version();
            let detail = format!("index {index}: {actual:?} on {id:x}, {version:?} in the model");
            return Err(Failure::new("The same log gives the same cluster version.", detail));
        }
        Ok(())
    }
}
