//! Messages that arrive late or twice, and turns that have many inputs.
//!
//! Without these faults, each turn has one input, and its outputs are taken before the next one.

use norn_raft::MessageKind;

use super::FaultyCluster;

/// A longer delay is a pause.
const TURN_DELAY_STEPS_MAX: u64 = 5;

impl FaultyCluster<'_> {
    /// Holds back a message that is in flight, or a copy of it.
    pub(super) fn delay_message(&mut self, position: usize) {
        let network = &mut self.cluster.network;
        let Some(message) = network.get(position).cloned() else { return };

        // A proposal that arrives twice would be two proposals. No transport duplicates one.
        if message.kind == MessageKind::Prop || self.rng.chance_permille(500) {
            network.remove(position);
        }

        self.record("delay a message to", message.to.0);
        self.late_messages.push(message);
    }

    pub(super) fn deliver_late_message(&mut self) {
        if self.late_messages.is_empty() {
            return;
        }

        let position = self.rng.below(self.late_messages.len() as u64) as usize;
        let message = self.late_messages.swap_remove(position);
        self.record("deliver a late message to", message.to.0);

        self.cluster.network.push_front(message);
        self.cluster.deliver();
    }

    /// The inputs of the next few steps reach the member in one turn, as after a slow one.
    pub(super) fn delay_turn(&mut self, member: u64) {
        self.record("delay the turn of", member);

        self.cluster.delayed_turns.entry(member).or_default();
        self.steps_until_turn = self.rng.between(1, TURN_DELAY_STEPS_MAX);
    }

    pub(super) fn count_down_to_turn(&mut self) {
        match self.steps_until_turn {
            0 => self.run_delayed_turns(),
            _ => self.steps_until_turn -= 1,
        }
    }

    /// The inputs of a paused member keep waiting.
    pub(super) fn run_delayed_turns(&mut self) {
        for member in self.running().collect::<Vec<_>>() {
            if let Some(inputs) = self.cluster.delayed_turns.remove(&member) {
                self.record("run the delayed turn of", member);
                self.cluster.run_turn(member, inputs);
            }
        }
    }
}
