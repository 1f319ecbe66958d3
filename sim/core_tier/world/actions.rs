//! Applies a playground user's actions immediately.

use norn_node::NodeInput;

use super::World;
use crate::event_log::history::OpRequest;
use crate::run_plan::action::UserAction;

/// Duration of a user's action. It outlasts any run: only another action ends it.
const FOREVER_US: u64 = 1 << 60;

impl World {
    /// Carries out an action, which the playground has found to be possible.
    pub(crate) fn apply_action(&mut self, action: UserAction) {
        match action {
            UserAction::Cut(one, other) => {
                self.partition(vec![(one, other), (other, one)], FOREVER_US);
                self.write_at_leader([one, other]);
            }
            UserAction::Mend(one, other) => self.mend_link(one, other),
            UserAction::Kill(member) => self.crash(member, false, FOREVER_US),
            UserAction::Start(member) => self.start(member),
            UserAction::Pause(member) => self.pause(member, FOREVER_US),
            UserAction::Resume(member) => {
                self.members[member].paused_until = self.now;
                self.resume(member);
            }
            // With no capacity at all, the space that the member frees is taken too.
            UserAction::Fill(member) => self.limit_disk(member, 0, FOREVER_US),
            UserAction::Clear(member) => self.free_disk(member),
        }
    }

    /// Whether a client writes to a leader in its last second is a matter of chance. This write
    /// always shows what becomes of the entries of a leader that is cut off.
    fn write_at_leader(&mut self, members: [usize; 2]) {
        for index in members {
            let member = &self.members[index];
            let leads = member.host.as_ref().is_some_and(|host| host.node().raft().is_leader());

            if leads && member.paused_until <= self.now {
                let value = format!("cut-{}", self.ops.len()).into();
                self.submit_op(index, &OpRequest::Put { key: "cut".into(), value, lease: 0 });
            }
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
