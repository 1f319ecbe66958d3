//! Streams the leader's snapshot file to followers, within a window, and sends again what is lost.

use std::collections::BTreeMap;

use norn_raft::{Index, Message, NodeId, ProgressState, RawNode};
use norn_storage::{DiskError, DiskRead};

use super::wire::{Ack, Chunk, TransferId};
use crate::error::TransferError;
use crate::event::Event;
use crate::snapshot_files as files;

/// The chunks that may be unacknowledged.
const WINDOW_CHUNKS: u64 = 16;
/// Ticks without progress after which the unacknowledged chunks are sent again. Each further
/// attempt waits twice as long, so that a slow link is not filled with repetitions.
const RESEND_TICKS: u32 = 5;
const RESEND_TICKS_MAX: u32 = 40;
/// Ticks without an acknowledgement after which a transfer fails.
const STALL_TICKS: u32 = 100;

#[derive(Default)]
pub(crate) struct Sender {
    transfers: BTreeMap<NodeId, Transfer>,
    /// Followers that have installed the snapshot, and still need the entries after it. Each has
    /// the last index that it has matched, and the ticks since.
    catching_up: BTreeMap<NodeId, (Index, u32)>,
    failures: Vec<(NodeId, TransferError)>,
    /// Whether a follower cannot use the current snapshot.
    needs_new_snapshot: bool,
    /// Whether the next snapshot has begun, after which the current one's file is removed.
    is_being_replaced: bool,
}

struct Transfer {
    id: TransferId,
    acknowledged: u64,
    /// What the latest acknowledgement said. It is less than `acknowledged` if it was overtaken by
    /// a later one, or if the follower has restarted and begun anew.
    last_reported: u64,
    sent: u64,
    silent_ticks: u32,
    ticks_without_progress: u32,
    resend_ticks: u32,
}

impl Sender {
    /// Takes Raft's request to send its snapshot to `to`.
    pub(crate) fn begin(&mut self, raft: &mut RawNode, to: NodeId) {
        let snapshot = raft.storage().own_snapshot();
        let members = &snapshot.conf_state;

        // A member rejects a snapshot that does not list it.
        self.needs_new_snapshot |= !members.voters.contains(&to) && !members.learners.contains(&to);
        if self.needs_new_snapshot || self.is_being_replaced {
            let is_delivered = false;
            raft.report_snapshot(to, is_delivered);
            return;
        }

        let transfer = Transfer {
            id: TransferId {
                leader: raft.id(),
                follower: to,
                term: raft.term(),
                index: snapshot.index,
            },
            acknowledged: 0,
            last_reported: 0,
            sent: 0,
            silent_ticks: 0,
            ticks_without_progress: 0,
            resend_ticks: RESEND_TICKS,
        };
        self.transfers.insert(to, transfer);
    }

    pub(crate) fn on_ack(&mut self, raft: &mut RawNode, message: &Message) {
        let Some((id, ack)) = Ack::from_message(message) else { return };
        let transfer = self.transfers.get_mut(&id.follower);
        let Some(transfer) = transfer.filter(|transfer| transfer.id == id) else { return };
        transfer.silent_ticks = 0;

        if let Ack::Written(bytes) = ack {
            transfer.last_reported = bytes;
        }

        match ack {
            Ack::Written(bytes) if bytes > transfer.acknowledged => {
                transfer.acknowledged = bytes;
                transfer.sent = transfer.sent.max(bytes);
                transfer.ticks_without_progress = 0;
                transfer.resend_ticks = RESEND_TICKS;
            }
            Ack::Unknown if transfer.acknowledged > 0 => {
                transfer.acknowledged = 0;
                transfer.last_reported = 0;
                transfer.sent = 0;
            }
            Ack::Written(_) | Ack::Unknown => {}
            Ack::Corrupt => {
                self.needs_new_snapshot = true;
                self.fail(raft, id.follower, TransferError::Corrupt);
            }
            Ack::Unneeded => {
                let is_delivered = true;
                raft.report_snapshot(id.follower, is_delivered);
            }
        }
    }

    pub(crate) fn tick(&mut self, raft: &mut RawNode) {
        let mut stalled = Vec::new();

        for (to, transfer) in &mut self.transfers {
            transfer.silent_ticks += 1;
            transfer.ticks_without_progress += 1;

            if transfer.silent_ticks >= STALL_TICKS {
                stalled.push(*to);
            } else if transfer.ticks_without_progress >= transfer.resend_ticks {
                transfer.acknowledged = transfer.last_reported;

                // The last byte is sent again too, so that a follower that has all still responds.
                transfer.sent = transfer.acknowledged.saturating_sub(1);
                transfer.ticks_without_progress = 0;
                transfer.resend_ticks = (transfer.resend_ticks * 2).min(RESEND_TICKS_MAX);
            }
        }

        for to in stalled {
            self.fail(raft, to, TransferError::Stalled);
        }

        // A follower that has died must not hold up the next snapshot.
        for (id, progress) in raft.progress() {
            if let Some((matched, ticks)) = self.catching_up.get_mut(&id) {
                *ticks = if progress.matched > *matched { 0 } else { *ticks + 1 };
                *matched = progress.matched;
            }
        }
        self.catching_up.retain(|_, (_, ticks)| *ticks < STALL_TICKS);
    }

    fn fail(&mut self, raft: &mut RawNode, to: NodeId, error: TransferError) {
        self.transfers.remove(&to);
        self.failures.push((to, error));

        let is_delivered = false;
        raft.report_snapshot(to, is_delivered);
    }

    /// Sends the chunks that fit into the windows.
    pub(crate) fn poll<T>(
        &mut self,
        raft: &RawNode,
        disk: &impl DiskRead,
        sizes: Sizes,
        events: &mut Vec<Event<T>>,
    ) -> Result<(), DiskError> {
        self.forget_finished(raft);

        let failures = self.failures.drain(..);
        events.extend(failures.map(|(to, error)| Event::TransferFailed { to, error }));

        for transfer in self.transfers.values_mut() {
            let file = files::name_of(raft.storage().own_snapshot());
            let window_end =
                transfer.acknowledged.saturating_add(WINDOW_CHUNKS * sizes.chunk_bytes);

            while transfer.sent < window_end.min(sizes.file_bytes) {
                let offset = transfer.sent;
                let end = if offset < transfer.acknowledged {
                    transfer.acknowledged
                } else {
                    offset + sizes.chunk_bytes
                };

                let data = disk.read_at(&file, offset, (end - offset) as usize)?;
                transfer.sent = end.min(sizes.file_bytes);

                let chunk = Chunk { id: transfer.id, offset, file_bytes: sizes.file_bytes, data };
                events.push(Event::Send(chunk.into_message()));
            }
        }

        Ok(())
    }

    fn forget_finished(&mut self, raft: &RawNode) {
        if !raft.is_leader() {
            *self = Sender { is_being_replaced: self.is_being_replaced, ..Sender::default() };
            return;
        }

        let progress_of = |id: NodeId| raft.progress().find(|(member, _)| *member == id);

        self.transfers.retain(|to, transfer| {
            let Some((_, progress)) = progress_of(*to) else { return false };
            let is_sending = progress.state == ProgressState::Snapshot;

            if !is_sending {
                self.catching_up.insert(*to, (progress.matched, 0));
            }
            is_sending && transfer.id.term == raft.term()
        });

        self.catching_up.retain(|id, _| progress_of(*id).is_some());
    }

    /// Whether a new snapshot is needed, and no transfer reads the current one.
    pub(crate) fn wants_new_snapshot(&self) -> bool {
        self.needs_new_snapshot && !self.is_being_replaced && self.transfers.is_empty()
    }

    /// The followers that would need another snapshot if the log were compacted up to `index`.
    pub(crate) fn followers_before(&self, raft: &RawNode, index: Index) -> Vec<NodeId> {
        let is_behind = |(id, progress): &(NodeId, &norn_raft::Progress)| {
            self.transfers.contains_key(id)
                || (self.catching_up.contains_key(id) && progress.matched < index)
        };

        raft.progress().filter(is_behind).map(|(id, _)| id).collect()
    }

    /// Gives up on followers, because the log cannot wait for them any longer.
    pub(crate) fn abandon(&mut self, raft: &mut RawNode, followers: Vec<NodeId>) {
        for to in followers {
            self.fail(raft, to, TransferError::TooSlow);
        }
    }

    /// No transfer begins until [`Sender::on_snapshot_replaced`], because the file will be removed.
    pub(crate) fn on_snapshot_begun(&mut self) {
        self.is_being_replaced = true;
        self.catching_up.clear();
    }

    pub(crate) fn on_snapshot_failed(&mut self) {
        self.is_being_replaced = false;
    }

    pub(crate) fn on_snapshot_replaced(&mut self, raft: &mut RawNode) {
        self.needs_new_snapshot = false;
        self.is_being_replaced = false;

        for to in std::mem::take(&mut self.transfers).into_keys() {
            let is_delivered = false;
            raft.report_snapshot(to, is_delivered);
        }
    }
}

/// The lengths of the snapshot's file and of its chunks.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) file_bytes: u64,
    pub(crate) chunk_bytes: u64,
}
