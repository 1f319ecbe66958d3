//! The environment of the simulated machines: it draws their delays, and observes their members.
//! Each subsystem has its own RNG, so that an extra draw in one does not change the others.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::{Config, Node, NodeInput, NodeOutput};
use norn_raft::{Message, MessageKind};
use norn_server::platform::runtime::simulated::{Environment, Host};
use norn_storage::Completion;

use super::recordings;
use super::state::{Event, State};
use crate::checkers::invariants::state::check_data;
use crate::driver::MemberStatus;
use crate::driver::operator::MemberReport;
use crate::event_log::of_node::{describe_outputs, fold_response, status_of};
use crate::machine::CrashPoint;
use crate::run_plan::options::{checkpoint_interval_ms, watch_limits};

pub(super) struct SeededEnvironment {
    state: Rc<State>,
    link: Rng,
    disk: Rng,
    seeds: Rng,
    slow: Rng,
    /// The number of messages sent, and the IDs of those in flight. Streams carry no IDs, so
    /// messages are matched by content.
    sent: u64,
    in_flight: BTreeMap<MessageKey, VecDeque<u64>>,
}

/// Maximum number of identical messages in flight.
const IDENTICAL_IN_FLIGHT_MAX: usize = 4;

/// The fields by which a message that arrives is matched with one that was sent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MessageKey {
    from: Host,
    to: Host,
    kind: u8,
    term: u64,
    index: u64,
    entry_count: usize,
    context: Bytes,
}

impl MessageKey {
    fn new(from: Host, to: Host, message: &Message) -> MessageKey {
        MessageKey {
            from,
            to,
            kind: message.kind as u8,
            term: message.term.0,
            index: message_index(message),
            entry_count: message.entries.len(),
            context: message.context.clone(),
        }
    }
}

fn message_index(message: &Message) -> u64 {
    message.snapshot.as_ref().map_or(message.index.0, |snapshot| snapshot.index.0)
}

/// Records per step of background work on a recorded member. The low value makes responses
/// multi-step, and their ends must be recorded.
const RECORDED_STEP_RECORDS: usize = 8;
/// Downtime of a member whose disk has stopped.
const STOPPED_DOWN_US: u64 = 100_000;

impl SeededEnvironment {
    pub(super) fn new(state: Rc<State>, rng: &mut Rng) -> SeededEnvironment {
        let link = rng.fork(10);
        let disk = rng.fork(11);
        let seeds = rng.fork(12);
        let slow = Rng::new(state.options.seed ^ 0x536c_6f77);
        SeededEnvironment { state, link, disk, seeds, slow, sent: 0, in_flight: BTreeMap::new() }
    }

    /// Records the arrival of a message under the ID with which it was sent.
    fn record_arrival(&mut self, to: Host, message: &Message) {
        let Some(from) = self.state.raft.borrow().host_of(message.from.0) else { return };
        let key = MessageKey::new(from, to, message);
        let Some(mut ids) = self.in_flight.remove(&key) else { return };

        // Messages lost with a connection leave their IDs behind: only the last few can match.
        while ids.len() > IDENTICAL_IN_FLIGHT_MAX {
            ids.pop_front();
        }

        if let Some(id) = ids.pop_front() {
            self.state.record(EventKind::Arrive { id, to });
        }
        if !ids.is_empty() {
            self.in_flight.insert(key, ids);
        }
    }

    /// The extra latency of a slow link.
    fn extra_delay_us(&mut self, from: Host, to: Host) -> u64 {
        let slow = self.state.slow_links.borrow().get(&(from, to)).copied();
        match slow {
            Some((by_us, until_us))
                if State::now_us() < until_us && !self.state.is_healed.get() =>
            {
                self.slow.between(by_us / 2, by_us)
            }
            _ => 0,
        }
    }
}

impl Environment for SeededEnvironment {
    fn link_delay(&mut self, from: Host, to: Host) -> Duration {
        let options = &self.state.options;
        let is_tail =
            !self.state.is_healed.get() && self.link.chance_permille(options.tail_permille);
        let tail_us = if is_tail { self.link.heavy_tailed(200_000) } else { 0 };
        let latency_us = self.link.between(options.latency_us / 2, options.latency_us * 2);

        Duration::from_micros(10 + latency_us + tail_us + self.extra_delay_us(from, to))
    }

    fn link_rate(&mut self, from: Host, to: Host) -> Option<u64> {
        if to == self.state.scenario_host.get() {
            return self.state.scenario_link.get().1;
        }
        let (rate, until_us) = self.state.narrow_links.borrow().get(&(from, to)).copied()?;
        (State::now_us() < until_us && !self.state.is_healed.get()).then_some(rate)
    }

    fn link_buffer(&mut self, _: Host, to: Host) -> Option<usize> {
        let (buffer_bytes, _) = self.state.scenario_link.get();
        buffer_bytes.filter(|_| to == self.state.scenario_host.get())
    }

    fn resend_delay(&mut self) -> Duration {
        Duration::from_micros(self.link.heavy_tailed(100_000))
    }

    fn disk_delay(&mut self, host: Host) -> Duration {
        let options = &self.state.options;
        let mut delay = self.disk.between(options.disk_us / 4, options.disk_us * 2);
        if self.disk.chance_permille(options.slow_disk_permille) && !self.state.is_healed.get() {
            delay += self.disk.heavy_tailed(300_000);
        }

        let mut members = self.state.members.borrow_mut();
        delay += members[host].hung_until_us.saturating_sub(State::now_us());

        // Each batch brings an armed crash closer.
        if let Some(point) = &mut members[host].crash_in {
            point.batches = point.batches.saturating_sub(1);
            if point.batches == 0
                && let Some(point) = members[host].crash_in.take()
            {
                self.state.push_event(Event::CrashPoint { host, point });
            }
        }
        Duration::from_micros(delay)
    }

    fn on_disk_failure(&mut self, host: Host) {
        // After a power loss it restarts with what is on disk, not in the page cache.
        let point = CrashPoint { batches: 0, power: true, sends: false, down_us: STOPPED_DOWN_US };
        self.state.push_event(Event::CrashPoint { host, point });
    }

    fn seed(&mut self, _: Host) -> u64 {
        self.seeds.next()
    }

    fn adjust_config(&mut self, config: Config) -> Config {
        let options = &self.state.options;
        let mut compact_records = options.compact_records;
        if options.setting.has_recorder {
            compact_records = compact_records.min(RECORDED_STEP_RECORDS);
        }

        Config {
            wal_segment_bytes: options.wal_segment_bytes,
            wal_spare_pieces: options.wal_spare_pieces,
            revlog_segment_bytes: options.revlog_segment_bytes,
            image_debt_bytes: options.image_debt_bytes,
            image_step_bytes: options.image_step_bytes,
            compact_records,
            compact_pause_ms: options.compact_pause_ms,
            work_pause_ms: options.work_pause_ms,
            cache_bytes: options.cache_bytes,
            limits: options.limits,
            memory_entries: options.memory_entries,
            message_bytes_max: options.message_bytes,
            watch_limits: watch_limits(options.watch_responses, options.watch_revisions),
            checkpoint_interval_ms: checkpoint_interval_ms(config.snapshot_count),
            ..config
        }
    }

    fn on_turn(&mut self, host: Host, node: &Node) {
        observe_turn(&self.state, host, node);
        self.state.end_turn();
    }

    fn on_log_line(&mut self, host: Host, line: &str) {
        // The directory has another name in every run.
        let line = &line.replace(&*self.state.folder().to_string_lossy(), "");
        if let Err(failure) = recordings::check_line(&self.state, host, line) {
            self.state.fail(failure);
        }

        // These reactions to corruption would hide a bug that merely looks like it.
        const NEED_CORRUPTION: [(&str, &str); 2] = [
            ("raising the alarm CORRUPT", "Only corrupt data raises the CORRUPT alarm."),
            ("a snapshot for a repair", "Only a corrupt disk needs a repair from a peer."),
        ];

        let mut members = self.state.members.borrow_mut();
        let has_false_report = members.iter().any(|member| member.had_false_hash);
        let is_own_false = members.get(host).is_some_and(|member| member.had_false_hash);
        if is_own_false && line.contains("rebuilt the revision log from a peer's snapshot") {
            members[host].has_false_hash = false;
        }
        drop(members);

        // Bit rot is caught by checksums, so it never leads to a wrong hash.
        if !is_own_false && line.contains("a majority contradicts") {
            let invariant = "A member with correct data is never contradicted.";
            self.state.fail(Failure::new(invariant, format!("n{}: {line}", host + 1)));
        }

        let is_intact = self.state.counts.borrow().flipped_bits == 0 && !has_false_report;
        for (message, invariant) in NEED_CORRUPTION {
            if is_intact && line.contains(message) {
                self.state.fail(Failure::new(invariant, format!("n{}: {line}", host + 1)));
            }
        }

        self.state.record_with_detail(EventKind::Log { node: host }, || line.to_owned());
        self.state.push_log_line(host, line);
    }

    fn on_data_sent(&mut self, from: Host, to: Host, data: &[u8]) {
        let bytes = data.len() as u64;
        let mut counts = self.state.counts.borrow_mut();
        counts.pieces += 1;
        counts.bytes += bytes;
        drop(counts);

        // TLS keys are not derived from the seed, so only the lengths are reproducible.
        let is_secret = self.state.options.setting.has_tls;
        let sum = if is_secret { 0 } else { crc32c::crc32c(data).into() };
        self.state.record(EventKind::Data { from, to, bytes, sum });
    }

    fn on_data_corrupted(&mut self, from: Host, to: Host) {
        self.state.counts.borrow_mut().spoilt += 1;
        let text = || format!("corrupted its stream to n{}", to + 1);
        self.state.record_with_detail(EventKind::Log { node: from }, text);
    }

    fn on_corruption_accepted(&mut self, from: Host, to: Host) {
        let invariant = "A member closes a peer connection that carries invalid data.";
        let detail = format!("n{} keeps reading from n{}", to + 1, from + 1);
        self.state.fail(Failure::new(invariant, detail));
    }

    fn reported_hash(&mut self, host: Host, hash: u32) -> u32 {
        let members = self.state.members.borrow();
        if members.get(host).is_some_and(|member| member.has_false_hash) { !hash } else { hash }
    }

    fn on_messages(&mut self, host: Host, messages: &[Message]) {
        for message in messages {
            let Some(to) = self.state.raft.borrow().host_of(message.to.0) else { continue };
            if message.kind == MessageKind::Snap {
                self.state.push_event(Event::SendsDatabase { from: host, to });
            }

            self.sent += 1;
            let id = self.sent;
            self.in_flight.entry(MessageKey::new(host, to, message)).or_default().push_back(id);
            self.state.record(EventKind::sent(id, host, to, message, 1));
        }
    }

    fn on_output(&mut self, host: Host, output: &NodeOutput) {
        let mut trace = self.state.trace.borrow_mut();
        for (_, result) in &output.replies {
            fold_response(&mut trace, result);
        }
        trace.add_outputs(describe_outputs(&output.messages, &output.replies));

        if !self.state.is_over.get() {
            self.state.monitors.borrow_mut().of(host).on_output(output);
        }
    }

    fn on_disk_completion(&mut self, host: Host, completion: &Completion) {
        if !self.state.is_over.get() {
            self.state.monitors.borrow_mut().of(host).on_disk_completion(completion);
        }
    }

    fn on_inputs(&mut self, host: Host, inputs: &[NodeInput]) {
        self.state.begin_turn(host, inputs);

        if !self.state.is_over.get() {
            self.state.monitors.borrow_mut().of(host).on_inputs(inputs);
        }

        for input in inputs {
            let message = match input {
                NodeInput::Message(message) => message,
                NodeInput::SnapshotReceived { message, .. } => {
                    let index = message_index(message);
                    self.state.record(EventKind::Snapshot { node: host, index });
                    message
                }
                _ => continue,
            };
            self.record_arrival(host, message);
        }
    }
}

/// Records and checks the state of a member after a turn.
fn observe_turn(state: &State, host: Host, node: &Node) {
    check_restored_data(state, host, node);
    if state.is_over.get() {
        return;
    }

    if host >= state.options.nodes && node.needs_bootstrap_check() {
        let invariant = "A member that joins is never taken for an initial member.";
        let detail = format!("n{}: {:?}", host + 1, node.raft().status());
        state.fail(Failure::new(invariant, detail));
    }

    state.counts.borrow_mut().turns += 1;
    state.trace.borrow_mut().record_status(State::now_us(), host, status_of(node));
    record_member_status(state, host, node);
    trigger_faults(state, host, node);
    observe_membership(state, node);

    if let Err(failure) = check_node(state, host, node) {
        state.fail(failure);
    }
}

/// Checks the data of a member in its first turn after a restore.
fn check_restored_data(state: &State, host: Host, node: &Node) {
    let mut members = state.members.borrow_mut();
    let restored_index = members.get_mut(host).and_then(|member| member.restored_index.take());
    drop(members);

    let Some(index) = restored_index else { return };
    let result = check_data(host, node, &state.raft.borrow().model, index);
    if let Err(failure) = result {
        state.fail(failure);
    }
}

/// Copies what the drivers need to know about a member out of its node.
fn record_member_status(state: &State, host: Host, node: &Node) {
    let member = &mut state.members.borrow_mut()[host];
    if member.place.is_none_or(|(applied, ..)| applied != node.applied()) {
        member.report = MemberReport::of(node);
    }

    member.place = Some((node.applied(), node.raft().term().0, node.raft().leader().0));
    member.was_open = true;
    member.id = node.id();
    member.last_status = Some(MemberStatus::of(node));

    if state.is_scenario_running.get() {
        let mut usage = node.resource_usage().into_iter();
        let held = usage.find(|held| held.what == "responses of a watch stream");
        member.held_responses = held.expect("a member lists them").count;
    }
}

/// Queues the faults that follow a turn: the pause of a slow turn, and the steps of rules.
fn trigger_faults(state: &State, host: Host, node: &Node) {
    let member = &state.members.borrow()[host];
    if let Some((for_us, until_us)) = member.slow_turns
        && State::now_us() < until_us
    {
        state.in_turns.borrow_mut().push((host, for_us));
        state.turn_bell.notify_one();
    }

    if !state.is_healed.get() {
        let due_steps =
            state.rules.borrow_mut().observe(State::now_us(), host, member.incarnation, node);
        for due in due_steps {
            state.push_event(Event::RuleFired(due));
        }
    }
}

/// Checks the invariants on a member's state after its turn.
fn check_node(state: &State, host: Host, node: &Node) -> CheckResult {
    let mut raft = state.raft.borrow_mut();
    raft.set_host(node.id(), host);
    let result = raft.observe(node).and_then(|()| state.monitors.borrow_mut().check(host, node));

    state.times.borrow_mut().observe(State::now_us(), raft.model.applied);
    result
}

/// Updates the known membership after a member's turn.
fn observe_membership(state: &State, node: &Node) {
    let mut known = state.membership.borrow_mut();
    if node.applied() <= known.applied {
        return;
    }

    known.applied = node.applied();
    if node.members().iter().eq(&known.members) {
        return;
    }
    known.members = node.members().iter().cloned().collect();

    let mut machines = state.members.borrow_mut();
    for (host, machine) in machines.iter_mut().enumerate() {
        let member = known.member_on(host);
        machine.is_learner = member.is_some_and(|member| member.is_learner);
        match (machine.is_member, member.is_some()) {
            (false, true) if !machine.is_retired => {
                machine.is_member = true;
                state.counts.borrow_mut().joins += 1;
                // A task spawned from a member's own turn would die with that member.
                state.push_event(Event::Joined { host });
            }
            (true, false) => {
                machine.is_member = false;
                machine.is_leaving = true;
                machine.is_retired = true;
                state.counts.borrow_mut().leaves += 1;
            }
            _ => {}
        }
    }
}
