//! Members that bootstrap, join and replace themselves: `--initial-cluster-state=auto` and `join`.
//! `docs/internals/membership.md` has the safety argument.
//!
//! ```text
//!   empty ── all listed members are empty, twice ──────────────> initial member
//!     └───── the leader adds it ──> learner ── it has caught up ──> voter
//! ```
//!
//! An empty server generates a member ID, and keeps it in memory until a cluster lists it. So an ID
//! belongs to at most one data directory, and a server never reports an empty directory under an ID
//! that was initialized.

pub(crate) mod credential;
pub(crate) mod directory_watch;
pub(crate) mod holding;
mod own_urls;
pub(crate) mod responder;

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use http::{Request, Response};
use hyper::body::Incoming;
use norn_knobs::sometimes;
use norn_membership::{Advice, Lineage, Step, Verdict, advise, decide};
use norn_node::{
    JoinRefusal, Member, NodeInput, SERVER_VERSION, Start, generate_member_id,
    is_generated_member_id,
};

use self::credential::Signer;
use self::directory_watch::DirectoryWatch;
use self::own_urls::OwnUrls;
use super::protocol::{
    self, Details, Directory, Join, Origin, PeerError, Query, Refusal, Report, Sender,
};
use super::survey::{Round, Survey, cluster_data, data_of};
use super::{report, root_password};
use crate::config::{AutoMode, MemberConfig};
use crate::connections::dialer::Dialer;
use crate::connections::reply::Body;
use crate::event_loop::{Core, Phase};
use crate::log::Log;
use crate::peers::Encounters;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, time};
use crate::routes::paths::{JOIN_PATH, SALT_PATH};
use crate::telemetry::wait_status::WaitStatus;

/// The pause between two rounds doubles while nothing happens. A round costs each listed member a
/// TLS handshake, and the longest pause adds to the time of a bootstrap.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// How long a request of `nornctl init` permits a bootstrap. The command repeats its request while
/// it runs, so a permission cannot be left behind.
const INIT_PERMISSION_TIME: Duration = Duration::from_secs(3);

/// How a node starts.
pub(crate) struct Entry {
    pub(crate) start: Start,
    /// The peers that the node must reach before its log contains them.
    pub(crate) remotes: Vec<Member>,
    /// The record of the cluster that the node joins, if a member has one.
    pub(crate) lineage: Option<Lineage>,
}

impl Entry {
    /// Takes the record of the cluster `id` from one of its running members.
    pub(crate) fn inheriting(self, id: u64, round: &Round) -> Entry {
        let is_member = |report: &&Report| {
            report.is_running() && report.cluster().is_some_and(|cluster| cluster.id == id)
        };
        let members = || round.values().flatten().filter(is_member);

        let lineage = Lineage {
            epoch_start: members().find_map(Report::epoch_start),
            initial_state: members().find_map(|report| report.details.initial_state),
            ..Lineage::new(id)
        };
        Entry { lineage: Some(lineage).filter(|lineage| *lineage != Lineage::new(id)), ..self }
    }
}

impl From<Start> for Entry {
    fn from(start: Start) -> Entry {
        let remotes = match &start {
            Start::New { .. } => Vec::new(),
            Start::Join { members, .. } => members.clone(),
        };

        Entry { start, remotes, lineage: None }
    }
}

/// A server with `auto` or `join`, from its start until it votes.
pub(crate) struct Applicant {
    config: Rc<MemberConfig>,
    log: Rc<Log>,
    pub(crate) status: Rc<WaitStatus>,
    /// The generated ID, while the data directory is empty.
    id: Cell<Option<u64>>,
    /// The ID of the server that may bootstrap a cluster with the generated ID in it.
    claimed_by: Cell<Option<u64>>,
    /// The report with which a server that has data responds to queries while it waits.
    held: RefCell<Option<Report>>,
    /// Whether the data directory is known to belong to a member.
    pub(crate) has_data: Cell<bool>,
    /// When `nornctl init` last asked for a bootstrap.
    init_requested_at: Cell<Option<Instant>>,
    /// The clusters whose members have recently queried this server.
    callers: Encounters,
    own_urls: OwnUrls,
    signer: Signer,
    /// The lineage with which the start begins again. A full disk may have kept it from being
    /// saved.
    pub(crate) lineage: Cell<Option<Lineage>>,
    /// Set once the data directory is inspected.
    pub(crate) directory: OnceCell<DirectoryWatch>,
}

impl Applicant {
    /// Returns `None` with `--initial-cluster-state=new` and `existing`.
    pub(crate) fn new(config: &Rc<MemberConfig>, log: &Rc<Log>) -> Option<Rc<Applicant>> {
        config.auto_mode()?;

        let status = Rc::new(WaitStatus::new(Rc::clone(log), &config.name));
        status.set("opening the data directory");

        Some(Rc::new(Applicant {
            config: Rc::clone(config),
            log: Rc::clone(log),
            status,
            id: Cell::new(None),
            claimed_by: Cell::new(None),
            held: RefCell::new(None),
            has_data: Cell::new(false),
            init_requested_at: Cell::new(None),
            callers: Encounters::default(),
            own_urls: OwnUrls::new(),
            signer: Signer::default(),
            lineage: Cell::new(None),
            directory: OnceCell::new(),
        }))
    }

    fn may_bootstrap(&self) -> bool {
        self.config.auto_mode() == Some(AutoMode::BootstrapOrJoin)
    }

    /// Whether the data directory is known to be empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.id.get().is_some()
    }

    /// Permits a bootstrap for the next few seconds, whatever the members' states.
    pub(crate) fn request_init(&self) {
        if !self.is_init_requested() {
            self.log.info("nornctl init has asked for a new, empty cluster", &[]);
        }

        self.init_requested_at.set(Some(Instant::now()));
    }

    fn is_init_requested(&self) -> bool {
        self.init_requested_at.get().is_some_and(|at| at.elapsed() < INIT_PERMISSION_TIME)
    }

    /// Replaces this server's member ID with a new random one, which no peer has claimed yet.
    fn generate_id(&self) -> u64 {
        let id = generate_member_id(runtime::seed());
        let text = "the data directory is empty; generated a member ID";
        self.log.info(text, &[("local-member-id", (&format!("{id:x}")).into())]);

        self.id.set(Some(id));
        self.claimed_by.set(None);
        id
    }

    /// Responds to the request by which a server finds out whether a URL leads to itself.
    pub(crate) async fn serve_itself(&self, request: Request<Incoming>) -> Response<Body> {
        let nonce = protocol::read(request).await;
        protocol::respond(nonce.and_then(|nonce| self.own_urls.check_nonce(nonce)))
    }

    /// Returns the held report, or else reports an empty directory. Records that the query's URL
    /// leads here, and the sender's claim, which may change this server's ID.
    pub(crate) async fn respond_to_query(
        &self,
        request: Request<Incoming>,
    ) -> Result<Report, Refusal> {
        let query: Query = protocol::read(request).await?;
        query.check(&self.config, self.held.borrow().as_ref())?;
        self.own_urls.record_arrival(&query.url);
        if let Some(Origin { cluster, url: Some(url), .. }) = query.origin {
            self.callers.record(cluster, Some(url));
        }

        // The result of the inspection is void if the directory has changed since.
        if self.has_directory_changed().await {
            sometimes!("the data directory has changed when a peer queries it");
            return Err(Refusal::NotRunning);
        }

        if let Some(report) = self.held.borrow().clone() {
            return Ok(report);
        }

        let mut id = self.id.get().ok_or(Refusal::NotRunning)?;
        if let Sender { id: claimant, claims: true } = query.sender {
            // Two servers that both have the first listed name must not both count this server
            // towards a quorum, so the second gets another ID.
            if self.claimed_by.get().is_some_and(|earlier| earlier != claimant) {
                sometimes!("two servers claim one empty server for their bootstrap");
                id = self.generate_id();
            }
            self.claimed_by.set(Some(claimant));
        }

        let list = self.config.initial_cluster.clone();
        let directory = Directory::Empty { list, may_bootstrap: self.may_bootstrap() };
        let is_init_requested = self.is_init_requested();
        let details =
            Details { is_init_requested, callers: self.callers(), ..report::details(&self.config) };
        Ok(Report { id, directory, details })
    }

    fn callers(&self) -> Vec<String> {
        self.callers.recent().into_iter().filter_map(|(_, url)| url).collect()
    }

    pub(crate) async fn has_directory_changed(&self) -> bool {
        match self.directory.get() {
            Some(directory) => directory.has_changed().await,
            None => false,
        }
    }

    /// Waits until an empty member belongs to a cluster.
    pub(crate) async fn find_cluster(&self, dialer: &Dialer) -> Entry {
        let MemberConfig { name, initial_cluster: list, token, .. } = &*self.config;
        self.status.set("querying the listed members");

        let survey = self.survey(dialer);
        let mut confirming: Option<Vec<norn_membership::Member>> = None;
        let mut backoff = INITIAL_BACKOFF;

        loop {
            let id = self.id.get().unwrap_or_else(|| self.generate_id());
            let sender = Sender { id, claims: confirming.is_some() };
            let round = survey.query(sender).await;

            let mut situation =
                survey.situation(norn_membership::Directory::Empty { member: id }, &round);
            situation.is_init_requested = self.is_init_requested();
            situation.confirmed = confirming.take();

            let verdict = decide(&situation);
            let is_allowed = self.may_act_on(&verdict, dialer).await;

            // A peer's claim may have changed the ID during the round, which voids the decision.
            if self.id.get() != Some(id) {
                sometimes!("a claim changes the member ID during a round");
                continue;
            }

            if !is_allowed {
                pause(&mut backoff).await;
                continue;
            }

            match verdict {
                Verdict::Enter(Step::Bootstrap(members)) => {
                    self.id.set(None);

                    let members = members.into_iter().map(initial_member).collect();
                    return Start::New { members, token: token.clone() }.into();
                }
                Verdict::Enter(Step::Join(peer)) => return self.join(id, &peer, &round),
                Verdict::Enter(Step::Adopt(added, peer)) => return self.join(added, &peer, &round),
                Verdict::Enter(Step::Confirm(members)) => {
                    confirming = Some(members);
                    backoff = INITIAL_BACKOFF;
                }
                Verdict::Enter(Step::Ask(leader)) => {
                    if self.ask(dialer, &leader, id, &list[name]).await {
                        backoff = INITIAL_BACKOFF;
                    }
                }
                Verdict::Enter(Step::GenerateId) => {
                    self.generate_id();
                }
                Verdict::Enter(Step::Postpone(hindrance)) => self.status.set(hindrance),
                _ => self.explain_block(dialer, id, &round).await,
            }

            pause(&mut backoff).await;
        }
    }

    /// Reports what an empty member waits for. The newest log may be on a member that is not
    /// listed, such as a standby, so this also queries the members that the peers know, and those
    /// that have called.
    async fn explain_block(&self, dialer: &Dialer, id: u64, listed: &Round) {
        let mut survey = self.survey(dialer);
        survey.skip_listed();
        for data in listed.values().flatten().filter_map(data_of) {
            survey.add_members(&data.members, data.member);
        }
        for url in self.callers() {
            survey.add("", &[url]);
        }
        let unlisted = survey.query(Sender { id, claims: false }).await;

        let own = || norn_membership::Directory::Empty { member: id };
        let mut situation = self.survey(dialer).situation(own(), listed);
        situation.peers.extend(survey.situation(own(), &unlisted).peers);

        // Drop the unlisted peers that report no data. One that was never started, or whose host is
        // gone, would keep the advice from naming the remedy.
        situation.peers.retain(|peer| peer.is_listed || peer.data().is_some());
        self.status.advise(advise(&situation));
    }

    /// A survey of the listed members that ends soon after a leader has responded.
    fn survey<'a>(&'a self, dialer: &'a Dialer) -> Survey<'a> {
        let mut survey = Survey::of_list(&self.config, dialer);
        survey.ends_with_leader = true;
        survey
    }

    /// Whether the member may act on a verdict: its directory must still be empty, and its URLs
    /// must lead to this process. A member that joins through the leader need not check its URLs,
    /// because the leader dials them before each step.
    async fn may_act_on(&self, verdict: &Verdict, dialer: &Dialer) -> bool {
        let MemberConfig { name, initial_cluster: list, .. } = &*self.config;

        let needs_proof = matches!(
            verdict,
            Verdict::Enter(Step::Confirm(_) | Step::Bootstrap(_) | Step::Adopt(..))
        );
        if needs_proof
            && !self.config.skips_cluster_check()
            && let Err(error) = self.own_urls.prove(dialer, &list[name]).await
        {
            sometimes!("a server cannot prove that its listed URLs are its own");
            self.status.advise(Advice::for_unproved_url(name, error));
            return false;
        }

        !self.has_directory_changed().await
    }

    /// Stops reporting an empty directory, to start as the member `id` in the cluster of `peer`.
    fn join(&self, id: u64, peer: &str, round: &Round) -> Entry {
        self.id.set(None);

        let cluster = round[peer].as_ref().ok().and_then(Report::cluster);
        let cluster = cluster.expect("the peer has reported the cluster to join").clone();

        let start = Start::Join { cluster_id: cluster.id, member_id: id, members: cluster.members };
        Entry::from(start).inheriting(cluster.id, round)
    }

    /// Runs until the open node votes and can serve clients, or has been stopped to start over.
    pub(crate) async fn wait_until_voting(&self, core: &Core) {
        let id = core.transport.id();
        let dialer = &core.transport.dialer;
        let mut phase = core.phase();
        let mut backoff = INITIAL_BACKOFF;

        loop {
            let is_serving = *phase.borrow_and_update() == Phase::Serving;
            let awaits_promotion =
                is_generated_member_id(id) && core.with_node(|node| node.is_learner());
            if is_serving && !awaits_promotion {
                self.status.clear();
                return;
            }

            let cluster = report::own_cluster(core, id);
            let member = |id| cluster.members.iter().find(|member| member.id == id);
            let step = async {
                // A leader ID of 0 means that no leader is known.
                if cluster.leader == 0 {
                    self.wait_for_leader(core).await;
                } else if is_serving
                    && let Some(own) = member(id)
                    && let Some(leader) = member(cluster.leader)
                {
                    self.ask(dialer, &leader.peer_urls, id, &own.peer_urls).await;
                } else {
                    self.status.set("catching up with the leader");
                }
                pause(&mut backoff).await;
            };

            runtime::select! {
                () = step => {}
                _ = phase.changed() => backoff = INITIAL_BACKOFF,
            }
        }
    }

    /// Queries the list while the node has no leader, to find out whether it can still get one.
    /// Stops the node if a peer has removed this member, or if the member must start over.
    async fn wait_for_leader(&self, core: &Core) {
        let id = core.transport.id();
        let survey = self.survey(&core.transport.dialer);
        let round = survey.query(Sender { id, claims: false }).await;

        let cluster = report::own_cluster(core, id);
        let has_leader = cluster.leader != 0;
        let own = cluster_data(id, &cluster);

        let mut situation = survey.situation(norn_membership::Directory::Data(own), &round);
        situation.awaits_first_leader = true;

        // Until its first write is complete, an initial member knows no members.
        let has_applied = core.with_node(|node| node.applied() >= node.raft().committed().0);

        match decide(&situation) {
            Verdict::Leave => core.mark_removed(),
            Verdict::StartOver if has_applied => {
                sometimes!("an initial member starts over");
                core.repairs.starts_over.set(true);
                core.enqueue(NodeInput::Fail { reason: "starting over".to_owned() });
            }
            _ if !has_leader => self.status.wait_for_leader(),
            _ => {}
        }
    }

    /// Asks the leader, at the URLs `leader`, for the next step of admitting the member `id` with
    /// the URLs `own`. Shows the response in the status, and returns whether the leader has agreed.
    async fn ask(&self, dialer: &Dialer, leader: &[String], id: u64, own: &[String]) -> bool {
        let mut join = Join {
            id,
            peer_urls: own.to_vec(),
            token: self.config.token.clone(),
            version: SERVER_VERSION.to_owned(),
            proof: None,
        };
        let mut response: Result<(), _> =
            protocol::post(dialer, leader, JOIN_PATH, |_| &join).await;

        // The password is used only on demand, because a replacement must work with an old one too.
        let demand = JoinRefusal::NoCredential.to_string();
        if response.as_ref().is_err_and(|error| error.cause == demand) {
            match root_password::read(&self.config) {
                Ok(None) => {}
                Ok(Some(password)) => {
                    response = self.ask_as_root(dialer, leader, &mut join, password).await;
                }
                Err(error) => {
                    self.status.set(format!("cannot join without root's password: {error}"));
                    return false;
                }
            }
        }

        match &response {
            Ok(()) => self.status.set("the leader is admitting this member"),
            Err(error) => self.status.set(format!("cannot join through the leader at {error}")),
        }
        response.is_ok()
    }

    /// Repeats a request to join, with the proof that this member knows root's password.
    async fn ask_as_root(
        &self,
        dialer: &Dialer,
        leader: &[String],
        join: &mut Join,
        password: String,
    ) -> Result<(), PeerError> {
        let salt = protocol::post(dialer, leader, SALT_PATH, |_| ()).await?;
        join.proof = self.signer.sign(join, password, salt).await;

        protocol::post(dialer, leader, JOIN_PATH, |_| &*join).await
    }
}

fn initial_member(member: norn_membership::Member) -> Member {
    Member { id: member.id, name: member.name, peer_urls: member.peer_urls, ..Member::default() }
}

/// Sleeps for `backoff`, and doubles it for the next time.
async fn pause(backoff: &mut Duration) {
    time::sleep(*backoff).await;
    *backoff = (*backoff * 2).min(BACKOFF_MAX);
}
