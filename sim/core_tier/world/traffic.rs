//! Peer traffic: Raft messages and snapshot transfers.

use norn_harness::record::{EventKind, details_of};
use norn_node::NodeInput;
use norn_raft::{Message, MessageKind};
use norn_storage::revlog::TransferId;
use norn_storage::{DiskError, DiskRead, FileName};

use super::exports::Export;
use super::{ScheduledEvent, SnapshotTransfer, World};
use crate::core_tier::member::Member;
use crate::machine::member_files;

/// Delay of late messages: longer than the half second after which a ReadIndex request is retried.
const LAG_US: u64 = 700_000;

impl World {
    /// Passes a Raft message to the network, which may drop, duplicate, delay or corrupt it.
    pub(super) fn send(&mut self, from: usize, message: Message) {
        let Some(&to) = self.by_id.get(&message.to.0) else { return };
        self.counts.messages += 1;
        let id = self.counts.messages;

        let is_cut = self.network.is_cut(from, to) || self.is_lost_append(from, &message);
        let is_running = self.members[to].host.is_some();
        let is_blocked = is_cut || !is_running || self.rejects_removed_sender(from, to);

        // There is one delay for each copy that arrives.
        let mut delays = if is_blocked { Vec::new() } else { self.network.delays(&message) };
        if !delays.is_empty() && self.maybe_corrupt_message(from, &message) {
            delays.clear();
        }
        if let (MessageKind::App, Some(delay)) = (message.kind, delays.first_mut()) {
            self.network.keep_in_order(from, to, self.now, delay);
        }

        let copies = if is_blocked { 1 } else { delays.len() as u8 };
        let kind = EventKind::sent(id, from, to, &message, copies);
        self.trace.record_with_detail(self.now, kind, || details_of(&message));
        if is_blocked {
            self.trace.record(self.now, EventKind::Drop { id, is_cut });
            if self.rng.chance_permille(200) {
                let id = self.members[to].id;
                self.deliver_input_later(from, NodeInput::PeerUnreachable { peer: id });
            }
        }

        let lags = self.lagging.is_some_and(|(node, until)| node == to && self.now < until);
        let lag = if lags && message.kind != MessageKind::Heartbeat { LAG_US } else { 0 };
        for delay in delays {
            let event = ScheduledEvent::Deliver { to, id, message: message.clone() };
            self.schedule(delay + lag, event);
        }
    }

    /// Whether this message is lost because it is large, and its sender's large packets are lost.
    fn is_lost_append(&self, from: usize, message: &Message) -> bool {
        let has_entries = message.kind == MessageKind::App && !message.entries.is_empty();
        has_entries && self.losing_appends.get(&from).is_some_and(|until| self.now < *until)
    }

    pub(super) fn restore_links(&mut self) {
        self.network.restore_links();
        self.trace.record(self.now, EventKind::Mend);

        for node in 0..self.members.len() {
            for other in (0..self.members.len()).filter(|other| *other != node) {
                if self.members[other].host.is_some() {
                    let peer = self.members[other].id;
                    self.deliver_input_later(node, NodeInput::PeerActive { peer, is_active: true });
                }
            }
        }
    }

    /// Sends an export that has been read. `None`: the export has failed.
    pub(super) fn send_snapshot(&mut self, from: usize, message: Message, export: Option<Export>) {
        let Some(&to) = self.by_id.get(&message.to.0) else {
            let input = NodeInput::SnapshotSent { peer: message.to.0, is_ok: false };
            self.deliver_input_later(from, input);
            return;
        };

        self.next_call_id += 1;
        let number = self.next_call_id;
        let delay = self.network.delay() * 2;
        let incarnation = self.members[from].incarnation;
        let arrives = !self.network.is_cut(from, to) && !self.network.delays(&message).is_empty();
        let ok = arrives && !std::mem::take(&mut self.loses_next_snapshot);

        self.counts.messages += 1;
        let id = self.counts.messages;
        self.trace.record(self.now, EventKind::sent(id, from, to, &message, ok.into()));

        let transfer =
            SnapshotTransfer { id, from: (from, incarnation), to, message, stored: None };
        self.transfers.insert(number, transfer);
        self.schedule(delay, ScheduledEvent::Snapshot { number, export: export.filter(|_| ok) });
    }

    pub(super) fn on_snapshot_received(&mut self, number: u64, export: Option<Export>) {
        let Some(transfer) = self.transfers.get(&number) else { return };
        let to = transfer.to;
        let index = transfer.message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index.0);
        let file = snapshot_file(index);

        // A server never replaces a database that it has received.
        let is_being_stored =
            |other: &SnapshotTransfer| other.to == to && other.stored == Some(index);
        let is_in_use = self.transfers.values().any(is_being_stored)
            || (self.monitors.file_history(to).received.contains(&file)
                && self.members[to].disk.inner.snapshot_image().len(&file) != Ok(None));
        let Some(export) = export.filter(|_| self.members[to].host.is_some() && !is_in_use) else {
            self.finish_transfer(number, false);
            return;
        };

        self.transfers.entry(number).and_modify(|transfer| transfer.stored = Some(index));
        self.trace.record(self.now, EventKind::Snapshot { node: to, index });

        let Member { disk, config, .. } = &mut self.members[to];
        match export.segments {
            Some(list) => member_files::store_segments(
                disk,
                number,
                &file,
                &config.rev_dir,
                &list,
                export.bytes,
            ),
            None => member_files::store_snapshot(disk, number, &file, export.bytes),
        }
        self.schedule_disk_completions(to);
    }

    /// Removes the segments of transfers that have failed, or that a node has refused.
    pub(super) fn remove_unneeded_segments(&mut self) {
        for node in 0..self.members.len() {
            let member = &self.members[node];
            let is_receiving = self.transfers.values().any(|transfer| transfer.to == node);
            if member.host.is_none() || is_receiving {
                continue;
            }

            let store = member.config.rev_dir.clone();
            let disk = member.disk.inner.clone();
            let names = disk.list(&store.parent()).unwrap_or_default();
            for id in names.iter().filter_map(|name| TransferId::of_dir(&store, name)) {
                if disk.len(&snapshot_file(id.index)) == Ok(None) {
                    self.next_call_id += 1;
                    member_files::remove_segments(
                        &mut self.members[node].disk,
                        self.next_call_id,
                        &id.dir(&store),
                    );
                    self.schedule_disk_completions(node);
                }
            }
        }
    }

    /// Handles the end of a batch that has stored a snapshot on `to`, or removed a part of one.
    pub(super) fn on_snapshot_stored(
        &mut self,
        to: usize,
        number: u64,
        result: &Result<(), DiskError>,
    ) {
        let ok = result.is_ok();
        if ok && let Some(transfer) = self.transfers.get(&number) {
            self.counts.snapshots += 1;
            let message = transfer.message.clone();
            self.trace.record(self.now, EventKind::Arrive { id: transfer.id, to });
            let index = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index.0);
            let file = snapshot_file(index);
            self.turn(to, NodeInput::SnapshotReceived { message, file });
        }

        // The sender may get no response although the snapshot is stored.
        let is_transfer = self.transfers.contains_key(&number);
        let lost_permille = self.options.lost_answer_permille;
        let is_lost =
            lost_permille > 0 && !self.is_healed && self.rng.chance_permille(lost_permille);
        self.finish_transfer(number, ok && !is_lost);

        match result {
            // A removal fails too if it is queued behind a write that does not fit.
            Err(DiskError::NoSpace { .. }) if self.members[to].host.is_some() => {
                member_files::remove_partial_snapshot(&mut self.members[to].disk, number);
                if is_transfer {
                    self.remove_unneeded_segments();
                }
                self.schedule_disk_completions(to);
            }
            Err(_) if is_transfer => {
                // The failed sync was in the simulator's own batch. The disk now rejects all
                // writes, but the node may not write, and so not notice, for a long time.
                self.counts.failed_syncs += 1;
                self.crash(to, true, 100_000);
            }
            Ok(()) | Err(_) => {}
        }
    }

    /// Ends a transfer, and reports the result to its sender.
    pub(super) fn finish_transfer(&mut self, number: u64, ok: bool) {
        let Some(transfer) = self.transfers.remove(&number) else { return };
        let (node, incarnation) = transfer.from;
        let input = NodeInput::SnapshotSent { peer: self.members[transfer.to].id, is_ok: ok };
        self.schedule(0, ScheduledEvent::Input { node, incarnation, input });
    }
}

fn snapshot_file(index: u64) -> FileName {
    FileName::new(format!("member/snap/{index:016x}.snap.db"))
}
