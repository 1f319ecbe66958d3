//! A member's turn, as the real event loop has it: all inputs that have arrived, and then a poll.

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::record::{EventKind, NodeStatus, describe_message, details_of};
use norn_raft::{Message, MessageKind, NodeId};
use norn_replica::Error;
use norn_replica::member::{Batch, Output, PeerMessage};
use norn_storage::DiskQueue;

use super::group_time::BatchTimes;
use super::machines::{Input, Process, Token, node_at};
use super::{Event, Phase, World};
use crate::workload::Testable;

const ONE_LEADER: &str = "A term has at most one leader.";

/// The longest time for which inputs wait for a turn.
const TURN_DELAY_US: u64 = 500;
/// How far the group's time may be off, because each clock is read in whole milliseconds.
const ROUNDING_US: u64 = 30_000;

impl<S: Testable> World<'_, S> {
    pub(super) fn deliver(&mut self, node: usize, input: Input) {
        let own_id = self.machines[node].member().map(|member| member.identity().member.id);

        // The transport checks the ID too, because a new member may have taken the address.
        match input {
            Input::Message { id, to, .. } if Some(to) != own_id => {
                return self.record(EventKind::Drop { id, is_cut: false });
            }
            Input::Message { id, .. } => self.record(EventKind::Arrive { id, to: node }),
            Input::Request(..) | Input::Handover => {}
        }

        if let Some(process) = &mut self.machines[node].process {
            process.inbox.push(input);

            let delay_us = self.rng.below(TURN_DELAY_US);
            self.wake(node, self.now_us + delay_us);
        }
    }

    /// Makes sure that a running member has a turn by `at_us`, or at the end of its pause.
    pub(super) fn wake(&mut self, node: usize, at_us: u64) {
        let Some(process) = &mut self.machines[node].process else { return };
        let at_us = at_us.max(process.paused_until_us).max(self.now_us);

        if process.next_turn_us.is_none_or(|next_us| at_us < next_us) {
            process.next_turn_us = Some(at_us);
            self.schedule(at_us - self.now_us, Event::Turn { node });
        }
    }

    pub(super) fn take_turn(&mut self, node: usize) -> CheckResult {
        let Some(process) = &mut self.machines[node].process else { return Ok(()) };
        if process.next_turn_us.take_if(|at_us| *at_us == self.now_us).is_none() {
            return Ok(());
        }

        self.trace.begin_turn(node, process.inbox.iter().map(describe_input));

        match self.poll(node) {
            Ok(outputs) => self.finish_turn(node, outputs)?,
            Err(error) => self.on_error(node, &error)?,
        }

        self.trace.end_turn();
        Ok(())
    }

    fn poll(&mut self, node: usize) -> Result<Vec<Output<Token>>, Error> {
        let now = self.local_time(node);
        let machine = &mut self.machines[node];
        let Process { member, inbox, finished_job, .. } =
            machine.process.as_mut().expect("only a running member has a turn");

        if let Some(finished) = finished_job.take() {
            member.finish_job(finished)?;
        }

        for input in inbox.drain(..) {
            match input {
                Input::Message { from, message, .. } => member.receive(&from, *message)?,
                Input::Request(token, request) => member.request(token, request),
                Input::Handover => drop(member.hand_over()),
            }
        }

        member.poll(&mut machine.disk, now)
    }

    fn finish_turn(&mut self, node: usize, outputs: Vec<Output<Token>>) -> CheckResult {
        for output in outputs {
            self.handle_output(node, output)?;
        }
        self.check_member(node)?;

        let process = self.machines[node].process.as_mut().expect("the member has not failed");
        let deadline = process.member.deadline();

        if let Some(job) = process.member.take_job() {
            process.job = Some(job);

            let delay_us = self.rng.heavy_tailed(self.plan.job_us);
            self.schedule(delay_us, Event::JobDone { node, life: self.machines[node].life });
        }

        self.schedule_writes(node);
        self.wake(node, self.time_of(node, deadline));
        Ok(())
    }

    fn handle_output(&mut self, node: usize, output: Output<Token>) -> CheckResult {
        match output {
            Output::Send(to, message) => self.send(node, to, message),
            Output::Respond(token, response) => self.send_response(token, response),
            Output::Applied { position, batch, results } => {
                if let Some(batch) = self.model.on_applied(position, batch, &results)? {
                    self.check_time(&batch)?;
                }
            }
            Output::MembersChanged => self.on_members_changed(node)?,
            Output::SnapshotInstalled(index) => {
                self.record(EventKind::Snapshot { node, index: index.0 });
            }
            Output::TransferFailed(_, error) => {
                self.record_with_detail(EventKind::Log { node }, || error.to_string());
            }
            Output::LeaderChanged => {}
        }
        Ok(())
    }

    fn check_time(&mut self, batch: &Batch) -> CheckResult {
        let seconds = |us: u64| self.scaled(us) as f64 / 1e6;
        let sent_us = batch.writes.iter().map(|write| self.clients.first_sent_us(write.id)).max();

        let real = BatchTimes {
            first_sent: seconds(sent_us.expect("a batch has writes")),
            first_applied: seconds(self.now_us),
            tolerance: seconds(ROUNDING_US),
        };
        self.group_time.on_batch(batch.time, real)
    }

    fn check_member(&mut self, node: usize) -> CheckResult {
        let at_us = self.scaled(self.now_us);
        let machine = &mut self.machines[node];
        let process = machine.process.as_mut().expect("the member has not failed");

        let raft = process.member.raft();
        machine.highest_index = machine.highest_index.max(raft.last_index());

        if let Some((state, position)) = process.member.service()
            && process.checked_position.replace(position) != Some(position)
        {
            self.model.check_state(state, position)?;
        }

        let revision = process.checked_position.unwrap_or_default().cast_signed();
        self.trace.record_status(at_us, node, NodeStatus { revision, ..NodeStatus::of_raft(raft) });

        if raft.is_leader() && *self.leaders.entry(raft.term()).or_insert(raft.id()) != raft.id() {
            return Err(Failure::new(ONE_LEADER, format!("term {} has two", raft.term())));
        }
        Ok(())
    }

    fn send(&mut self, from: usize, to: NodeId, message: PeerMessage) {
        let member = self.machines[from].member().expect("the member has not failed");
        let Some(node) = member.address_of(to).map(node_at) else { return };
        let sender = member.identity().member.clone();

        if let PeerMessage::Raft(raft) = &message {
            self.note_vote(from, raft);
        }

        // The network and the diagram know only Raft's messages.
        let proposal = Message::new(MessageKind::Prop, to);
        let shown = if let PeerMessage::Raft(raft) = &message { raft } else { &proposal };

        self.message_count += 1;
        let id = self.message_count;
        let mut delays = self.network.delays(shown);

        let event = EventKind::sent(id, from, node, shown, delays.len() as u8);
        self.record_with_detail(event, || match &message {
            PeerMessage::Raft(raft) => details_of(raft),
            other => describe_peer_message(other),
        });

        if self.network.is_cut(from, node) {
            return self.record(EventKind::Drop { id, is_cut: true });
        }

        if let (MessageKind::App | MessageKind::Snap, Some(first)) =
            (shown.kind, delays.first_mut())
            && *first < self.plan.links.election_us / 10
        {
            self.network.keep_in_order(from, node, self.now_us, first);
        }

        for delay_us in delays {
            let message = Box::new(message.clone());
            let input = Input::Message { id, from: sender.clone(), to, message };
            self.schedule(delay_us, Event::Arrive { node, input });
        }
    }

    fn note_vote(&mut self, node: usize, message: &Message) {
        if message.kind != MessageKind::VoteResp || message.reject {
            return;
        }
        self.machines[node].vote = (message.term, message.to);

        if self.phase == Phase::Faults && self.rng.chance_permille(self.plan.power_cut_permille) {
            self.schedule(0, Event::PowerLoss { node });
        }
    }

    fn schedule_writes(&mut self, node: usize) {
        for queue in [DiskQueue::Log, DiskQueue::Bulk] {
            let machine = &mut self.machines[node];
            let Some(process) = &mut machine.process else { return };
            if machine.disk.waiting(queue) == 0 || process.busy_queues.contains(&queue) {
                continue;
            }
            process.busy_queues.push(queue);

            let stall_us = machine.disk_stalled_until_us.saturating_sub(self.now_us);
            let delay_us = stall_us + self.rng.heavy_tailed(self.plan.disk_us);
            let life = machine.life;
            self.schedule(delay_us, Event::DiskDone { node, life, queue });
        }
    }

    pub(super) fn complete_write(&mut self, node: usize, life: u64, queue: DiskQueue) {
        let machine = &mut self.machines[node];
        let Some(process) = machine.process.as_mut().filter(|_| machine.life == life) else {
            return;
        };

        process.busy_queues.retain(|busy| *busy != queue);
        machine.disk.complete_next(queue);

        if machine.disk.is_frozen() {
            let down_us = self.rng.heavy_tailed(300_000);
            return self.crash(node, true, down_us);
        }

        self.schedule_writes(node);
        self.wake(node, self.now_us);
    }

    pub(super) fn complete_job(&mut self, node: usize, life: u64) {
        let machine = &mut self.machines[node];
        let Some(process) = machine.process.as_mut().filter(|_| machine.life == life) else {
            return;
        };

        let job = process.job.take().expect("a job is completed once");
        process.finished_job = Some(job.run(&machine.disk));
        self.wake(node, self.now_us);
    }
}

fn describe_input(input: &Input) -> String {
    match input {
        Input::Message { message, .. } => describe_peer_message(message),
        Input::Request(token, _) => format!("request {}", token.call),
        Input::Handover => "a request to hand the leadership over".to_owned(),
    }
}

fn describe_peer_message(message: &PeerMessage) -> String {
    match message {
        PeerMessage::Raft(raft) => describe_message(raft),
        PeerMessage::Forward(writes) => format!("{} forwarded writes", writes.len()),
        other => format!("{other:?}"),
    }
}
