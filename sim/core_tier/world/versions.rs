//! Downgrades: an operator enables a downgrade to the previous version, and cancels it again.

use norn_node::{Method, NodeInput};

use super::{CallPurpose, ScheduledEvent, World};
use crate::checkers::invariants::versions;
use crate::driver::operator::{DOWNGRADE_INTERVAL_US, toggle_downgrade};

/// Time allowed for the cluster to reach the new version. The leader checks the members' versions
/// every four seconds, and there may be an election first.
const RECOVERY_TIMEOUT_US: u64 = 30_000_000;

impl World {
    pub(super) fn toggle_downgrade(&mut self) {
        if self.is_healed {
            return;
        }
        let pause = self.rng.heavy_tailed(DOWNGRADE_INTERVAL_US);
        self.schedule(pause, ScheduledEvent::Version);
        let node = self.rng.below(self.members.len() as u64) as usize;
        let Some(host) = &self.members[node].host else { return };
        let body = toggle_downgrade(host.node().downgrade_target().is_some());
        self.call(node, CallPurpose::Change, Method::Downgrade, body);
    }

    /// Cancels all downgrades, and checks that the cluster reaches the version that all members
    /// run.
    pub fn check_version_recovers(&mut self) {
        let from = self.now;
        // Real servers poll each other's versions periodically.
        for node in 0..self.members.len() {
            let others = self.members.iter().filter(|other| other.is_member);
            let versions_known = others.map(|other| (other.id, Some(other.version)));
            let versions_known = versions_known
                .map(|(id, version)| NodeInput::PeerVersion { peer: id, version })
                .collect();
            self.turns(node, versions_known);
        }
        while self.failure.is_none() {
            let running = self.members.iter().enumerate().filter(|(_, member)| member.is_member);
            let running =
                running.filter_map(|(at, member)| Some((at, member.host.as_ref()?.node())));
            let (mut behind, mut leader) = (None, None);
            for (at, node) in running {
                if !versions::is_newest(node.cluster_version()) {
                    behind = Some(versions::stale_version_failure(at, node.cluster_version()));
                }
                if node.is_leader() && node.downgrade_target().is_some() {
                    leader = Some(at);
                }
            }
            let Some(behind) = behind else { return };
            if self.now > from + RECOVERY_TIMEOUT_US {
                return self.fail(behind);
            }
            if let Some(leader) = leader {
                self.call(leader, CallPurpose::Change, Method::Downgrade, toggle_downgrade(true));
            }
            self.run_until(self.now + 500_000);
        }
    }
}
