//! Decides whether a member with data may open its node: it may be superseded, removed, a copy, or
//! a new cluster that must first look for the old one. See `docs/internals/membership.md`.

use norn_membership::{
    Activity, EpochStart, Lineage, Member, OVERRIDE_FLAG, Role, Verdict, advise, decide,
};
use norn_node::{Inspection, LogOrigin};

use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::log::Log;
use crate::membership::BootstrapError;
use crate::membership::auto::Applicant;
use crate::membership::auto::holding::{NewCluster, survey_as_stopped};
use crate::membership::protocol::{self, Report};
use crate::membership::report;
use crate::membership::survey::{claimed_urls, data_of, own_urls};

/// How the start continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Open,
    /// The lineage has changed in a way that requires the start to begin again.
    StartOver,
}

/// A member whose directory has data, before its node is opened.
pub(super) struct Gate<'a> {
    pub(super) config: &'a MemberConfig,
    pub(super) log: &'a Log,
    pub(super) dialer: &'a Dialer,
    /// The state of a member that may wait for its peers. `None` with `--initial-cluster-state=new`
    /// and `existing`, with which a member never waits.
    pub(super) applicant: Option<&'a Applicant>,
    pub(super) inspection: &'a Inspection,
    /// Whether a peer has told this process that its member was removed.
    pub(super) is_removed: bool,
}

impl Gate<'_> {
    /// Waits until the member may start, which may be never. The outcome is recorded in `lineage`,
    /// which the caller must save.
    pub(super) async fn pass(&self, lineage: &mut Lineage) -> Result<Admission, BootstrapError> {
        if lineage.is_rehearsal && !self.config.flags.is_set("listen-client-urls") {
            return Err(BootstrapError::OpenRehearsal { data_dir: self.config.data_dir.clone() });
        }

        if self.is_removed
            && let Some(applicant) = self.applicant
        {
            let own = self.report(lineage, Activity::Removed);
            match applicant.stay_idle(self.dialer, &own, lineage).await {}
        }

        let is_restored = self.inspection.log_origin() == Some(LogOrigin::Restore);

        // A forced member leaves the leader that has contradicted it.
        lineage.has_diverged &= !self.config.force_new_cluster;

        // The operator overrides the check, and any stop that an earlier start has recorded.
        if self.config.skips_cluster_check() {
            let text = format!("{OVERRIDE_FLAG} is set: remove it after this start");
            self.log.warn(&text, &[]);

            if let Some(successor) = lineage.successor.take() {
                lineage.rejected = Some(successor.cluster);
            }
            lineage.is_expired = false;
            lineage.has_diverged = false;

            return Ok(self.open_new_cluster(lineage, is_restored).await);
        }

        self.stop_if_recorded(lineage).await?;

        // An ordinary restart only has to rule out that the directory is a copy of a running
        // member's.
        if !is_restored && !self.config.force_new_cluster {
            if let Some(applicant) = self.applicant {
                let own = self.report(lineage, Activity::Running);
                applicant.wait_while_duplicate(self.dialer, &own).await;
            }
            return Ok(Admission::Open);
        }

        // A restore or `--force-new-cluster` starts a new cluster, which must not run beside the
        // old one.
        if let Some(applicant) = self.applicant
            && !applicant.check_new_cluster(self.dialer, &self.new_cluster(lineage)).await
        {
            // A member whose flag has expired still has its old data, and runs on with that.
            if self.config.force_new_cluster {
                lineage.has_used_force = true;
            } else {
                lineage.is_expired = true;
            }
            return Ok(Admission::StartOver);
        }

        Ok(self.open_new_cluster(lineage, is_restored).await)
    }

    /// Admits a new cluster, and records in `lineage` which cluster it replaces.
    async fn open_new_cluster(&self, lineage: &mut Lineage, is_restored: bool) -> Admission {
        let is_successor = is_restored
            && !lineage.is_copy()
            && !lineage.is_contested
            && self.has_outlived_source(lineage).await;

        if is_successor && let Some(start) = &mut lineage.epoch_start {
            start.take_over_at(&claimed_urls(self.config, start));
        }
        self.record_force(lineage);

        Admission::Open
    }

    fn report(&self, lineage: &Lineage, activity: Activity) -> Report {
        report::of_inspected(self.inspection, self.config, lineage, activity)
            .expect("the directory has data")
    }

    /// Keeps a member from serving if it has stopped for good at an earlier start.
    async fn stop_if_recorded(&self, lineage: &Lineage) -> Result<(), BootstrapError> {
        let activity = match &lineage.successor {
            Some(_) => Activity::Superseded,
            None if lineage.has_diverged => Activity::Superseded,
            None if lineage.is_expired => Activity::Expired,
            None => return Ok(()),
        };
        let own = self.report(lineage, activity);

        if let Some(applicant) = self.applicant {
            match applicant.stay_idle(self.dialer, &own, lineage).await {}
        }

        let situation = survey_as_stopped(self.config, self.dialer, &own, lineage).await;
        Err(BootstrapError::Stopped(Box::new(advise(&situation))))
    }

    /// Describes the cluster that this member is about to start.
    fn new_cluster(&self, lineage: &Lineage) -> NewCluster {
        if !self.config.force_new_cluster {
            let report = self.report(lineage, Activity::Unchecked);
            return NewCluster { report, without_force: None };
        }

        // The member reports the cluster as it will be after it is forced: with itself as the only
        // member.
        let mut forced = lineage.clone();
        self.record_force(&mut forced);

        let mut report = self.report(&forced, Activity::Unchecked);
        if let protocol::Directory::Initialized(cluster) = &mut report.directory {
            cluster.members.retain(|member| member.id == report.id);
        }

        let without_force = Some(self.report(lineage, Activity::Running));
        NewCluster { report, without_force }
    }

    /// Records the cluster that `--force-new-cluster` is about to leave.
    fn record_force(&self, lineage: &mut Lineage) {
        if !self.config.force_new_cluster {
            return;
        }

        let own =
            data_of(&self.report(lineage, Activity::Running)).expect("the directory has data");
        let is_only_voter = |member: &Member| member.id == own.member && member.role == Role::Voter;
        // If this is already the only member, the flag separates it from no other. It keeps the
        // record of the cluster from which it originally came.
        if own.members.iter().all(is_only_voter) && lineage.epoch_start.is_some() {
            return;
        }

        lineage.epoch_start = Some(EpochStart::forced(own.epoch(), &own_urls(self.config)));
    }

    /// Whether this restored member replaces a cluster from which its data descends. It must have
    /// the peer URL of one of that cluster's members, and pass the check of a new cluster.
    async fn has_outlived_source(&self, lineage: &Lineage) -> bool {
        let is_in_place =
            |start: &EpochStart| start.source.had_member_at(&claimed_urls(self.config, start));
        if !lineage.epoch_start.as_ref().is_some_and(is_in_place) {
            return false;
        }

        // With `auto` and `join`, the member has just passed that check.
        if self.applicant.is_some() && !self.config.skips_cluster_check() {
            return true;
        }

        // Members that are restored together do not respond before they have got past this point,
        // so they must not wait for each other. They serve only if most of them were restored.
        let new = self.new_cluster(lineage);
        let own = data_of(&new.report).expect("the directory has data");
        let mut survey = new.survey(self.config, self.dialer);
        survey.skip_members(&own.members);

        decide(&new.situation(&mut survey).await) == Verdict::Serve
    }
}
