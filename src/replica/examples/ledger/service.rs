//! One member, without I/O. It turns requests into proposals and reads, and events into responses.

use std::collections::BTreeMap;
use std::num::NonZeroU8;

use norn_replica::{Error, Event, Index, Message, NodeId, Options, Replica};
use norn_storage::Disk;

use crate::ledger::{Ledger, Outcome, Proposal};
use crate::protocol::{Operation, Request, RequestId, Response};

/// The voters with which the group began. Every member gets this list at every start, even after
/// the membership has changed: the changes are in the log.
pub(crate) const INITIAL_VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The number of requests that may wait for a response. Raft does not report a lost proposal or
/// read, so without a limit their requests would pile up.
const PENDING_MAX: usize = 1_000;

/// A member of the ledger. `C` is whatever the caller needs to send a response to a client.
pub(crate) struct Service<C> {
    pub replica: Replica<Ledger>,
    /// The requests that wait for a response, by their sequence number.
    pending: BTreeMap<u64, Pending<C>>,
    next_sequence: u64,
}

struct Pending<C> {
    request: Request,
    client: C,
}

/// The work that [`Service::poll`] leaves to its caller.
pub(crate) struct Output<C> {
    pub messages: Vec<Message>,
    pub responses: Vec<(C, Response)>,
    /// The proposals that were applied. Only the simulation needs them, for its model.
    pub applied: Vec<(Index, Proposal)>,
}

impl<C> Service<C> {
    pub(crate) fn open(disk: &mut impl Disk, options: &Options) -> Result<Service<C>, Error> {
        let replica = Replica::open(disk, options)?;
        Ok(Service { replica, pending: BTreeMap::new(), next_sequence: 0 })
    }

    /// Begins a request. Any member can do this, because a follower forwards to the leader.
    pub(crate) fn request(&mut self, request: Request, client: C) {
        // A read needs an ID that is used only once, and a retry repeats the request's ID.
        let sequence = self.next_sequence;
        self.next_sequence += 1;

        match &request.operation {
            Operation::Command(command) => {
                // Do not respond yet: `Ok` does not mean that the command will be committed. An
                // error, such as a missing leader, needs no handling, because the client retries.
                let proposal = Proposal { id: request.id, command: command.clone() };
                let _ = self.replica.propose(proposal.encode());
            }
            Operation::Query(_) => {
                // Do not read the state yet, not even on the leader. A new leader may have
                // committed commands that this member does not know of.
                self.replica.read(sequence);
            }
            Operation::SetVoter { member, is_voter } => {
                // Raft drops a membership change while another is pending, and no event reports
                // the outcome. So the client retries until a read shows the change.
                let _ = self.replica.set_voter(node_id(*member), *is_voter);
                self.replica.read(sequence);
            }
        }

        self.pending.insert(sequence, Pending { request, client });
        if self.pending.len() > PENDING_MAX {
            self.pending.pop_first();
        }
    }

    /// Does the work that requests, messages and ticks have caused. After an error, the state on
    /// the disk is unknown: drop the service and open it again, and do not retry the call.
    pub(crate) fn poll(&mut self, disk: &mut impl Disk) -> crate::Result<Output<C>> {
        let mut output =
            Output { messages: Vec::new(), responses: Vec::new(), applied: Vec::new() };

        for event in self.replica.poll(disk)? {
            match event {
                Event::Send(message) => output.messages.push(message),
                Event::Applied { index, output: Ok(outcome), .. } => {
                    self.on_applied(index, outcome, &mut output);
                }
                // A newer version may have proposed this entry. A member that skipped it would
                // diverge from the members that understand it, so it stops until it is upgraded.
                Event::Applied { index, output: Err(error), .. } => {
                    return Err(format!("cannot decode entry {index}: {error}").into());
                }
                Event::Readable(sequence) => self.on_readable(sequence, &mut output),
                _ => {}
            }
        }

        Ok(output)
    }

    /// Responds to a command, if its client waits here. Every member applies every command, and
    /// applies it again after a restart, so this is no place for a side effect such as an email.
    fn on_applied(&mut self, index: Index, outcome: Outcome, output: &mut Output<C>) {
        if let Some(pending) = self.take_pending(outcome.proposal.id) {
            output.responses.push((pending.client, outcome.response));
        }
        output.applied.push((index, outcome.proposal));
    }

    /// Takes the newest attempt of a request. The client has given up on any older attempt.
    fn take_pending(&mut self, id: RequestId) -> Option<Pending<C>> {
        let (&sequence, _) = self.pending.iter().rfind(|(_, pending)| pending.request.id == id)?;
        self.pending.remove(&sequence)
    }

    /// Responds to a read. The state has every command that was committed before the read began.
    fn on_readable(&mut self, sequence: u64, output: &mut Output<C>) {
        let Some(Pending { request, client }) = self.pending.remove(&sequence) else {
            return;
        };

        match request.operation {
            Operation::Query(query) => {
                let amount = self.replica.state().accounts.query(&query);
                output.responses.push((client, Response::Amount(amount)));
            }
            Operation::SetVoter { member, is_voter } => {
                let voters = self.replica.raft().conf_state().voters;
                if voters.contains(&node_id(member)) == is_voter {
                    output.responses.push((client, Response::Done));
                }
            }
            Operation::Command(_) => unreachable!("a command begins no read"),
        }
    }
}

fn node_id(member: NonZeroU8) -> NodeId {
    NodeId(u64::from(member.get()))
}
