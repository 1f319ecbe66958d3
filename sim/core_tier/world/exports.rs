//! Reads exports as a server does: in parts, at the pace of their recipient, and from a file once
//! the node has spilled the rest.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_harness::failure::Failure;
use norn_harness::fault_log::MachineFault;
use norn_harness::rng::mix;
use norn_node::{Error, ExportPart, NodeInput};
use norn_raft::Message;
use norn_storage::revlog::SegmentList;
use norn_storage::{DiskRead, FileName};

use super::{ScheduledEvent, World};
use crate::driver::calls::Call;

/// One reader in this many stalls once during the faults.
const READERS_PER_STALL: u64 = 4;
/// Typical length of that stall. It often exceeds the time after which a node spills an export.
const STALL_US: u64 = 800_000;
/// Time that a reader takes for a part.
const PART_US: u64 = 20;

/// Who gets an export.
pub(super) enum Recipient {
    Member(Message),
    Client {
        call_id: u64,
        call: Box<Call>,
    },
    /// A member that repairs its store.
    Repair {
        node: usize,
    },
}

/// Identifies an export: the member that produces it, and the file that it spills to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ExportKey {
    pub(super) node: usize,
    file: FileName,
}

/// A whole export.
pub(super) struct Export {
    pub(super) bytes: Bytes,
    /// `None` for a database.
    pub(super) segments: Option<SegmentList>,
}

#[derive(Default)]
pub(super) struct ExportReader {
    /// `None` until the node has announced the export.
    recipient: Option<Recipient>,
    len: usize,
    segments: Option<SegmentList>,
    read: Vec<u8>,
    parts: VecDeque<Vec<Bytes>>,
    /// The offset up to which the file continues the parts.
    in_file: usize,
    error: Option<Error>,
    is_scheduled: bool,
    /// The offset at which it stalls, unless it has done so or never does.
    stalls_at: Option<usize>,
}

impl World {
    pub(super) fn on_export_part(&mut self, node: usize, file: FileName, part: ExportPart) {
        let key = ExportKey { node, file };
        if let ExportPart::Length(len) = part {
            let draw = mix(self.options.seed ^ self.now);
            let stalls = !self.is_healed
                && !self.options.profile.is_fault_free()
                && draw.is_multiple_of(READERS_PER_STALL);
            let stalls_at = stalls.then(|| (mix(draw) % len) as usize);

            let reader = ExportReader { len: len as usize, stalls_at, ..ExportReader::default() };
            self.exports.insert(key, reader);
            return;
        }

        // Its reader may have given up.
        let Some(reader) = self.exports.get_mut(&key) else { return };
        match part {
            ExportPart::Segments(list) => reader.segments = Some(list),
            ExportPart::Data(data) => reader.parts.push_back(data),
            ExportPart::InFile(end) => reader.in_file = reader.in_file.max(end as usize),
            ExportPart::Failed(error) => reader.error = Some(error),
            other => unreachable!("no node sends {other:?}"),
        }
        self.schedule_export_read(key, PART_US);
    }

    /// Begins to read an export that a node has announced.
    pub(super) fn open_export(&mut self, node: usize, file: FileName, recipient: Recipient) {
        let key = ExportKey { node, file };
        let Some(reader) = self.exports.get_mut(&key) else {
            let detail = format!("n{}: {}", node + 1, key.file);
            self.fail(Failure::new("An export's length comes before its announcement.", detail));
            return;
        };

        reader.recipient = Some(recipient);
        self.schedule_export_read(key, PART_US);
    }

    fn schedule_export_read(&mut self, key: ExportKey, after_us: u64) {
        let Some(reader) = self.exports.get_mut(&key) else { return };
        if reader.is_scheduled || reader.recipient.is_none() {
            return;
        }

        reader.is_scheduled = true;
        let ExportKey { node, file } = key;
        let incarnation = self.members[node].incarnation;
        self.schedule(after_us, ScheduledEvent::ReadExport { node, incarnation, file });
    }

    /// Takes the next part of an export, if there is one.
    pub(super) fn read_export(&mut self, node: usize, file: FileName) {
        let key = ExportKey { node, file: file.clone() };
        let Some(reader) = self.exports.get_mut(&key) else { return };
        reader.is_scheduled = false;

        // The reader is a task of the member's process.
        let paused_us = self.members[node].paused_until.saturating_sub(self.now);
        if paused_us > 0 {
            self.schedule_export_read(key, paused_us + PART_US);
            return;
        }

        let offset = reader.read.len();
        if offset == reader.len {
            self.close_export(key, Ok(()));
            return;
        }
        if reader.stalls_at.take_if(|stalls_at| *stalls_at <= offset).is_some() {
            self.stall_export(key);
            return;
        }

        if let Some(part) = reader.parts.pop_front() {
            reader.read.extend_from_slice(&part.concat());
            self.schedule_export_read(key, PART_US);
            self.turn(node, NodeInput::ExportRead { file });
        } else if let Some(error) = reader.error.take() {
            self.close_export(key, Err(error));
        } else if reader.in_file > offset {
            // A copy of the disk is read, because an injected read error is meant for the node.
            let disk = self.members[node].disk.inner.snapshot_image();
            match disk.read_at(&file, offset as u64, reader.in_file - offset) {
                Ok(bytes) if !bytes.is_empty() => {
                    reader.read.extend_from_slice(&bytes);
                    self.schedule_export_read(key, PART_US);
                }
                // The node removes the file of an export that fails, and then reports that.
                _ => {}
            }
        }
    }

    fn stall_export(&mut self, key: ExportKey) {
        let for_us = self.rng.heavy_tailed(STALL_US);

        if let Some(Recipient::Member(message)) = &self.exports[&key].recipient
            && let Some(&to) = self.by_id.get(&message.to.0)
        {
            self.log_fault(to, MachineFault::Stalled, for_us);
        }
        self.schedule_export_read(key, for_us);
    }

    fn close_export(&mut self, key: ExportKey, result: Result<(), Error>) {
        let reader = self.exports.remove(&key).expect("it is being read");
        let ExportKey { node, file } = key;
        let incarnation = self.members[node].incarnation;
        let input = NodeInput::ExportDone { file };
        self.schedule(0, ScheduledEvent::Input { node, incarnation, input });

        let export =
            result.map(|()| Export { bytes: reader.read.into(), segments: reader.segments });
        match reader.recipient.expect("it was announced") {
            Recipient::Member(message) => self.send_snapshot(node, message, export.ok()),
            Recipient::Client { call_id, call } => self.complete_download(call_id, &call, export),
            Recipient::Repair { node: to } => {
                if let Ok(export) = export {
                    self.on_state_fetched(node, to, export.bytes);
                }
            }
        }
    }
}
