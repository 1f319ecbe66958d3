//! Runs the monitors of Raft after each turn.

use norn_harness::failure::CheckResult;
use norn_replica::member::{Output, PeerMessage};

use super::World;
use super::machines::{Process, Token};
use crate::plan::HEARTBEAT_US;

impl World<'_> {
    /// They also check that no job delays a heartbeat or an election.
    pub(super) fn check_raft(&mut self, node: usize, outputs: &[Output<Token>]) -> CheckResult {
        let now_ms = (self.local_time(node) / self.plan.time_scale).as_millis() as u64;
        let Process { member, monitors, queries, .. } =
            self.machines[node].process.as_mut().expect("the member has not failed");
        let raft = member.raft();

        for output in outputs {
            if let Output::Send(_, PeerMessage::Raft(message)) = output {
                monitors.traffic.sent.push(message.clone());
            }
        }

        // The only voter does not wait for an election timeout.
        monitors.traffic.may_campaign_early = raft.membership().voters.incoming == [raft.id()];
        monitors.check(raft, now_ms, HEARTBEAT_US / 1_000, &mut self.committed)?;

        for arrived in queries.values_mut() {
            arrived.get_or_insert(monitors.last_turn());
        }

        for output in outputs {
            if let Output::Respond(token, response) = output
                && let Some(arrived) = queries.remove(token).flatten()
                && response.result.is_ok()
            {
                monitors.check_read(arrived, raft.applied())?;
            }
        }
        Ok(())
    }
}
