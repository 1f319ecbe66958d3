//! The waits of a member that has data, before its node is opened: the check of a new cluster, and
//! the states in which it stays idle.

use std::convert::Infallible;
use std::time::Duration;

use norn_membership::{Activity, Advice, Directory, Lineage, Situation, Verdict, advise, decide};

use super::Applicant;
use crate::config::MemberConfig;
use crate::connections::dialer::{Dialer, RESPONSE_TIMEOUT};
use crate::membership::protocol::{self, Origin, Report, Sender};
use crate::membership::report;
use crate::membership::survey::{Survey, data_of, own_urls};
use crate::platform::runtime::time;

/// Pause between two surveys of a member that waits for its operator.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for connecting to the member's own URLs, when a restart looks for another server with
/// its member ID. It delays only a member whose own URL does not lead to it, as with a stale DNS
/// record.
const DUPLICATE_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);

/// A cluster that is about to serve for the first time.
pub(crate) struct NewCluster {
    /// The report with which the member responds to queries during the check.
    pub(crate) report: Report,
    /// With `--force-new-cluster`, the report that the member would send without that flag.
    pub(crate) without_force: Option<Report>,
}

impl NewCluster {
    /// Prepares a survey of the list, and of the members that this cluster replaces.
    pub(crate) fn survey<'a>(&self, config: &'a MemberConfig, dialer: &'a Dialer) -> Survey<'a> {
        let mut survey = Survey::of_list(config, dialer);
        if let Some(start) = &self.report.epoch_start() {
            survey.origin = start.source.cluster.map(Origin::of_cluster);
            survey.add_replaced_members(start);
        }

        survey
    }

    /// Runs one round of the check. The servers that have called a peer join the next round.
    pub(crate) async fn situation(&self, survey: &mut Survey<'_>) -> Situation {
        let own = data_of(&self.report).expect("a new cluster has data");

        // The sender ID 0 names no member, so no peer reports the sender as removed.
        let round = survey.query(Sender { id: 0, claims: false }).await;

        let mut situation = survey.complete(Directory::Data(own), &round).await;
        situation.without_force = self.without_force.as_ref().and_then(data_of);

        survey.add_callers(&round);
        situation
    }
}

impl Applicant {
    /// Waits until two consecutive rounds find no obstacle to a new cluster, or one finds that it
    /// must give up. Returns whether it may serve.
    ///
    /// Two servers may be checking at once:
    /// 1. Each responds to queries before it sends its first.
    /// 2. Each reports [`Activity::Confirming`] from before its second round until it serves.
    /// 3. So the server whose second round is later finds the other confirming or leading,
    ///    and waits.
    pub(crate) async fn check_new_cluster(&self, dialer: &Dialer, new: &NewCluster) -> bool {
        let mut survey = new.survey(&self.config, dialer);
        let mut activity = Activity::Unchecked;

        loop {
            self.hold(&new.report, activity);

            if let Err(error) = self.own_urls.prove(dialer, &own_urls(&self.config)).await {
                self.status.advise(Advice::for_unproved_url(&self.config.name, error));
                time::sleep(SURVEY_INTERVAL).await;
                continue;
            }

            let situation = new.situation(&mut survey).await;
            let peers = situation.describe_peers();
            let fields = [("peers", (&peers).into())];

            match decide(&situation) {
                Verdict::Serve if activity == Activity::Confirming => {
                    self.log.info("starting a new cluster", &fields);
                    return true;
                }
                Verdict::Serve => activity = Activity::Confirming,
                Verdict::GiveUp => {
                    let text = "giving up, because this member would start a second cluster or \
                                lose newer data";
                    self.log.warn(text, &fields);
                    return false;
                }
                _ => {
                    activity = Activity::Unchecked;
                    self.hold(&new.report, activity);
                    self.status.advise(advise(&situation));
                    time::sleep(SURVEY_INTERVAL).await;
                }
            }
        }
    }

    /// Waits while another server runs as this member, at the member's registered URLs. This
    /// directory is then a copy, and the member's votes would count twice.
    pub(crate) async fn wait_while_duplicate(&self, dialer: &Dialer, own: &Report) {
        let Some(data) = data_of(own) else { return };
        let Some(member) = data.members.iter().find(|member| member.id == own.id) else { return };

        let origin = Origin::of_cluster(data.cluster);
        let sender = Sender { id: own.id, claims: false };
        let impatient = dialer.with_connect_timeout(DUPLICATE_CONNECT_TIMEOUT);
        let mut is_copy = false;

        loop {
            let urls = &member.peer_urls;
            let query = protocol::query(&impatient, &self.config, urls, sender, Some(&origin));
            let response = time::timeout(RESPONSE_TIMEOUT, query).await.ok();

            // Once the original has responded, its silence proves nothing. This server is a copy
            // until the URLs are shown to lead to it.
            match &response {
                Some(Ok(report)) => {
                    let is_same = |other: &norn_membership::Data| {
                        (other.cluster, other.member) == (data.cluster, data.member)
                    };
                    if data_of(report).as_ref().is_some_and(is_same) {
                        is_copy = true;
                    }
                }
                Some(Err(_)) if is_copy => {
                    is_copy = self.own_urls.prove(dialer, urls).await.is_err();
                }
                _ => {}
            }
            if !is_copy {
                return;
            }

            let cause = format!("{}: another server runs as member {:x}", urls.join(","), own.id);
            self.status.advise(Advice::for_unproved_url(&self.config.name, cause));
            time::sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Serves nothing, and keeps reporting why.
    pub(crate) async fn stay_idle(
        &self,
        dialer: &Dialer,
        own: &Report,
        lineage: &Lineage,
    ) -> Infallible {
        self.held.replace(Some(own.clone()));

        loop {
            let situation = survey_as_stopped(&self.config, dialer, own, lineage).await;
            self.status.advise(advise(&situation));
            time::sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Responds to queries that the member's files are unusable.
    pub(crate) fn hold_unusable(&self) {
        let details = report::details(&self.config);

        self.has_data.set(true);
        self.held.replace(Some(Report {
            id: 0,
            directory: protocol::Directory::Unusable,
            details,
        }));
    }

    pub(crate) fn is_unusable(&self) -> bool {
        let held = self.held.borrow();
        held.as_ref().is_some_and(|report| report.directory == protocol::Directory::Unusable)
    }

    /// Stops responding with a held report.
    pub(crate) fn release_report(&self) {
        self.held.take();
    }

    /// Responds to queries with this report from now on.
    fn hold(&self, report: &Report, activity: Activity) {
        let mut report = report.clone();
        report.details.activity = activity;

        self.held.replace(Some(report));
    }
}

/// Surveys the list, the former peers and the successor of a member that no longer runs.
pub(crate) async fn survey_as_stopped(
    config: &MemberConfig,
    dialer: &Dialer,
    own: &Report,
    lineage: &Lineage,
) -> Situation {
    let data = data_of(own).expect("a stopped member has data");

    let mut survey = Survey::of_list(config, dialer);
    survey.origin = Some(Origin::of_cluster(data.cluster));
    survey.add_members(&data.members, data.member);
    if let Some(successor) = &lineage.successor {
        // A peer without a name is named after its URL.
        survey.add("", &successor.peer_urls);
    }

    // A recovery may have given up because of any server that its check has queried.
    if lineage.is_expired
        && let Some(start) = &lineage.epoch_start
    {
        survey.origin = start.source.cluster.map(Origin::of_cluster).or(survey.origin);
        survey.add_replaced_members(start);
        survey.add_callers(&survey.query(Sender { id: 0, claims: false }).await);
    }

    let mut situation = survey.run(Directory::Data(data)).await;
    situation.peers.retain(|peer| !lineage.is_expired || peer.is_listed || peer.data().is_some());
    situation.has_diverged = lineage.has_diverged;
    situation
}
