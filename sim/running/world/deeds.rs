//! Applies a playground user's actions immediately.

use norn_node::Input;

use super::World;
use crate::planning::deed::Deed;

/// Duration of a user's action. It outlasts any run: only another action ends it.
const FOREVER_US: u64 = 1 << 60;

impl World {
    /// Carries out an action. Actions on members that do not exist are ignored.
    pub fn suffer(&mut self, deed: Deed) {
        let is_there = |member: usize| member < self.members.len();
        match deed {
            Deed::Cut(one, other) | Deed::Mend(one, other)
                if !is_there(one) || !is_there(other) => {}
            Deed::Cut(one, other) => self.cut(vec![(one, other), (other, one)], FOREVER_US),
            Deed::Mend(one, other) => {
                self.network.mend_link(one, other);
                for (from, to) in [(one, other), (other, one)] {
                    let id = self.members[to].id;
                    self.tell_later(from, Input::PeerActive { id, active: true });
                }
            }
            Deed::Kill(member)
            | Deed::Start(member)
            | Deed::Pause(member)
            | Deed::Resume(member)
            | Deed::Fill(member)
            | Deed::Clear(member)
                if !is_there(member) => {}
            Deed::Kill(member) if self.members[member].host.is_some() => {
                self.crash(member, false, FOREVER_US);
            }
            Deed::Kill(_) => {}
            Deed::Start(member) => self.start(member),
            Deed::Pause(member) => self.pause(member, FOREVER_US),
            Deed::Resume(member) => {
                self.members[member].paused_until = self.now;
                self.resume(member);
            }
            Deed::Fill(member) => {
                let disk = &self.members[member].disk.inner;
                disk.limit_bytes(Some(disk.used_bytes()));
            }
            Deed::Clear(member) => self.members[member].disk.inner.limit_bytes(None),
        }
    }

    pub fn is_cut(&self, one: usize, other: usize) -> bool {
        self.network.is_cut(one, other)
    }
}
