//! Applies committed entries in order. Each changes the state, and completes a call if its caller
//! waits on this member.

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_mvcc::{DeferredReads, ResponseReads};
use norn_proto::membershippb::Attributes;
use norn_raft::{Entry, EntryKind, MessageKind};

use super::Node;
use crate::apply::Response;
use crate::auth::{self, Access, Caller};
use crate::calls::{Proposal, responses};
use crate::command::v2_request::V2Request;
use crate::command::{Command, CommandError, CommandHeader, OPS};
use crate::encoding::convert;
use crate::encoding::wire::Writer;
use crate::ids::LeaseId;
use crate::input::NodeEvent;
use crate::leases::entries as leases;
use crate::members::recorded::v2_key_error;
use crate::{Error, apply};

type DecodedRequest = Result<(CommandHeader, Command), CommandError>;

/// Decodes the v3 request of an entry. `None` if the entry holds something else.
fn decode_request(entry: &Entry) -> Option<DecodedRequest> {
    let is_v3_request = entry.kind == EntryKind::Normal
        && !entry.data.is_empty()
        && V2Request::read(&entry.data).is_none();

    is_v3_request.then(|| Command::decode(entry.data.clone()))
}

impl Node {
    /// Applies the entries that raft has handed over, as long as the revision log's disk keeps up.
    pub(super) fn apply_committed(&mut self) {
        if !self.may_run("apply") {
            return;
        }

        let mut waits_since = self.calls.prefetch.take_apply_wait();
        while let Some(message) = self.log.work.applies.pop_front() {
            assert!(message.kind == MessageKind::StorageApply, "not to be applied: {message:?}");

            for entry in &message.entries {
                if self.turn.is_failed {
                    return;
                }
                // A message that was put back has entries that are applied already.
                if entry.index <= self.state.applied {
                    continue;
                }

                let limit = self.turn.config.limits.unwritten_bytes;
                if self.state.backend.unwritten_bytes() >= limit {
                    self.log.work.applies.push_front(message);
                    return;
                }

                // If the entry needs a value that is not in the page cache, it waits for a
                // prefetch, because reading the value would block the turn.
                let request = decode_request(entry);
                if let Some(Ok((_, command))) = &request {
                    let since = waits_since.take();
                    match self.calls.prefetch.delays_apply(
                        self.turn.now,
                        since,
                        &self.state.view(),
                        command,
                    ) {
                        Ok(false) => {}
                        Ok(true) => {
                            self.log.work.applies.push_front(message);
                            return;
                        }
                        Err(error) => {
                            self.turn.fail(&error.to_string());
                            return;
                        }
                    }
                }

                // A sole voter that a tool has opened elects itself, which is not its history.
                if !self.turn.config.is_offline() || entry.index <= self.state.replay_until {
                    self.state.terms.add(entry);
                }
                self.apply_entry(entry, request);
            }

            let last = message.entries.last();
            let applied = self.state.applied;
            let is_applied = last.is_none_or(|last| last.index <= applied);
            assert!(
                is_applied,
                "{last:?} is reported as applied, but the applied index is {applied}"
            );

            for response in message.responses {
                self.log.step_self(&mut self.turn, response);
            }
        }
    }

    /// Applies the next committed entry. `request` is its decoded v3 request, if it has one.
    fn apply_entry(&mut self, entry: &Entry, request: Option<DecodedRequest>) {
        let Node { turn, log, state, liveness, .. } = self;
        debug_assert!(!turn.is_failed, "a failed node applies entry {}", entry.index);
        assert_eq!(entry.index, state.applied.next(), "entries are applied without gaps");
        let committed = log.raft.committed();
        assert!(entry.index <= committed, "applied {}, and committed {committed}", entry.index);

        // The term may also decrease: a database that was taken over can have a higher term than
        // the log.
        let was_first_of_term = entry.term > state.applied_term;
        state.applied = entry.index;
        state.applied_term = entry.term;
        log.work.has_applied = true;
        turn.counters.proposals_committed += 1;

        self.calls.proposals.settle_earlier_terms(turn, entry.term);

        match entry.kind {
            EntryKind::Normal if entry.data.is_empty() => self.apply_empty_entry(was_first_of_term),
            EntryKind::Normal => match request {
                Some(request) => self.apply_request(request, &entry.data),
                None => {
                    let request = V2Request::read(&entry.data).expect("it is not a v3 request");
                    self.apply_v2_request(request);
                }
            },
            EntryKind::ConfChange => {
                let changes = &mut self.membership.changes;
                let data = entry.data.clone();
                self.tasks.checkpoints.is_wanted |=
                    changes.apply(turn, log, state, liveness, &mut self.outbox, data);
            }
            EntryKind::ConfChangeV2 => {
                turn.fail("the log holds a joint membership change, which etcd never writes");
            }
        }

        self.turn.counters.proposals_applied += 1;
    }

    /// Applies an empty entry. The first of a term is the leader's no-op, and starts the lease
    /// timers. Later ones are membership changes that raft refused. If those restarted the timers,
    /// a lease could be renewed while its revocation is in flight.
    fn apply_empty_entry(&mut self, is_first_of_term: bool) {
        if !is_first_of_term {
            return;
        }

        self.reads.retry_now();
        sometimes!(
            "a leader applies the first entry of an earlier term",
            self.log.raft.is_leader() && self.log.raft.term() > self.state.applied_term
        );
        if self.log.raft.is_leader() && self.log.raft.term() == self.state.applied_term {
            self.state.lessor.promote(self.turn.now, self.turn.config.election_ms());
            self.liveness.stall_barrier = None;
            self.membership.next_version_check = self.turn.now;
        }
    }

    /// Applies a v2 store request, which etcd 3.5 logs contain and 3.5 leaders send.
    fn apply_v2_request(&mut self, request: V2Request) {
        let Node { turn, state, membership, .. } = self;
        match request {
            V2Request::Attributes { member, attributes } => {
                let urls = attributes.client_urls.unwrap_or_default();
                // Norn never proposes a v2 request.
                let is_own = false;
                membership.apply_attributes(turn, state, member, attributes.name, urls, is_own);
            }
            V2Request::ClusterVersion(version) => membership.apply_version(turn, state, &version),
            V2Request::NoOp => {}
            V2Request::Key(key) => {
                turn.fail(&format!("entry {}: {}", state.applied, v2_key_error(&key)));
            }
            V2Request::Malformed(reason) => {
                turn.fail(&format!("entry {} cannot be applied: {reason}", state.applied));
            }
        }
    }

    /// Applies a v3 request, and responds if its caller waits on this member.
    fn apply_request(&mut self, request: DecodedRequest, entry: &[u8]) {
        let (header, command) = match request {
            Ok(decoded) => decoded,
            Err(error) => {
                let applied = self.state.applied;
                self.turn.fail(&format!("entry {applied} cannot be applied: {error}"));
                return;
            }
        };

        let proposal = self.calls.proposals.take(header.id);
        let op = command.op_index();
        let before = self.state.store.current();
        let call = proposal.as_ref().map(|proposal| proposal.call_id);
        self.turn.journal.begin_command(self.state.applied.0, before, &header, &command, call);

        let caller = Caller { name: header.username, revision: header.auth_revision };
        let is_local = proposal.as_ref().is_some_and(|proposal| proposal.call_id.is_some());
        let result = match self.apply_kv_command(&caller, &command, is_local) {
            Some(result) => result,
            None => self
                .apply_command(&caller, command, entry, proposal.is_some())
                .map(Response::Encoded),
        };

        let Node { turn, state, large_reads, tasks, .. } = self;
        let current = state.store.current();
        let compacted = state.store.compacted();
        assert!((before..=before + 1).contains(&current), "revision {current} after {before}");
        assert!(compacted <= current, "compacted at {compacted} of revision {current}");

        turn.journal.end_command(result.as_ref().err(), current);
        let is_ok = matches!(result, Ok(_) | Err(Error::Compacted));
        // Element 0 counts the failed requests, and element 1 the successful ones.
        turn.counters.applied[op][usize::from(is_ok)] += 1;
        if let Err(Error::Storage(reason)) = &result {
            sometimes!("a storage error interrupts the apply of an entry");
            turn.fail(reason);
        }

        // Only the member that proposed the request responds.
        let Some(Proposal { call_id, started, is_physical, .. }) = proposal else { return };
        let Some(call_id) = call_id else {
            let took_ms = turn.now.since(started);
            turn.emit(NodeEvent::Proposed { op: OPS[op], took_ms, is_ok });
            return;
        };
        let result = match result {
            Ok(Response::Encoded(response)) => Ok(response),
            Ok(Response::Unread(layout)) => {
                responses::respond_to_write(turn, &state.view(), large_reads, call_id, layout);
                return;
            }
            Err(error) => Err(error),
        };

        // A physical compaction responds only when the revisions are removed.
        if is_physical && state.store.is_compacting() {
            tasks.compaction.hold_reply(state.store.compacted(), call_id, result);
        } else {
            turn.reply(call_id, result);
        }
    }

    /// Applies a command that writes keys. Returns `None` for any other command, unless an active
    /// alarm rejects it. `is_local` is true if a client of this member waits for the response.
    fn apply_kv_command(
        &mut self,
        caller: &Caller,
        command: &Command,
        is_local: bool,
    ) -> Option<Result<Response, Error>> {
        let Node { turn, state, watchers, calls, .. } = self;
        let proposals = &mut calls.proposals;
        let reads = if is_local {
            ResponseReads::Deferred(DeferredReads::default())
        } else {
            ResponseReads::Skipped
        };

        if let Err(error) = state.alarms.check(command) {
            return Some(Err(error));
        }

        let result = match command {
            Command::Put(put) => apply::put(turn, state, watchers, proposals, caller, put, reads),
            Command::DeleteRange(delete) => {
                let request = convert::delete_request(delete);
                apply::delete(turn, state, watchers, caller, &request, reads)
            }
            Command::Txn(txn) => apply::txn(turn, state, watchers, proposals, caller, txn, reads),
            _ => return None,
        };
        Some(result)
    }

    /// Dispatches a command that writes no keys to the subsystem that it changes. `is_local` is
    /// true if this member has a pending proposal for the command. `entry` is the encoded command.
    fn apply_command(
        &mut self,
        caller: &Caller,
        command: Command,
        entry: &[u8],
        is_local: bool,
    ) -> Result<Bytes, Error> {
        let Node { turn, state, watchers, membership, .. } = self;
        let proposals = &mut self.calls.proposals;

        match command {
            Command::Range(request) if is_local => apply::range(state, caller, &request),
            Command::Range(_) | Command::DowngradeVersionTest => Ok(Bytes::new()),
            Command::Put(_) | Command::DeleteRange(_) | Command::Txn(_) => {
                unreachable!("`apply_kv_command` handles the commands that write keys")
            }
            Command::Compaction(request) => apply::compaction(state, watchers, request.revision),
            Command::LeaseGrant(request) => leases::grant(turn, state, proposals, &request),
            Command::LeaseRevoke(request) => {
                state.check_lease(caller, Access::Write, LeaseId(request.id))?;
                self.leases.revoke(turn, state, watchers, LeaseId(request.id))
            }
            Command::LeaseCheckpoint(request) => Ok(self.leases.checkpoint(turn, state, &request)),
            Command::Alarm(request) => {
                let header = state.header();
                Ok(state.alarms.apply(&mut state.backend, &header, &request, entry))
            }
            Command::Auth(request) => {
                let mut writer = Writer::default();
                writer.header(&state.header());
                let applied = state.applied;
                let ttl_ms = turn.config.auth_token_ttl_ms;

                let reply =
                    state.auth.apply(caller, &request, writer, applied, turn.now, ttl_ms)?;

                if let Some((text, fields)) = auth::log_line(&request) {
                    turn.info(text, fields);
                }
                state.store_auth_changes();

                if let Some(affected) = request.may_revoke_access() {
                    let header = state.header();
                    watchers.end_revoked(&mut state.auth, affected, &header);
                }

                Ok(reply)
            }
            Command::ClusterVersionSet(request) => {
                membership.apply_version(turn, state, &request.ver);
                Ok(Bytes::new())
            }
            Command::ClusterMemberAttrSet(request) => {
                let id = request.member_id;
                let Attributes { name, client_urls } =
                    request.member_attributes.unwrap_or_default();
                membership.apply_attributes(turn, state, id, name, client_urls, is_local);
                Ok(Bytes::new())
            }
            Command::DowngradeInfoSet(request) => Ok(state.apply_downgrade(&request)),
        }
    }
}
