//! Work that a node hands to the application, and what the node does once it is done.

use crate::message::{Message, MessageKind};
use crate::types::{Entry, HardState, Index, NodeId, ReadState, Snapshot, SoftState, Term};

/// Work for the application, taken with [`crate::RawNode::ready`].
///
/// *Sync mode*: make `hard_state`, `entries` and `snapshot` durable (fsync if `must_sync`), put
/// them into the storage, then send `messages`, apply `snapshot` and `committed_entries`, and call
/// `advance`.
///
/// *Async mode*: send `messages`. Those to the storage threads carry the same entries, and the
/// responses to deliver when the work is done. The other fields are informational.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// Present if changed since the previous Ready.
    pub soft_state: Option<SoftState>,
    /// Present if changed since the previous Ready.
    pub hard_state: Option<HardState>,
    /// Reads that may be served as soon as their index is applied.
    pub read_states: Vec<ReadState>,
    /// Entries to append to the stable log.
    pub entries: Vec<Entry>,
    /// Snapshot that replaces the stable log and the state machine.
    pub snapshot: Option<Snapshot>,
    /// Entries to apply, in this order.
    pub committed_entries: Vec<Entry>,
    /// Messages to send. See above for when they may leave.
    pub messages: Vec<Message>,
    /// Whether the write must reach the disk: entries, or a changed term or vote. A commit index
    /// alone may be lost.
    pub must_sync: bool,
}

impl Ready {
    /// Whether there is no work at all.
    pub fn is_empty(&self) -> bool {
        *self == Ready::default()
    }
}

/// Sync mode: the work that `advance` has to do for the outstanding Ready.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutstandingReady {
    pub(crate) append: Option<PendingAppend>,
    pub(crate) applied: Option<AppliedBatch>,
}

/// What is durable once the write of a Ready is done.
#[derive(Clone, Debug)]
pub(crate) struct PendingAppend {
    /// The term lets us recognize a late response. In a later term, leaders may have replaced the
    /// entries and then restored them, so the same index and term do not prove that the newest
    /// write is complete.
    pub(crate) term: Term,
    /// The last entry of the log, not of this Ready, or zeros if no entry is unstable. The response
    /// then also covers earlier writes, whose responses are ignored if their term is old.
    pub(crate) last: (Index, Term),
    pub(crate) snapshot: Option<Box<Snapshot>>,
}

impl PendingAppend {
    /// The response that the append thread delivers to the node `id`.
    pub(crate) fn into_response(self, id: NodeId) -> Message {
        let PendingAppend { term, last: (index, log_term), snapshot } = self;
        let from = NodeId::LOCAL_APPEND_THREAD;

        let response = Message::new(MessageKind::StorageAppendResp, id);
        Message { from, term, index, log_term, snapshot, ..response }
    }
}

/// The last index and the sizes of a batch of committed entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppliedBatch {
    pub(crate) last: Index,
    /// The encoded size, which counts against `committed_bytes_max`.
    pub(crate) encoded_bytes: u64,
    /// The payload size, which counts against `uncommitted_bytes_max`.
    pub(crate) payload_bytes: u64,
}

impl AppliedBatch {
    /// The batch of these entries. `None` if there are none.
    pub(crate) fn from_entries(entries: &[Entry]) -> Option<AppliedBatch> {
        let last = entries.last()?.index;
        let encoded_bytes = entries.iter().map(|entry| crate::codec::entry_len(entry) as u64).sum();
        let payload_bytes = payload_bytes(entries);
        Some(AppliedBatch { last, encoded_bytes, payload_bytes })
    }
}

pub(crate) fn payload_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.data.len() as u64).sum()
}

/// The message for the apply thread.
pub(crate) fn storage_apply(id: NodeId, entries: &[Entry]) -> Message {
    let response = Message {
        kind: MessageKind::StorageApplyResp,
        to: id,
        from: NodeId::LOCAL_APPLY_THREAD,
        entries: entries.to_vec(),
        ..Message::default()
    };

    Message {
        kind: MessageKind::StorageApply,
        to: NodeId::LOCAL_APPLY_THREAD,
        from: id,
        entries: entries.to_vec(),
        responses: vec![response],
        ..Message::default()
    }
}
