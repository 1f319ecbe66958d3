//! The trace of a run: a running hash and counts of all events, and optionally their records.

use crate::fault_log::FaultLog;
use crate::record::{EventKind, NodeStatus, TraceRecord};
use crate::rng::mix;
use crate::tally::EventCounts;

pub struct Trace {
    pub hash: u64,
    pub tally: EventCounts,
    pub records: Option<Vec<TraceRecord>>,
    /// Last state of each member.
    statuses: Vec<NodeStatus>,
    pub faults: FaultLog,
    /// The member whose turn runs, with its inputs and outputs as text. Only if records are kept.
    turn: Option<(usize, String)>,
}

impl Trace {
    pub fn new(keeps_records: bool) -> Trace {
        let records = keeps_records.then(Vec::new);
        Trace {
            hash: 0,
            tally: EventCounts::default(),
            records,
            statuses: Vec::new(),
            faults: FaultLog::default(),
            turn: None,
        }
    }

    pub fn record(&mut self, at: u64, kind: EventKind) {
        self.record_with_detail(at, kind, String::new);
    }

    /// Records an event with a detail text. The text is only built if records are kept, and is not
    /// part of the hash.
    pub fn record_with_detail(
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

    /// Remembers what a member is handling, for the case that this violates an invariant.
    pub fn begin_turn(&mut self, node: usize, inputs: impl Iterator<Item = String>) {
        if self.records.is_some() {
            let lines = inputs.map(|input| format!("n{} was handling: {input}\n", node + 1));
            self.turn = Some((node, lines.collect()));
        }
    }

    pub fn add_outputs(&mut self, outputs: impl Iterator<Item = String>) {
        if let Some((node, text)) = &mut self.turn {
            text.extend(outputs.map(|output| format!("n{} has produced: {output}\n", *node + 1)));
        }
    }

    pub fn end_turn(&mut self) {
        self.turn = None;
    }

    /// Records the turn that runs, if there is one, as the cause of a failure.
    pub fn record_violation(&mut self, at: u64) {
        if let (Some((node, more)), Some(records)) = (self.turn.take(), &mut self.records) {
            records.push(TraceRecord { at, what: EventKind::Violation { node }, more });
        }
    }

    /// Adds a response, or any other bytes, to the hash.
    pub fn fold_bytes(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        let words = words.iter().map(|word| u64::from_le_bytes(*word));
        let words = words.chain(rest.iter().map(|byte| u64::from(*byte)));
        self.fold(words.fold(0, |sum: u64, word| {
            (sum ^ word).wrapping_mul(0x9fb2_1c65_1e98_df25).rotate_left(29)
        }));
    }

    pub fn fold(&mut self, word: u64) {
        self.hash = mix(self.hash.wrapping_add(0x9e37_79b9_7f4a_7c15) ^ word);
    }

    /// Adds the state of a member after a turn. It is recorded only if it changed, but every turn
    /// is part of the hash.
    pub fn record_status(&mut self, at: u64, node: usize, place: NodeStatus) {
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
