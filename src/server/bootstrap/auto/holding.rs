//! The waits of a member that has data, before its node is opened: the check of a new cluster, and
//! the states in which it stays idle.

use std::convert::Infallible;
use std::time::Duration;

use norn_advice::{
    Activity, Advice, Directory, OVERRIDE_FLAG, Obstacle, Server, Situation, advise, find_obstacle,
};

use super::Applicant;
use crate::bootstrap::protocol::{self, Failure, Origin, Report, Sender};
use crate::bootstrap::survey::{Survey, data_of, own_urls};
use crate::config::MemberConfig;
use crate::connections::dialer::Dialer;
use crate::platform::runtime::time::{self, Instant};

/// Pause between two surveys of a member that waits for its operator.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
/// How long the check waits for a peer that is opening its data directory. One that takes longer
/// counts as unreachable.
const STARTING_PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for connecting to the member's own URLs, when a restart looks for another server with
/// its member ID. This and the next timeout delay only a member whose own URL does not lead to it,
/// as with a stale DNS record.
const DUPLICATE_CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout for that whole query.
const DUPLICATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Election timeouts after which a restore or a recovery beside a serving cluster expires. Until
/// then, its operator can still stop the old members. Afterwards, an outage of those members must
/// not bring old data back.
const RESTORE_EXPIRY_TIMEOUTS: u64 = 600;
/// The same for `--force-new-cluster`. It is short, because the member then resumes its old role.
const FORCE_EXPIRY_TIMEOUTS: u64 = 30;
/// Election timeouts for which a peer that was an obstacle must be silent before it counts as
/// stopped. A restart or a short outage of that peer must not let the new cluster start.
const SILENCE_TIMEOUTS: u64 = 10;

/// How the check of a new cluster ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No peer is an obstacle.
    Passed,
    /// No peer is known to be an obstacle, but a peer has not finished starting.
    PassedUnsure,
    /// A peer has a leader or newer data, which must be recorded before the check goes on.
    Contested,
    /// The reason for the new cluster is gone.
    Expired,
}

/// A cluster that is about to serve for the first time.
pub(crate) struct NewCluster {
    /// The report with which the member responds to queries during the check.
    pub(crate) report: Report,
    /// With `--force-new-cluster`, the report that the member would send without that flag.
    pub(crate) without_force: Option<Report>,
    /// Whether an earlier check has ended with [`Verdict::Contested`].
    pub(crate) is_contested: bool,
}

impl Applicant {
    /// Waits until two consecutive rounds find no obstacle to a new cluster.
    ///
    /// Two servers may be checking at once:
    /// 1. Each responds to queries before it sends its first.
    /// 2. Each reports [`Activity::Confirming`] from before its second round until it serves.
    /// 3. So the server whose second round is later finds the other confirming or leading,
    ///    and waits.
    pub(crate) async fn check_new_cluster(&self, dialer: &Dialer, new: &NewCluster) -> Verdict {
        let began = Instant::now();
        let mut activity = Activity::Unchecked;
        let mut needless_since = None;
        let mut contested_at = new.is_contested.then_some(began);

        loop {
            self.hold(&new.report, activity);

            if let Err(error) = self.own_urls.prove(dialer, &own_urls(&self.config)).await {
                self.status.advise(Advice::for_unproved_url(&self.config.name, error));
                time::sleep(SURVEY_INTERVAL).await;
                continue;
            }

            let (situation, has_starting_peer) = self.survey_list(dialer, new).await;
            let obstacle = find_obstacle(&situation);
            let is_needless_force = is_needless_force(&situation, new);

            // The new cluster expires if the old one stays available for long enough.
            let is_needless = match new.without_force {
                Some(_) => is_needless_force,
                None => matches!(obstacle, Some(Obstacle::Available(_))),
            };
            if is_needless {
                needless_since.get_or_insert_with(Instant::now);
            } else {
                needless_since = None;
            }
            if needless_since.is_some_and(|since| since.elapsed() >= self.expiry(new)) {
                return Verdict::Expired;
            }

            // The first contest is recorded in the lineage, so that a restart does not forget it.
            if is_needless_force
                || matches!(obstacle, Some(Obstacle::Available(_) | Obstacle::NewerData(_)))
            {
                if contested_at.is_none() {
                    return Verdict::Contested;
                }
                contested_at = Some(Instant::now());
            }

            // A peer that contested the start and is silent now may only be restarting, so keep
            // waiting for `SILENCE_TIMEOUTS`.
            let silence = self.election_timeouts(SILENCE_TIMEOUTS);
            let is_silent = |peer: &Server| matches!(peer.directory, Directory::Unknown { .. });
            let has_lost_contact = contested_at.is_some_and(|at| at.elapsed() < silence)
                && situation.peers.iter().any(is_silent);

            let must_wait =
                has_lost_contact || (has_starting_peer && began.elapsed() < STARTING_PEER_TIMEOUT);
            let is_blocked = obstacle.is_some() || is_needless_force || must_wait;
            if !is_blocked {
                if activity == Activity::Confirming {
                    let peers = situation.describe_peers();
                    self.log.info("starting a new cluster", &[("peers", (&peers).into())]);
                    return if has_starting_peer { Verdict::PassedUnsure } else { Verdict::Passed };
                }

                activity = Activity::Confirming;
                continue;
            }

            activity = Activity::Unchecked;
            self.hold(&new.report, activity);
            let advice = if is_needless_force {
                self.explain_needless_force(&situation, new)
            } else {
                advise(&situation)
            };
            self.status.advise(advice);
            time::sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Queries the list, and the members that the new cluster replaces. Also returns whether a peer
    /// is still opening its data directory.
    async fn survey_list(&self, dialer: &Dialer, new: &NewCluster) -> (Situation, bool) {
        let own = data_of(&new.report).expect("a new cluster has data");

        let mut survey = Survey::of_list(&self.config, dialer);
        if let Some(source) = &own.source {
            survey.origin = source.cluster.map(Origin::of_cluster);
            survey.add_replaced_members(source);
        }

        // The sender ID 0 names no member, so no peer reports the sender as removed.
        let round = survey.query(Sender { id: 0, claims: false }).await;
        let mut errors = round.values().filter_map(|response| response.as_ref().err());
        let has_starting_peer = errors.any(|error| error.failure == Failure::Starting);

        let situation = survey.complete(Directory::Data(own), &round).await;
        (situation, has_starting_peer)
    }

    fn expiry(&self, new: &NewCluster) -> Duration {
        self.election_timeouts(match new.without_force {
            Some(_) => FORCE_EXPIRY_TIMEOUTS,
            None => RESTORE_EXPIRY_TIMEOUTS,
        })
    }

    fn election_timeouts(&self, count: u64) -> Duration {
        Duration::from_millis(count * self.config.tick_ms * u64::from(self.config.election_ticks))
    }

    fn explain_needless_force(&self, situation: &Situation, new: &NewCluster) -> Advice {
        let finding = format!(
            "--force-new-cluster would start a second cluster, because this one has a quorum ({}). \
             Remove the flag. If that lasts for {}, the member ignores the flag. To force it all \
             the same, stop the other members, or set {OVERRIDE_FLAG}",
            situation.describe_peers(),
            norn_go::format_duration(self.expiry(new)),
        );

        Advice::wait(&self.config.name, finding)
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
            let response = time::timeout(DUPLICATE_TIMEOUT, query).await.ok();

            // Once the original has responded, its silence proves nothing. This server is a copy
            // until the URLs are shown to lead to it.
            match &response {
                Some(Ok(report)) => {
                    let is_same = |other: &norn_advice::Data| {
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

    /// Serves nothing, and keeps reporting why. `elsewhere` are the URLs of the cluster that has
    /// replaced this member's cluster.
    pub(crate) async fn stay_idle(
        &self,
        dialer: &Dialer,
        own: &Report,
        elsewhere: &[String],
    ) -> Infallible {
        self.held.replace(Some(own.clone()));

        loop {
            let situation = survey_as_stopped(&self.config, dialer, own, elsewhere).await;
            self.status.advise(advise(&situation));
            time::sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Responds to queries with this report from now on.
    fn hold(&self, report: &Report, activity: Activity) {
        let mut report = report.clone();
        if let Some(details) = &mut report.details {
            details.activity = activity;
        }

        self.held.replace(Some(report));
    }
}

/// Whether the member would have a quorum with its peers, if it were not forced.
fn is_needless_force(situation: &Situation, new: &NewCluster) -> bool {
    let Some(own) = new.without_force.as_ref().and_then(data_of) else { return false };

    let mut unforced = situation.clone();
    unforced.own.directory = Directory::Data(own.clone());

    let mut peers = unforced.peers.iter().filter_map(|peer| peer.data());
    peers.any(|data| data.cluster == own.cluster && unforced.is_available(data))
}

/// Surveys the list and the former peers of a member that no longer runs.
pub(crate) async fn survey_as_stopped(
    config: &MemberConfig,
    dialer: &Dialer,
    own: &Report,
    elsewhere: &[String],
) -> Situation {
    let data = data_of(own).expect("a stopped member has data");

    let mut survey = Survey::of_list(config, dialer);
    survey.origin = Some(Origin::of_cluster(data.cluster));
    survey.add_members(&data.members, data.member);
    // A peer without a name is named after its URL.
    survey.add("", elsewhere);

    survey.run(Directory::Data(data)).await
}
