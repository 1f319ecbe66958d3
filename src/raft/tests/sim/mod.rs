//! A single-threaded raft group with a test-controlled network and disks, which checks raft's
//! invariants at every step.

// Each test binary uses only part of this module.
#![allow(dead_code, unreachable_pub)]

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_raft::{
    ConfChangeKind, ConfChangeV2, ConfState, Config, Entry, EntryKind, HardState, Index,
    MemStorage, Message, MessageKind, NodeId, RawNode, Ready, Role, Snapshot, Term, codec,
};

pub struct Host {
    pub raw: RawNode,
    pub append_work: Vec<Message>,
    pub apply_work: Vec<Message>,
    /// Digest of everything applied so far.
    pub digest: u64,
    pub applied: Index,
    /// The snapshot that was received last.
    installed: Index,
    pub conf_state: ConfState,
    /// Payloads applied since the last start.
    pub payloads: Vec<Bytes>,
    /// Completed reads: context and index.
    pub reads: Vec<(Bytes, Index)>,
    restarts: u64,
}

pub struct Sim {
    pub hosts: Vec<Host>,
    /// Messages in flight between hosts.
    pub network: Vec<Message>,
    settings: Config,
    /// Entry that was applied at each index on any host, with the digest after it. Checks state
    /// machine safety.
    applied: BTreeMap<Index, AppliedEntry>,
    /// Leader of each term. Checks election safety.
    leaders: BTreeMap<Term, NodeId>,
    /// The highest index committed anywhere when each read was requested.
    read_floors: BTreeMap<Bytes, Index>,
}

/// An applied entry, with the digest of the state machine after it.
#[derive(Clone, Debug, PartialEq)]
struct AppliedEntry {
    term: Term,
    data: Bytes,
    digest: u64,
}

pub fn id(n: u64) -> NodeId {
    NodeId(n)
}

/// Settings with an election timeout of ten ticks and everything optional turned off.
pub fn base_config() -> Config {
    Config { check_quorum: false, pre_vote: false, ..Config::new(NodeId(1), 7) }
}

fn first_snapshot(voters: &[u64]) -> Snapshot {
    let voters = voters.iter().map(|&n| NodeId(n)).collect();
    let conf_state = ConfState { voters, ..ConfState::default() };
    Snapshot {
        index: Index(1),
        term: Term(1),
        data: Bytes::from(0u64.to_le_bytes().to_vec()),
        conf_state,
    }
}

impl Sim {
    /// Hosts 1..=`count`; those in `voters` know each other, the others wait to be added.
    pub fn new(count: u64, voters: &[u64], settings: Config) -> Sim {
        let mut sim = Sim {
            hosts: Vec::new(),
            network: Vec::new(),
            settings,
            applied: BTreeMap::new(),
            leaders: BTreeMap::new(),
            read_floors: BTreeMap::new(),
        };

        for n in 1..=count {
            let storage = if voters.contains(&n) {
                // All voters start as if they had been there since term 1.
                let hard = HardState { term: Term(1), commit: Index(1), ..HardState::default() };
                MemStorage::recovered(first_snapshot(voters), hard, Vec::new())
            } else {
                MemStorage::new()
            };
            let host = sim.start(n, storage, 0);
            sim.hosts.push(host);
        }
        sim
    }

    /// Hosts 1..=`count`, all of them voters.
    pub fn with_voters(count: u64, settings: Config) -> Sim {
        let all: Vec<u64> = (1..=count).collect();
        Sim::new(count, &all, settings)
    }

    /// Starts a host on the given storage.
    fn start(&self, n: u64, storage: MemStorage, restarts: u64) -> Host {
        let snapshot = storage.own_snapshot().clone();
        let seed = self.settings.seed + n * 1000 + restarts;
        let config = Config { id: NodeId(n), seed, ..self.settings.clone() };
        let raw = RawNode::new(config, storage).expect("a valid disk");

        let mut host = Host {
            raw,
            append_work: Vec::new(),
            apply_work: Vec::new(),
            digest: 0,
            applied: Index::ZERO,
            installed: Index::ZERO,
            conf_state: ConfState::default(),
            payloads: Vec::new(),
            reads: Vec::new(),
            restarts,
        };
        host.install(&snapshot);
        host
    }

    pub fn host(&mut self, n: u64) -> &mut Host {
        &mut self.hosts[n as usize - 1]
    }

    pub fn raw(&mut self, n: u64) -> &mut RawNode {
        &mut self.host(n).raw
    }

    /// Makes a host lose everything that is not on disk, and starts it again.
    pub fn crash(&mut self, n: u64) {
        let host = self.host(n);
        let restarts = host.restarts + 1;
        let storage = host.raw.storage();
        let entries = storage
            .entries(storage.first_index(), storage.last_index().next(), u64::MAX)
            .expect("all of the log");
        let snapshot = storage.own_snapshot().clone();
        let storage = MemStorage::recovered(snapshot, storage.hard_state(), entries);

        let restarted = self.start(n, storage, restarts);
        *self.host(n) = restarted;
        self.check_invariants();
    }

    /// Processes one `Ready`. In async mode, queues the storage work instead of doing it.
    pub fn process_ready(&mut self, n: u64) {
        if !self.raw(n).has_ready() {
            return;
        }

        let is_async = self.raw(n).config().async_storage_writes;
        let ready: Ready = self.raw(n).ready();

        for read in ready.read_states {
            let floor = self.read_floors.get(&read.context).copied().unwrap_or_default();
            assert!(read.index >= floor, "stale read at {n}: {} below {floor}", read.index);
            self.host(n).reads.push((read.context, read.index));
        }

        if !is_async {
            self.host(n).persist(ready.hard_state, ready.snapshot, ready.entries);
            self.apply(n, ready.committed_entries);
        }

        // As the crate's documentation requires, a candidate's term is durable before other members
        // learn of it.
        let (mut votes, messages): (Vec<_>, Vec<_>) = ready
            .messages
            .into_iter()
            .partition(|message| is_async && message.kind == MessageKind::Vote);
        for mut message in messages {
            match message.to {
                NodeId::LOCAL_APPEND_THREAD => {
                    message.responses.append(&mut votes);
                    self.host(n).append_work.push(message);
                }
                NodeId::LOCAL_APPLY_THREAD => self.host(n).apply_work.push(message),
                _ => self.network.push(message),
            }
        }
        assert!(votes.is_empty(), "a candidate's new term must be persisted");

        if !is_async {
            self.raw(n).advance();
        }
        self.check_invariants();
    }

    /// Runs one task of the append thread.
    pub fn step_append_thread(&mut self, n: u64) {
        let host = self.host(n);
        if host.append_work.is_empty() {
            return;
        }

        let message = host.append_work.remove(0);
        let hard = HardState { term: message.term, vote: message.vote, commit: message.commit };
        let hard = (!hard.is_empty()).then_some(hard);
        host.persist(hard, message.snapshot.map(|snapshot| *snapshot), message.entries);
        self.respond(n, message.responses);
    }

    /// Runs one task of the apply thread.
    pub fn step_apply_thread(&mut self, n: u64) {
        if self.host(n).apply_work.is_empty() {
            return;
        }
        let message = self.host(n).apply_work.remove(0);
        self.apply(n, message.entries);
        self.respond(n, message.responses);
    }

    fn respond(&mut self, n: u64, responses: Vec<Message>) {
        for response in responses {
            if response.to == NodeId(n) {
                let _ = self.raw(n).step(response);
            } else {
                self.network.push(response);
            }
        }
        self.check_invariants();
    }

    fn apply(&mut self, n: u64, entries: Vec<Entry>) {
        for entry in entries {
            let host = self.host(n);

            // The entry was queued for the apply thread when the append thread installed a snapshot
            // that contains it.
            if entry.index <= host.installed {
                continue;
            }

            assert_eq!(entry.index, host.applied.next(), "host {n} applies out of order");
            host.apply(&entry);
            host.offer_snapshot();

            let applied = AppliedEntry { term: entry.term, data: entry.data, digest: host.digest };
            let first = self.applied.entry(entry.index).or_insert_with(|| applied.clone());
            assert_eq!(*first, applied, "host {n} applies something else at {}", entry.index);
        }
    }

    /// Delivers the message at `position`. It is lost if there is no such host.
    pub fn deliver(&mut self, position: usize) {
        let message = self.network.remove(position);
        let to = message.to.0;
        if to <= self.hosts.len() as u64 {
            // Encode and decode the message, as on a wire.
            let bytes = codec::encode_message(&message);
            let message = codec::decode_message(bytes).expect("our own encoding");
            let _ = self.raw(to).step(message);
        }
        self.check_invariants();
    }

    /// Delivers all messages between `members` until the group is quiescent, and drops the rest.
    pub fn settle(&mut self, members: &[u64]) {
        for _ in 0..10_000 {
            for &n in members {
                while self.raw(n).has_ready()
                    || !self.host(n).append_work.is_empty()
                    || !self.host(n).apply_work.is_empty()
                {
                    self.process_ready(n);
                    self.step_append_thread(n);
                    self.step_apply_thread(n);
                }
            }

            let inside = |message: &Message| {
                members.contains(&message.from.0) && members.contains(&message.to.0)
            };
            self.network.retain(inside);
            if self.network.is_empty() {
                return;
            }
            self.deliver(0);
        }
        panic!("the group does not settle");
    }

    pub fn all_ids(&self) -> Vec<u64> {
        (1..=self.hosts.len() as u64).collect()
    }

    /// Has `n` campaign among `members` until the group is quiescent. Returns whether it is the
    /// leader.
    pub fn elect(&mut self, n: u64, members: &[u64]) -> bool {
        self.raw(n).campaign();
        self.settle(members);
        self.raw(n).is_leader()
    }

    pub fn propose(&mut self, n: u64, text: &str) -> bool {
        self.raw(n).propose(Bytes::copy_from_slice(text.as_bytes())).is_ok()
    }

    pub fn read(&mut self, n: u64, context: &str) {
        let context = Bytes::copy_from_slice(context.as_bytes());
        let floor = self.hosts.iter().map(|host| host.raw.committed()).max().unwrap_or_default();
        self.read_floors.entry(context.clone()).or_insert(floor);
        self.raw(n).read_index(context);
    }

    pub fn tick(&mut self, n: u64, count: u32) {
        for _ in 0..count {
            self.raw(n).tick();
        }
    }

    /// Terms of the entries that host `n` has, stable or not.
    pub fn terms(&mut self, n: u64) -> Vec<u64> {
        let raw = self.raw(n);
        let first = raw.storage().first_index();
        (first.0..=raw.last_index().0).map(|i| raw.term_at(Index(i)).unwrap().0).collect()
    }

    pub fn payloads(&mut self, n: u64) -> Vec<String> {
        let nonempty = self.host(n).payloads.iter().filter(|payload| !payload.is_empty());
        nonempty.map(|payload| String::from_utf8_lossy(payload).into_owned()).collect()
    }

    /// Checks raft's invariants on all hosts.
    pub fn check_invariants(&mut self) {
        let newest_term = self.hosts.iter().map(|host| host.raw.term()).max().unwrap_or_default();
        for host in &self.hosts {
            let raw = &host.raw;
            assert!(raw.applied() <= raw.committed() && raw.committed() <= raw.last_index());
            if matches!(raw.role(), Role::PreCandidate | Role::Candidate) {
                let is_voter = raw.membership().voters.contains(raw.id());
                assert!(is_voter, "{} campaigns, but is no voter", raw.id());
            }
            if raw.role() != Role::Leader {
                continue;
            }

            // Election safety: at most one leader per term.
            let leader = *self.leaders.entry(raw.term()).or_insert(raw.id());
            assert_eq!(leader, raw.id(), "two leaders in term {}", raw.term());
            if raw.term() < newest_term {
                continue;
            }

            // Leader completeness: what was applied anywhere is in the log of the newest leader.
            for (index, AppliedEntry { term, .. }) in self.applied.iter().rev().take(20) {
                if *index >= raw.storage().first_index() {
                    assert_eq!(
                        raw.term_at(*index),
                        Some(*term),
                        "leader {} lacks {index}",
                        raw.id()
                    );
                }
            }
        }
    }

    /// Checks that a new entry gets committed once all hosts are up and nothing is lost any more.
    pub fn assert_makes_progress(&mut self) {
        let all = self.all_ids();
        for round in 0..400 {
            for &n in &all {
                // A removed leader that is not stopped keeps leading forever (thesis section
                // 4.2.2). Servers stop it.
                let raw = self.raw(n);
                if raw.is_leader() && !raw.membership().voters.contains(NodeId(n)) {
                    self.crash(n);
                }
                self.tick(n, 1);
            }

            // Snapshots that were lost are reported, as the transport's contract says.
            if self.network.is_empty() {
                for &sender in &all {
                    for &receiver in &all {
                        self.raw(sender).report_snapshot(NodeId(receiver), false);
                    }
                }
            }
            self.settle(&all);

            // Take the newest leader. One that was removed without learning of it may keep leading
            // in an older term if nothing checks its quorum.
            let leaders = self.hosts.iter().filter(|host| host.raw.is_leader());
            let newest = leaders.max_by_key(|host| host.raw.term());
            let Some(leader) = newest.map(|host| host.raw.id().0) else { continue };

            // A joint configuration without automatic leave is left only if the application
            // proposes it.
            if !self.raw(leader).conf_state().voters_outgoing.is_empty() {
                let _ = self.raw(leader).propose_conf_change(ConfChangeV2::default());
                self.settle(&all);
                continue;
            }

            let text = format!("progress {round}");
            if self.propose(leader, &text) {
                self.settle(&all);
                if self.payloads(leader).contains(&text) {
                    return;
                }
            }
        }

        let hosts = self.hosts.iter().map(|host| {
            let raw = &host.raw;
            let voters = host.raw.conf_state();
            format!("\n{} {:?} {:?} {:?}", raw.id(), raw.status(), raw.last_index(), voters)
        });
        panic!("no progress although nothing fails any more:{}", hosts.collect::<String>());
    }

    /// Log matching: where two logs have the same term, they are the same from there down.
    pub fn check_log_matching(&self) {
        let log = |host: &Host| -> BTreeMap<Index, Entry> {
            let storage = host.raw.storage();
            let entries = storage
                .entries(storage.first_index(), storage.last_index().next(), u64::MAX)
                .unwrap_or_default();
            entries.into_iter().map(|entry| (entry.index, entry)).collect()
        };
        let logs: Vec<_> = self.hosts.iter().map(log).collect();

        for left in &logs {
            for right in &logs {
                let mut must_match = false;
                for (index, entry) in left.iter().rev() {
                    let Some(other) = right.get(index) else { continue };
                    must_match |= entry.term == other.term;
                    assert!(!must_match || entry == other, "logs differ at {index}");
                }
            }
        }
    }
}

impl Host {
    fn persist(
        &mut self,
        hard_state: Option<HardState>,
        snapshot: Option<Snapshot>,
        entries: Vec<Entry>,
    ) {
        let storage = self.raw.storage_mut();
        if let Some(hard_state) = hard_state {
            storage.set_hard_state(hard_state);
        }
        if let Some(snapshot) = snapshot {
            // A snapshot may be overtaken by a newer one while it is on its way to the disk.
            if storage.apply_snapshot(snapshot.clone()).is_ok() {
                self.install(&snapshot);
            }
        }
        self.raw.storage_mut().append(entries);
    }

    fn install(&mut self, snapshot: &Snapshot) {
        if snapshot.is_empty() {
            return;
        }

        self.applied = snapshot.index;
        self.installed = snapshot.index;
        self.conf_state = snapshot.conf_state.clone();
        let digest = snapshot.data.as_ref().try_into().expect("a digest");
        self.digest = u64::from_le_bytes(digest);
    }

    fn apply(&mut self, entry: &Entry) {
        self.applied = entry.index;
        for byte in entry.data.iter().chain(&entry.term.0.to_le_bytes()) {
            self.digest = (self.digest ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        }

        let change = match entry.kind {
            EntryKind::Normal => {
                self.payloads.push(entry.data.clone());
                return;
            }
            EntryKind::ConfChange => {
                codec::decode_conf_change(entry.data.clone()).expect("our own encoding").to_v2()
            }
            EntryKind::ConfChangeV2 => {
                codec::decode_conf_change_v2(entry.data.clone()).expect("our own encoding")
            }
        };

        // The application never removes the last voter.
        let removes_last_voter = change.changes.iter().any(|single| {
            single.kind != ConfChangeKind::AddNode
                && self.conf_state.voters.len() <= 1
                && self.conf_state.voters.contains(&single.node_id)
        });
        if !removes_last_voter {
            self.conf_state =
                self.raw.apply_conf_change(&change).expect("a change that raft has proposed");
        }
    }

    /// Offers a snapshot of the current state. A member that is added now needs it, because an
    /// older snapshot would not include that member.
    fn offer_snapshot(&mut self) {
        let Some(term) = self.raw.term_at(self.applied) else {
            return;
        };

        let data = Bytes::from(self.digest.to_le_bytes().to_vec());
        let conf_state = self.conf_state.clone();
        let snapshot = Snapshot { data, index: self.applied, term, conf_state };
        self.raw.storage_mut().offer_snapshot(snapshot);
    }

    /// Snapshots the state machine and compacts the log up to it.
    pub fn compact(&mut self) {
        let index = self.applied;
        let digest = self.digest;
        let data = Bytes::from(digest.to_le_bytes().to_vec());
        let conf_state = self.conf_state.clone();

        // This fails if the entry is applied but not stored yet, or compacted already.
        if self.raw.storage_mut().create_snapshot(index, conf_state, data).is_ok() {
            let _ = self.raw.storage_mut().compact(index);
        }
    }
}
