//! What a member does once its replica has applied a batch, confirmed a read, or installed a
//! snapshot.

use std::time::Duration;

use bytes::Bytes;
use norn_raft::Index;

use super::Member;
use super::checkpoints::Checkpoints;
use super::io::Output;
use super::protocol::{PeerMessage, Refusal, Reply, WriteId};
use super::replicated::{AppliedBatch, NO_VERSION, NOT_DECODED, Replicated, undecodable};
use super::roster::Roster;
use super::sessions::WriteResult;
use crate::error::Error;
use crate::event::Event;

impl<T> Member<T> {
    pub(super) fn handle_events(
        &mut self,
        events: Vec<Event<AppliedBatch>>,
        now: Duration,
    ) -> Result<(), Error> {
        let position_before = self.position();
        let mut confirmed_round = None;
        let mut has_new_members = false;

        for event in events {
            match event {
                Event::Send(message) => {
                    self.outputs.push(Output::Send(message.to, PeerMessage::Raft(message)));
                }
                Event::Applied { index, command, output } => {
                    self.on_applied(index, command, output)?;
                }
                Event::Readable(round) => confirmed_round = confirmed_round.max(Some(round)),
                Event::MembersChanged => has_new_members = true,
                Event::SnapshotInstalled(index) => {
                    has_new_members = true;
                    self.on_snapshot_installed(index);
                }
                Event::TransferFailed { to, error } => {
                    self.outputs.push(Output::TransferFailed(to, error));
                }
            }
        }

        if self.position() != position_before {
            self.clock.observe(self.summary.time, self.replica.raft().term(), now);
        }

        if has_new_members {
            self.update_roster();
        }
        if let Some(round) = confirmed_round {
            for token in self.pending.confirm(round, self.summary.changed_at) {
                self.respond(token, Ok(Reply::Status(self.status().into())));
            }
        }
        Ok(())
    }

    fn on_snapshot_installed(&mut self, index: Index) {
        let state = self.replica.state();

        self.summary = state.summary();
        self.unverified = state.history.unverified.clone();
        self.restored_position = state.origin.map_or(0, |origin| origin.position);
        self.checkpoints = Checkpoints::new(index, self.summary.position, state.origin, self.tick);
        self.outputs.push(Output::SnapshotInstalled(index));

        // The snapshot may include a write, and a later copy of it may be refused. Its client must
        // not take that for the result of a first attempt.
        for token in self.pending.take_all_writes() {
            self.respond(token, Err(Refusal::Unavailable));
        }
    }

    fn on_applied(
        &mut self,
        index: Index,
        batch: Bytes,
        applied: AppliedBatch,
    ) -> Result<(), Error> {
        let AppliedBatch { summary, results, digests, verified_until, .. } = applied;
        if let Some(difference) = applied.difference {
            return Err(Error::Diverged(difference));
        }

        let version_before = std::mem::replace(&mut self.summary, summary).version;
        self.unverified.drop_before(verified_until);
        self.unverified.digests.extend(digests);

        self.respond_to_writes(&results);
        self.outputs.push(Output::Applied { position: summary.position, batch, results });

        if version_before != summary.version && version_before != NO_VERSION {
            self.outputs.push(Output::Upgraded(summary.version));
        }
        if applied.is_checkpoint {
            self.on_checkpoint(index);
        }
        Ok(())
    }

    fn respond_to_writes(&mut self, results: &[(WriteId, WriteResult)]) {
        for (id, result) in results {
            let Some((token, write)) = self.pending.take_write(*id) else { continue };

            let result = match result {
                Ok(value) => Ok(Reply::Value(value.to_bytes())),
                Err(Refusal::Undecodable(_)) => Err(self.explain_refusal(&write.command)),
                Err(refusal) => Err(refusal.clone()),
            };
            self.respond(token, result);
        }
    }

    /// The log does not have a command that the leader could not decode, so it has no reason
    /// either.
    fn explain_refusal(&self, command: &[u8]) -> Refusal {
        // Members with another program may have executed it. A retry comes after the verdict.
        if self.unverified.digests.contains(&NOT_DECODED) {
            return Refusal::Unavailable;
        }

        let version = self.program.version(self.version()).expect("the state has this version");

        match (version.check_command)(command) {
            Err(error) => undecodable(&error, version.number),
            Ok(()) => undecodable(&"the leader did not know this command", version.number),
        }
    }

    fn update_roster(&mut self) {
        let Replicated { records, .. } = self.replica.state();
        let newer = Roster::new(&self.identity.group, self.replica.raft(), records);

        self.roster.update(newer);
        self.outputs.push(Output::MembersChanged);
    }
}
