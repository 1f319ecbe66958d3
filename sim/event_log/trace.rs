//! The trace of a run: a running hash and counts of all events, and optionally their records.

use bytes::Bytes;
use norn_node::Error;

use crate::event_log::fault_log::FaultLog;
use crate::event_log::record::{EventKind, NodeStatus, TraceRecord};
use crate::event_log::tally::EventCounts;
use crate::rng::mix;

pub(crate) struct Trace {
    pub(crate) hash: u64,
    pub(crate) tally: EventCounts,
    pub records: Option<Vec<TraceRecord>>,
    /// Last state of each member.
    statuses: Vec<NodeStatus>,
    pub(crate) faults: FaultLog,
}

impl Trace {
    pub(crate) fn new(keeps_records: bool) -> Trace {
        let records = keeps_records.then(Vec::new);
        Trace {
            hash: 0,
            tally: EventCounts::default(),
            records,
            statuses: Vec::new(),
            faults: FaultLog::default(),
        }
    }

    pub(crate) fn record(&mut self, at: u64, kind: EventKind) {
        self.record_with_detail(at, kind, String::new);
    }

    /// Records an event with a detail text. The text is only built if records are kept, and is not
    /// part of the hash.
    pub(crate) fn record_with_detail(
        &mut self,
        at: u64,
        kind: EventKind,
        detail: impl FnOnce() -> String,
    ) {
        // Each number has its own factor, so that the hash also shows which of them changed.
        let [a, b, c, d] = kind.hash_words();
        let words = a.wrapping_mul(0x9fb2_1c65_1e98_df25)
            ^ b.wrapping_mul(0xd6e8_feb8_6659_fd93).rotate_left(23)
            ^ c.wrapping_mul(0xa076_1d64_78bd_642f).rotate_left(41)
            ^ d.wrapping_mul(0xe703_7ed1_a0b4_28db).rotate_left(11);
        self.fold(words.wrapping_add(at.wrapping_mul(0x8ebc_6af0_9c88_c6e3)));
        self.tally.count(&kind);
        self.faults.on_event(at, &kind);
        if let Some(records) = &mut self.records {
            records.push(TraceRecord { at, what: kind, more: detail() });
        }
    }

    /// Adds a response, or any other bytes, to the hash.
    pub(crate) fn fold_bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        let words = words.iter().map(|word| u64::from_le_bytes(*word));
        let words = words.chain(rest.iter().map(|byte| u64::from(*byte)));
        self.fold(words.fold(0, |sum: u64, word| {
            (sum ^ word).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(29)
        }));
    }

    pub(crate) fn fold_response(&mut self, result: &Result<Bytes, Error>) {
        match result {
            Ok(body) => self.fold_bytes(body),
            Err(error) => self.fold(error.code() as u64),
        }
    }

    pub(crate) fn fold(&mut self, word: u64) {
        self.hash = mix(self.hash.wrapping_add(0x9e37_79b9_7f4a_7c15) ^ word);
    }

    /// Adds the state of a member after a turn. It is recorded only if it changed, but every turn
    /// is part of the hash.
    pub(crate) fn record_status(&mut self, at: u64, node: usize, place: NodeStatus) {
        self.faults.on_turn(at, node, &place);

        if self.statuses.len() <= node {
            self.statuses.resize(node + 1, NodeStatus::default());
        }
        let before = std::mem::replace(&mut self.statuses[node], place);
        if before != place {
            if before.role != place.role || before.id == 0 {
                self.tally.roles[usize::from(place.role)] += 1;
            }
            self.record(at, EventKind::Place { node, place });
        } else {
            self.fold(at ^ (node as u64) << 56);
        }
    }
}
