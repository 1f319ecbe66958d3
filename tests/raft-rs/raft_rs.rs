//! A group of raft-rs nodes.

use bytes::Bytes;
use raft::prelude::{Config, Entry, Message, MessageType, RawNode, Storage as _};
use raft::storage::MemStorage;

use crate::{Group, LOG_ENTRIES_MAX, MESSAGE_BYTES_MAX, VOTERS};

pub(crate) struct Nodes {
    nodes: [RawNode<MemStorage>; 3],
    in_flight: Vec<Message>,
    applied_bytes: u64,
}

fn start(id: u64) -> RawNode<MemStorage> {
    let storage = MemStorage::new_with_conf_state((VOTERS, []));
    let config = Config { max_size_per_msg: MESSAGE_BYTES_MAX, ..Config::new(id) };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, storage, &logger).expect("a valid configuration")
}

fn payload_bytes(entries: &[Entry]) -> u64 {
    entries.iter().map(|entry| entry.data.len() as u64).sum()
}

impl Nodes {
    fn run_until_idle(&mut self) {
        loop {
            for node in &mut self.nodes {
                while node.has_ready() {
                    let mut ready = node.ready();
                    let mut storage = node.store().wl();
                    if let Some(hard_state) = ready.hs() {
                        storage.set_hardstate(hard_state.clone());
                    }
                    storage.append(ready.entries()).expect("consecutive entries");
                    drop(storage);
                    self.in_flight.extend(ready.take_messages());
                    self.in_flight.extend(ready.take_persisted_messages());
                    self.applied_bytes += payload_bytes(ready.committed_entries());
                    let mut rest = node.advance(ready);
                    self.in_flight.extend(rest.take_messages());
                    self.applied_bytes += payload_bytes(rest.committed_entries());
                    node.advance_apply();
                }
            }
            if self.in_flight.is_empty() {
                return;
            }
            for message in self.in_flight.drain(..) {
                self.nodes[message.to as usize - 1].step(message).expect("a member's message");
            }
        }
    }
}

impl Group for Nodes {
    fn elect() -> Nodes {
        let mut group = Nodes { nodes: VOTERS.map(start), in_flight: Vec::new(), applied_bytes: 0 };
        group.nodes[0].campaign().expect("a voter");
        group.run_until_idle();
        group
    }

    /// `RawNode::propose` takes one entry and copies it, so this steps the message that it would.
    fn replicate(&mut self, payload: &Bytes, count: u64) {
        let entry = Entry { data: payload.clone(), ..Entry::default() };
        let proposal = Message {
            msg_type: MessageType::MsgPropose,
            from: VOTERS[0],
            entries: vec![entry; count as usize].into(),
            ..Message::default()
        };
        self.nodes[0].step(proposal).expect("the leader takes proposals");
        self.run_until_idle();
        for node in &self.nodes {
            let applied = node.raft.raft_log.applied;
            let storage = node.store();
            if applied >= storage.first_index().expect("a log") + LOG_ENTRIES_MAX {
                storage.wl().compact(applied).expect("an index in the log");
            }
        }
    }

    fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }
}
