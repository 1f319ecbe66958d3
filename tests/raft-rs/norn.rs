//! A group of `norn-raft` nodes.

use bytes::Bytes;
use norn_raft::{
    ConfState, Config, HardState, Index, MemStorage, Message, NodeId, RawNode, Snapshot, Term,
};

use crate::{Group, LOG_ENTRIES_MAX, MESSAGE_BYTES_MAX, VOTERS};

pub(crate) struct Nodes {
    nodes: [RawNode; 3],
    in_flight: Vec<Message>,
    applied_bytes: u64,
}

fn start(id: u64) -> RawNode {
    let conf_state = ConfState { voters: VOTERS.map(NodeId).into(), ..ConfState::default() };
    let snapshot = Snapshot { index: Index(1), term: Term(1), data: Bytes::new(), conf_state };
    let hard_state = HardState { term: Term(1), commit: Index(1), ..HardState::default() };
    let storage = MemStorage::recovered(snapshot, hard_state, Vec::new());
    let config = Config { message_bytes_max: MESSAGE_BYTES_MAX, ..Config::new(NodeId(id), id) };
    RawNode::new(config, storage).expect("a valid configuration")
}

impl Nodes {
    fn run_until_idle(&mut self) {
        loop {
            for node in &mut self.nodes {
                while node.has_ready() {
                    let mut ready = node.ready();
                    if let Some(hard_state) = ready.hard_state {
                        node.storage_mut().set_hard_state(hard_state);
                    }
                    node.storage_mut().append(ready.entries);
                    self.in_flight.append(&mut ready.messages);
                    let sizes = ready.committed_entries.iter().map(|entry| entry.data.len() as u64);
                    self.applied_bytes += sizes.sum::<u64>();
                    node.advance();
                }
            }
            if self.in_flight.is_empty() {
                return;
            }
            for message in self.in_flight.drain(..) {
                self.nodes[message.to.0 as usize - 1].step(message).expect("a member's message");
            }
        }
    }
}

impl Group for Nodes {
    fn elect() -> Nodes {
        let mut group = Nodes { nodes: VOTERS.map(start), in_flight: Vec::new(), applied_bytes: 0 };
        group.nodes[0].campaign();
        group.run_until_idle();
        group
    }

    fn replicate(&mut self, payload: &Bytes, count: u64) {
        let batch = vec![payload.clone(); count as usize];
        self.nodes[0].propose_batch(batch).expect("the leader takes proposals");
        self.run_until_idle();
        for node in &mut self.nodes {
            let applied = node.applied();
            if applied.0 >= node.storage_mut().first_index().0 + LOG_ENTRIES_MAX {
                node.storage_mut().compact(applied).expect("an index in the log");
            }
        }
    }

    fn applied_bytes(&self) -> u64 {
        self.applied_bytes
    }
}
