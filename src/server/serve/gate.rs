//! Decides whether a member with data may open its node: it may be superseded, removed, a copy, or
//! a new cluster that must first look for the old one. See `docs/internals/membership.md`.

use norn_advice::{
    Activity, Directory, Lineage, Member, OVERRIDE_FLAG, Role, Source, advise, find_obstacle,
};
use norn_node::{Inspection, LogOrigin};

use crate::bootstrap::BootstrapError;
use crate::bootstrap::auto::Applicant;
use crate::bootstrap::auto::holding::{NewCluster, Verdict, survey_as_stopped};
use crate::bootstrap::protocol::{self, Origin, Report};
use crate::bootstrap::report;
use crate::bootstrap::survey::{Survey, data_of, own_urls};
use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::log::Log;
use crate::platform::runtime::disk::Reader;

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
    pub(super) inspection: &'a Inspection<Reader>,
    /// Whether a peer has told this process that its member was removed.
    pub(super) is_removed: bool,
}

impl Gate<'_> {
    /// Waits until the member may start, which may be never. The outcome is recorded in `lineage`,
    /// which the caller must save.
    pub(super) async fn pass(&self, lineage: &mut Lineage) -> Result<Admission, BootstrapError> {
        if self.is_removed
            && let Some(applicant) = self.applicant
        {
            let own = self.report(lineage, Activity::Removed);
            match applicant.stay_idle(self.dialer, &own, &[]).await {}
        }

        let is_restored = self.inspection.log_origin() == Some(LogOrigin::Restore);

        // The operator overrides the check, and any stop that an earlier start has recorded.
        if self.config.skips_cluster_check() {
            let text = format!("{OVERRIDE_FLAG} is set: remove it after this start");
            self.log.warn(&text, &[]);

            if let Some(successor) = lineage.successor.take() {
                lineage.rejected = Some(successor.cluster);
            }
            lineage.is_expired = false;

            return Ok(self.open_new_cluster(lineage, is_restored).await);
        }

        self.stop_if_recorded(lineage).await?;

        // An ordinary restart only has to rule out that the directory is a copy of a running
        // member's.
        if !is_restored && !self.config.force_new_cluster {
            lineage.is_contested = false;

            if let Some(applicant) = self.applicant {
                let own = self.report(lineage, Activity::Running);
                applicant.wait_while_duplicate(self.dialer, &own).await;
            }
            return Ok(Admission::Open);
        }

        // A restore or `--force-new-cluster` starts a new cluster, which must not run beside the
        // old one.
        if let Some(applicant) = self.applicant {
            let new = self.new_cluster(lineage);

            match applicant.check_new_cluster(self.dialer, &new).await {
                Verdict::Passed => {}
                Verdict::PassedUnsure => lineage.is_contested = true,
                Verdict::Contested => {
                    lineage.is_contested = true;
                    return Ok(Admission::StartOver);
                }
                Verdict::Expired if new.without_force.is_some() => {
                    lineage.has_used_force = true;
                    return Ok(Admission::StartOver);
                }
                Verdict::Expired => {
                    lineage.is_expired = true;
                    return Ok(Admission::StartOver);
                }
            }
        }

        Ok(self.open_new_cluster(lineage, is_restored).await)
    }

    /// Admits a new cluster, and records in `lineage` which cluster it replaces.
    async fn open_new_cluster(&self, lineage: &mut Lineage, is_restored: bool) -> Admission {
        self.record_force(lineage);

        if is_restored
            && !lineage.is_contested
            && self.has_outlived_source(lineage).await
            && let Some(source) = &mut lineage.source
        {
            source.supersede_at(&own_urls(self.config));
        }

        Admission::Open
    }

    fn report(&self, lineage: &Lineage, activity: Activity) -> Report {
        report::of_inspected(self.inspection, self.config, lineage, activity)
            .expect("the directory has data")
    }

    /// Keeps a member from serving if it has stopped for good at an earlier start.
    async fn stop_if_recorded(&self, lineage: &Lineage) -> Result<(), BootstrapError> {
        let (activity, elsewhere) = match &lineage.successor {
            Some(successor) => (Activity::Superseded, &successor.peer_urls[..]),
            None if lineage.is_expired => (Activity::Expired, &[][..]),
            None => return Ok(()),
        };
        let own = self.report(lineage, activity);

        if let Some(applicant) = self.applicant {
            match applicant.stay_idle(self.dialer, &own, elsewhere).await {}
        }

        let situation = survey_as_stopped(self.config, self.dialer, &own, elsewhere).await;
        Err(BootstrapError::Stopped(Box::new(advise(&situation))))
    }

    /// Describes the cluster that this member is about to start.
    fn new_cluster(&self, lineage: &Lineage) -> NewCluster {
        if !self.config.force_new_cluster {
            let report = self.report(lineage, Activity::Unchecked);
            return NewCluster { report, without_force: None, is_contested: lineage.is_contested };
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
        NewCluster { report, without_force, is_contested: lineage.is_contested }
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
        if own.members.iter().all(is_only_voter) && lineage.source.is_some() {
            return;
        }

        let mut source = Source::default();
        source.cluster = Some(own.cluster);
        source.member = Some(own.member);
        source.position = own.position;
        source.revision = own.revision;
        source.members = own.members;
        source.initial_state = own.initial_state;
        source.set_earlier(lineage.source.take());
        lineage.source = Some(source);
    }

    /// Whether this restored member replaces a cluster from which its data descends. It must have
    /// the peer URL of one of that cluster's members, and no peer may be an obstacle, for example
    /// by still serving or by having newer data. Unreachable peers do not count.
    async fn has_outlived_source(&self, lineage: &Lineage) -> bool {
        let Some(source @ Source { cluster: Some(cluster), .. }) = &lineage.source else {
            return false;
        };
        if !source.ancestors().any(|ancestor| ancestor.had_member_at(&own_urls(self.config))) {
            return false;
        }

        // With `auto` and `join`, the check of the new cluster has just queried those members and
        // found no obstacle, so they are not queried again.
        if self.applicant.is_some() && !self.config.skips_cluster_check() {
            return true;
        }

        let mut survey = Survey::of_list(self.config, self.dialer);
        survey.origin = Some(Origin::of_cluster(*cluster));
        survey.add_replaced_members(source);

        let own =
            data_of(&self.report(lineage, Activity::Unchecked)).expect("the directory has data");
        let situation = survey.run(Directory::Data(own)).await;
        find_obstacle(&situation).is_none()
    }
}
