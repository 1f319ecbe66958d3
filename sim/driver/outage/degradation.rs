//! A disk fault on one member, while another that the quorum needs lags, repairs its store or is
//! cut off from it. That member must not wait for the faulty one, and the majority must take
//! writes.

use norn_harness::disruption::Disruption;

use super::{Checked, FOREVER_US, OutageRun, RECOVERY_TIMEOUT_US, violation};
use crate::driver::Cluster;
use crate::run_plan::outage::Degradation;

/// Election timeouts for which the member is down before the disk fault. With a small
/// `--snapshot-catchup-entries` it then needs a snapshot.
const DOWN_ELECTIONS: u64 = 4;
/// The most election timeouts between the disk fault and the member's return.
const RETURN_ELECTIONS_MAX: u64 = 3;

impl<C: Cluster> OutageRun<'_, C> {
    pub(super) fn degradation(&self) -> Option<Degradation> {
        let first = self.plan.disruptions.first();
        let is_of_disk = matches!(first, Some(Disruption::HangDisk | Disruption::FillDisk));
        self.plan.degradation.filter(|_| is_of_disk && self.healthy.len() >= 3)
    }

    /// Whether every quorum has a member that is down or faulty, for a while. An alarm is then due,
    /// and writes must succeed again when the member is back.
    pub(super) fn interrupts_quorum(&self) -> bool {
        let is_minority = self.victims.len() < self.healthy.len();

        self.returning.is_some() || (!self.victims.is_empty() && !is_minority)
    }

    pub(super) async fn check_degradation(&mut self, degradation: Degradation) -> Checked {
        let mut followers = self.healthy_followers();
        let first = self.rng.below(followers.len() as u64) as usize;
        followers.rotate_left(first);

        let member = followers[0];
        let hits_leader = self.plan.hits_leader || degradation == Degradation::IsCutOff;
        let faulty = if hits_leader { self.leader } else { followers[1] };
        self.cluster.note(member, || format!("outage: {degradation:?}"));

        // Without these, every quorum has the member or the faulty one.
        let spares = (self.healthy.len() - 1) / 2 - 1;
        for node in followers.into_iter().skip(2).take(spares) {
            self.add_victim(node, Disruption::Kill);
        }

        if degradation == Degradation::IsCutOff {
            self.cluster.disrupt(member, Disruption::RejectLeader, FOREVER_US);
            self.victims.push((member, Disruption::RejectLeader));
            self.add_victim(faulty, self.plan.disruptions[0]);
        } else {
            self.restart_during_disk_fault(member, faulty, degradation).await?;
        }

        self.wait_for_writes("A healthy majority elects a leader and accepts writes.").await?;
        self.wait_for_catch_up(member).await
    }

    /// Kills `member`, and starts it again after the disk fault of `faulty` has begun.
    async fn restart_during_disk_fault(
        &mut self,
        member: usize,
        faulty: usize,
        degradation: Degradation,
    ) -> Checked {
        let election_us = self.cluster.options().election_us();

        self.add_victim(member, Disruption::Kill);
        self.run_for(DOWN_ELECTIONS * election_us).await?;
        if degradation == Degradation::Repairs {
            self.cluster.lose_store(member);
        }

        self.add_victim(faulty, self.plan.disruptions[0]);
        let down_us = self.rng.between(1, RETURN_ELECTIONS_MAX * election_us);
        self.run_for(down_us).await?;

        self.victims.retain(|(node, _)| *node != member);
        self.cluster.end_disruption(member, Disruption::Kill);
        self.healthy.push(member);
        self.returning = Some(member);
        Ok(())
    }

    async fn wait_for_catch_up(&mut self, member: usize) -> Checked {
        let wanted = self.cluster.with_model(|model| model.applied);
        let from_us = self.cluster.now_us();

        loop {
            let members = self.cluster.members();
            let status =
                members.iter().find(|view| view.node == member).and_then(|view| view.status);
            if status.is_some_and(|status| status.applied >= wanted) {
                return Ok(());
            }

            if self.cluster.now_us() - from_us > RECOVERY_TIMEOUT_US {
                return violation("A lagging member catches up.", format!("{members:?}"));
            }
            self.step().await?;
        }
    }
}
