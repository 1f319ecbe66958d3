//! A member's turn, as the real event loop has it: all inputs that have arrived, and then a poll.

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault::FaultKind;
use norn_harness::record::{EventKind, NodeStatus, describe_message, details_of};
use norn_raft::{Message, MessageKind, NodeId};
use norn_replica::Error;
use norn_replica::member::{self, Batch, Output, PeerMessage, Request, Stop};

use super::group_time::BatchTimes;
use super::machines::{Input, Process, Token, node_at};
use super::{Event, Phase, World};
use crate::model::RESTORABLE;
use crate::subject::{DETERMINISTIC, NONDETERMINISM_HINT};

const ONE_LEADER: &str = "A term has at most one leader.";
const IGNORES_STRANGERS: &str = "Another group never stops a group that has data or peers.";

/// The longest time for which inputs wait for a turn.
const TURN_DELAY_US: u64 = 500;
/// How far the group's time may be off, because each clock is read in whole milliseconds.
const ROUNDING_US: u64 = 30_000;

impl World<'_> {
    pub(super) fn deliver(&mut self, node: usize, input: Input) {
        let own_id = self.machines[node].member().map(|member| member.identity().member.id);

        // The transport checks the ID too, because a new member may have taken the address.
        match input {
            Input::Message { id, to, .. } if Some(to) != own_id => {
                return self.record(EventKind::Drop { id, is_cut: false });
            }
            Input::Message { id, .. } => self.record(EventKind::Arrive { id, to: node }),
            Input::Request(..) | Input::Stop | Input::Stranger => {}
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
        let Process { member, inbox, finished_jobs, monitors, queries, .. } =
            machine.process.as_mut().expect("only a running member has a turn");

        let finished = finished_jobs.drain(..).map(|job| member::Input::Finished(Box::new(job)));
        let arrived = inbox.drain(..).map(|input| match input {
            Input::Message { from, message, .. } => member::Input::Message(from, *message),
            Input::Request(token, request) => member::Input::Request(token, request),
            Input::Stop => member::Input::Stop,
            Input::Stranger => member::Input::OtherGroup("stranger".to_owned()),
        });

        let inputs = finished.chain(arrived).inspect(|input| match input {
            member::Input::Message(_, PeerMessage::Raft(message)) => {
                monitors.traffic.received.push(message.clone());
            }
            member::Input::Request(token, Request::Query(_)) => _ = queries.insert(*token, None),
            _ => {}
        });
        member.turn(inputs, &mut machine.disk, now)
    }

    fn finish_turn(&mut self, node: usize, outputs: Vec<Output<Token>>) -> CheckResult {
        self.check_raft(node, &outputs)?;

        let mut stop = None;
        for output in outputs {
            match output {
                Output::Stop(cause) => stop = Some(cause),
                output => self.handle_output(node, output)?,
            }
        }
        self.check_member(node)?;

        if let Some(cause) = stop {
            return self.on_stop(node, &cause);
        }

        self.begin_jobs(node)?;
        self.schedule_writes(node);

        let deadline = self.machines[node].member().expect("it has not failed").deadline();
        self.wake(node, self.time_of(node, deadline));
        Ok(())
    }

    fn on_stop(&mut self, node: usize, cause: &Stop) -> CheckResult {
        let member = self.machines[node].member().expect("the member has not failed");
        let is_empty = self.model.written_at == 0 && member.status().members.len() == 1;

        match cause {
            Stop::Requested => self.check_successor(node)?,
            Stop::GroupExists(_) if is_empty => {}
            Stop::GroupExists(_) => {
                return Err(Failure::new(IGNORES_STRANGERS, format!("n{} stops", node + 1)));
            }
        }

        let down_us = self.rng.heavy_tailed(300_000);
        self.crash(node, false, down_us);
        Ok(())
    }

    fn handle_output(&mut self, node: usize, output: Output<Token>) -> CheckResult {
        match output {
            Output::Send(to, message) => self.send(node, to, message),
            Output::Respond(token, response) => self.send_response(node, token, response),
            Output::Applied { position, batch, results } => {
                let release_before = self.model.release();

                if self.model.on_applied(position, &batch, &results)? {
                    let batch = Batch::decode(&batch).expect("the member has decoded it");

                    self.trial.on_batch(&batch);
                    self.check_time(&batch)?;
                }
                if self.model.release() != release_before && position > 1 {
                    self.check_upgrade()?;
                }
            }
            Output::Upgraded(version) => {
                self.record_fault(
                    FaultKind::Upgrade,
                    Some(node),
                    &format!("applied: the group has version {version}"),
                );
            }
            Output::Disputed(difference) => {
                return self.on_difference(format!("members differ: {difference}"));
            }
            Output::SnapshotFailed(cause) => return Err(Failure::new(RESTORABLE, cause)),
            Output::ReplayFailed(cause) => {
                return self.on_difference(format!("in a replay for a snapshot, {cause}"));
            }
            Output::MembersChanged => {
                let process = self.machines[node].process.as_mut().expect("it has not failed");
                process.members_changed_at = Some(process.member.raft().applied());

                self.on_members_changed(node)?;
            }
            Output::SnapshotInstalled(index) => {
                self.record(EventKind::Snapshot { node, index: index.0 });
            }
            Output::TransferFailed(_, error) => self.log(node, || error.to_string()),
            Output::SnapshotSaved(index) => self.log(node, || format!("saved snapshot {index}")),
            Output::DiskStalled(true) => self.log(node, || "its disk has stalled".to_owned()),
            Output::DiskStalled(false) => self.log(node, || "its disk works again".to_owned()),
            Output::HeldUpByJob => self.log(node, || "hands over for a slow job".to_owned()),
            Output::LeaderChanged | Output::Stop(_) => {}
        }
        Ok(())
    }

    /// A member has only digests, so the model may be able to say more.
    pub(super) fn on_difference(&self, detail: String) -> CheckResult {
        self.model.check_replay()?;

        Err(Failure::new(DETERMINISTIC, format!("{detail}\n{NONDETERMINISM_HINT}")))
    }

    pub(super) fn log(&mut self, node: usize, text: impl FnOnce() -> String) {
        self.record_with_detail(EventKind::Log { node }, text);
    }

    fn check_time(&mut self, batch: &Batch<&[u8]>) -> CheckResult {
        let seconds = |us: u64| self.scaled(us) as f64 / 1e6;
        let sent_us = batch.writes.iter().map(|write| self.clients.first_sent_us(write.id)).max();

        let real = BatchTimes {
            first_sent: seconds(sent_us.unwrap_or(0)),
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

        if process.members_changed_at.take_if(|at| *at < raft.applied()).is_some() {
            self.on_members_changed(node)?;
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

        let wait_us = self.wait_for_link(from, node, &message);
        for delay_us in delays {
            let message = Box::new(message.clone());
            let input = Input::Message { id, from: sender.clone(), to, message };
            self.schedule(wait_us + delay_us, Event::Arrive { node, input });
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
}

fn describe_input(input: &Input) -> String {
    match input {
        Input::Message { message, .. } => describe_peer_message(message),
        Input::Request(token, _) => format!("request {}", token.call),
        Input::Stop => "a request to stop".to_owned(),
        Input::Stranger => "a greeting from another group".to_owned(),
    }
}

fn describe_peer_message(message: &PeerMessage) -> String {
    match message {
        PeerMessage::Raft(raft) => describe_message(raft),
        PeerMessage::Forward(writes) => format!("{} forwarded writes", writes.len()),
        PeerMessage::Poll(_) => "a poll".to_owned(),
        PeerMessage::Report(_) => "a report".to_owned(),
        other => format!("{other:?}"),
    }
}
