//! Applies a playground user's actions immediately.

use norn_node::NodeInput;

use super::World;
use crate::run_plan::action::UserAction;

/// Duration of a user's action. It outlasts any run: only another action ends it.
const FOREVER_US: u64 = 1 << 60;

impl World {
    /// Carries out an action. Actions on members that do not exist are ignored.
    pub(crate) fn apply_action(&mut self, action: UserAction) {
        let exists = |member: usize| member < self.members.len();

        match action {
            UserAction::Cut(one, other) | UserAction::Mend(one, other)
                if !exists(one) || !exists(other) => {}
            UserAction::Cut(one, other) => {
                self.partition(vec![(one, other), (other, one)], FOREVER_US);
            }
            UserAction::Mend(one, other) => self.mend_link(one, other),
            UserAction::Kill(member)
            | UserAction::Start(member)
            | UserAction::Pause(member)
            | UserAction::Resume(member)
            | UserAction::Fill(member)
            | UserAction::Clear(member)
                if !exists(member) => {}
            UserAction::Kill(member) if self.members[member].host.is_some() => {
                self.crash(member, false, FOREVER_US);
            }
            UserAction::Kill(_) => {}
            UserAction::Start(member) => self.start(member),
            UserAction::Pause(member) => self.pause(member, FOREVER_US),
            UserAction::Resume(member) => {
                self.members[member].paused_until = self.now;
                self.resume(member);
            }
            UserAction::Fill(member) => {
                let used_bytes = self.members[member].disk.inner.used_bytes();
                self.limit_disk(member, used_bytes, FOREVER_US);
            }
            UserAction::Clear(member) => self.free_disk(member),
        }
    }

    fn mend_link(&mut self, one: usize, other: usize) {
        self.network.restore_link(one, other);

        for (from, to) in [(one, other), (other, one)] {
            let input = NodeInput::PeerActive { peer: self.members[to].id, is_active: true };
            self.deliver_input_later(from, input);
        }
    }

    pub(crate) fn is_cut(&self, one: usize, other: usize) -> bool {
        self.network.is_cut(one, other)
    }
}
