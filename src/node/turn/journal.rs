//! An optional record of what the node proposes and applies, for the host's audit log. The node
//! never reads it, so it is not part of an image and does not affect a replay.

mod lateness;

use bytes::Bytes;
use norn_mvcc::{KeyRange, Op, OpResult, TxnRequest, TxnResult};
use norn_raft::{Index, Message};

use self::lateness::Lateness;
use crate::command::{Command, CommandHeader};
use crate::ids::CallId;
use crate::method::Method;
use crate::{Error, Time};

/// An event in the journal. See [`crate::Node::enable_journal`].
#[derive(Clone, Debug)]
pub enum JournalEvent {
    /// A call for which [`Method::is_administrative`] holds was authorized, and begins.
    Started { token: CallId },
    /// A call's command was proposed. It may be applied after the call has ended.
    Proposed { token: CallId, request_id: u64 },
    /// A command of any member was applied.
    Applied(Box<AppliedCommand>),
    /// The entry `index` has removed the member `id`, because the empty `successor` has its URLs.
    MemberReplaced { index: u64, id: u64, successor: u64, peer_urls: Vec<String> },
}

#[derive(Clone, Debug)]
pub struct AppliedCommand {
    pub index: u64,
    pub header: CommandHeader,
    pub command: Command,
    /// Whether this member proposed it, and was still waiting for it.
    pub is_awaited: bool,
    /// Whether this member was catching up, so that others may have applied it much earlier.
    pub is_late: bool,
    /// The call that gets its result.
    pub token: Option<CallId>,
    /// The writes that ran. There may be some despite an error: a write that exceeds the quota is
    /// applied.
    pub changes: Vec<KeyChange>,
    pub result: Result<(), Error>,
    /// The store's revision afterwards.
    pub revision: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChange {
    Put { key: Bytes, lease: i64 },
    Delete { range: KeyRange, deleted: i64 },
}

impl Method {
    /// Whether the method changes the cluster or exports its data, other than by a command of the
    /// same name.
    pub fn is_administrative(self) -> bool {
        matches!(
            self,
            Method::MemberAdd
                | Method::MemberRemove
                | Method::MemberUpdate
                | Method::MemberPromote
                | Method::Defragment
                | Method::MoveLeader
                | Method::Downgrade
                | Method::Export
        )
    }
}

#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) is_enabled: bool,
    /// The host takes the events after each turn.
    pub(crate) events: Vec<JournalEvent>,
    /// The command that is being applied. Its `revision` is still the one before the command.
    current: Option<Box<AppliedCommand>>,
    lateness: Lateness,
}

impl Journal {
    /// Inspects a peer's message. `last_index` is the end of this member's log.
    pub(crate) fn observe(
        &mut self,
        now: Time,
        election_ms: u64,
        last_index: Index,
        message: &Message,
    ) {
        if self.is_enabled {
            self.lateness.observe(now, election_ms, last_index, message);
        }
    }

    pub(crate) fn record(&mut self, event: JournalEvent) {
        if self.is_enabled {
            self.events.push(event);
        }
    }

    pub(crate) fn record_call(&mut self, call_id: CallId, method: Method) {
        if method.is_administrative() {
            self.record(JournalEvent::Started { token: call_id });
        }
    }

    pub(crate) fn record_proposal(&mut self, call_id: CallId, request_id: u64) {
        self.record(JournalEvent::Proposed { token: call_id, request_id });
    }

    /// Starts the record of a command. `proposal` is `Some` if this member has a pending proposal
    /// for the command, and holds the call that waits for it.
    pub(crate) fn begin_command(
        &mut self,
        index: u64,
        revision: i64,
        header: &CommandHeader,
        command: &Command,
        proposal: Option<Option<CallId>>,
    ) {
        debug_assert!(self.current.is_none(), "entry {index} is applied within another");

        if self.is_enabled {
            self.current = Some(Box::new(AppliedCommand {
                index,
                header: header.clone(),
                command: command.clone(),
                is_awaited: proposal.is_some(),
                is_late: index <= self.lateness.until.0,
                token: proposal.flatten(),
                changes: Vec::new(),
                result: Ok(()),
                revision,
            }));
        }
    }

    pub(crate) fn record_delete(&mut self, range: &KeyRange, deleted: i64) {
        if let Some(current) = &mut self.current {
            current.changes.push(KeyChange::Delete { range: range.clone(), deleted });
        }
    }

    pub(crate) fn record_lease_keys(&mut self, keys: &[Bytes]) {
        if let Some(current) = &mut self.current {
            let ranges = keys.iter().cloned().map(KeyRange::Key);
            current.changes.extend(ranges.map(|range| KeyChange::Delete { range, deleted: 1 }));
        }
    }

    pub(crate) fn record_txn(&mut self, request: &TxnRequest, result: &TxnResult) {
        if let Some(current) = &mut self.current {
            collect_changes(request, result, &mut current.changes);
        }
    }

    /// Completes the record of the current command with its result and the store's new `revision`,
    /// and adds it to the events.
    pub(crate) fn end_command(&mut self, error: Option<&Error>, revision: i64) {
        let Some(mut current) = self.current.take() else { return };

        // A put has run if it has created a revision, whatever its result.
        if let Command::Put(put) = &current.command
            && revision > current.revision
        {
            current.changes.push(KeyChange::Put { key: put.key.clone(), lease: put.lease });
        }

        current.result = match error {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        };
        current.revision = revision;
        self.events.push(JournalEvent::Applied(current));
    }
}

/// Collects the writes of the branches that ran.
fn collect_changes(request: &TxnRequest, result: &TxnResult, changes: &mut Vec<KeyChange>) {
    let branch = if result.succeeded { &request.success } else { &request.failure };
    for pair in branch.iter().zip(&result.responses) {
        match pair {
            (Op::Put(put), _) => {
                changes.push(KeyChange::Put { key: put.key.clone(), lease: put.lease });
            }
            (Op::Delete(delete), OpResult::Delete(result)) => {
                let range = delete.range.clone();
                changes.push(KeyChange::Delete { range, deleted: result.deleted });
            }
            (Op::Txn(request), OpResult::Txn(result)) => collect_changes(request, result, changes),
            _ => {}
        }
    }
}
