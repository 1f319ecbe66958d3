//! Writes the chunks of a leader's snapshot to a file. Each is acknowledged once it is written, so
//! a slow disk slows the leader's sending.

use norn_raft::{Message, MessageKind, RawNode, Snapshot};
use norn_storage::DiskOp;

use super::wire::{Ack, Chunk, TransferId};
use crate::log_writer::{FileWrite, LogWriter};
use crate::snapshot_files as files;

#[derive(Default)]
pub(crate) struct Receiver {
    transfer: Option<Transfer>,
    /// Counts the transfers, so that a write of an earlier one is not taken for progress.
    number: u64,
    pub(crate) acks: Vec<Message>,
}

struct Transfer {
    id: TransferId,
    file_bytes: u64,
    received: u64,
    written: u64,
    /// Whether the file is being decoded or installed, and must stay as it is.
    is_in_use: bool,
}

impl Receiver {
    pub(crate) fn on_chunk(&mut self, raft: &mut RawNode, log: &mut LogWriter, message: Message) {
        let Chunk { id, offset, file_bytes, data } = Chunk::from_message(message);

        // Without a snapshot, this message only makes Raft check the term and note the leader.
        let _ = raft.step(leader_message(id));
        let is_from_leader = raft.term() == id.term && raft.leader() == id.leader;
        if !is_from_leader || data.is_empty() {
            return;
        }

        let is_current = self.transfer.as_ref().is_some_and(|transfer| transfer.id == id);
        if !is_current {
            if raft.committed() >= id.index {
                return self.acks.push(Ack::Unneeded.into_message(id));
            }

            let must_stay =
                |own: &Transfer| own.is_in_use || (own.id.term, own.id.index) > (id.term, id.index);
            if offset > 0 || self.transfer.as_ref().is_some_and(must_stay) {
                return self.acks.push(Ack::Unknown.into_message(id));
            }

            self.number += 1;
            self.transfer =
                Some(Transfer { id, file_bytes, received: 0, written: 0, is_in_use: false });
        }

        let transfer = self.transfer.as_mut().expect("the transfer exists or has just begun");
        let end = offset.saturating_add(data.len() as u64);
        if offset != transfer.received || end > transfer.file_bytes {
            return self.acks.push(Ack::Written(transfer.written).into_message(id));
        }
        transfer.received = end;

        let mut ops = Vec::new();
        files::write_piece(&files::being_received(), offset, data, transfer.file_bytes, &mut ops);
        log.write_file(FileWrite::ReceivedChunk { transfer: self.number, end }, ops);
    }

    pub(crate) fn on_written(&mut self, number: u64, end: u64) {
        if let Some(transfer) = &mut self.transfer
            && number == self.number
        {
            transfer.written = end;
            self.acks.push(Ack::Written(end).into_message(transfer.id));
        }
    }

    /// Whether the file is complete. It is then in use until [`Receiver::finish`].
    pub(crate) fn take_complete_file(&mut self) -> bool {
        let Some(transfer) = &mut self.transfer else { return false };

        transfer.is_in_use = transfer.written == transfer.file_bytes;
        transfer.is_in_use
    }

    /// The message with which Raft takes the snapshot that the file contains.
    pub(crate) fn message_for_raft(&self, snapshot: Snapshot) -> Message {
        let transfer = self.transfer.as_ref().expect("a file that is in use has its transfer");

        Message { snapshot: Some(Box::new(snapshot)), ..leader_message(transfer.id) }
    }

    pub(crate) fn report_corruption(&mut self) {
        self.acks.extend(self.transfer.iter().map(|own| Ack::Corrupt.into_message(own.id)));
    }

    /// Ends a transfer that can no longer complete, because its leader's term is over.
    pub(crate) fn drop_if_stale(&mut self, raft: &RawNode, log: &mut LogWriter) {
        if self.transfer.as_ref().is_some_and(|own| !own.is_in_use && own.id.term < raft.term()) {
            self.finish(log);
        }
    }

    /// Ends the transfer, and removes its file unless that has got its final name.
    pub(crate) fn finish(&mut self, log: &mut LogWriter) {
        self.transfer = None;
        log.write_file(FileWrite::Removal, vec![DiskOp::Remove { file: files::being_received() }]);
    }
}

fn leader_message(id: TransferId) -> Message {
    Message { from: id.leader, term: id.term, ..Message::new(MessageKind::Snap, id.follower) }
}
