//! Members that bootstrap, join and replace themselves: `--initial-cluster-state=auto` and `join`.
//! `docs/internals/membership.md` has the safety argument.
//!
//! ```text
//!   empty ── all listed members are empty, twice ──────────────> initial member
//!     └───── the leader adds it ──> learner ── it has caught up ──> voter
//! ```
//!
//! An empty server generates a member ID, and keeps it in memory until a cluster lists it. So an ID
//! belongs to at most one data directory, and one that is initialized never reports empty again.

mod decision;
mod protocol;
pub(crate) mod responder;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::{Request, Response};
use hyper::body::Incoming;
use norn_node::{
    Member, NodeInput, SERVER_VERSION, Start, generate_member_id, is_generated_member_id,
};

use self::decision::{Decision, EmptyMember, Round};
pub(super) use self::protocol::cluster_with_same_token;
use self::protocol::{
    Directory, JOIN_PATH, Join, PeerError, QUERY_PATH, Query, Refusal, Report, Sender,
};
use crate::config::{AutoMode, MemberConfig};
use crate::connections::dialer::Dialer;
use crate::connections::reply::Body;
use crate::event_loop::{Core, Phase};
use crate::log::Log;
use crate::platform::runtime::{self, time};
use crate::telemetry::wait_status::WaitStatus;

/// The pause between two rounds doubles while nothing happens. A round costs each listed member a
/// TLS handshake, and the longest pause adds to the time of a bootstrap.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// How long a round waits for the other members once a leader has responded. A machine that is down
/// would delay every round by the dial timeout.
const ROUND_GRACE: Duration = Duration::from_millis(250);

/// A server with `auto` or `join`, from its start until it votes.
pub(crate) struct Applicant {
    config: Rc<MemberConfig>,
    log: Rc<Log>,
    pub(crate) status: Rc<WaitStatus>,
    /// The generated ID, while the data directory is empty.
    id: Cell<Option<u64>>,
    /// The server that may bootstrap a cluster with that ID in it.
    claimed_by: Cell<Option<u64>>,
}

impl Applicant {
    /// `None` with `new` and `existing`.
    pub(crate) fn new(config: &Rc<MemberConfig>, log: &Rc<Log>) -> Option<Rc<Applicant>> {
        config.auto_mode()?;
        let (config, log) = (Rc::clone(config), Rc::clone(log));
        let status = Rc::new(WaitStatus::new(Rc::clone(&log)));
        Some(Rc::new(Applicant { config, log, status, id: None.into(), claimed_by: None.into() }))
    }

    fn may_bootstrap(&self) -> bool {
        self.config.auto_mode() == Some(AutoMode::BootstrapOrJoin)
    }

    fn generate_id(&self) -> u64 {
        let id = generate_member_id(runtime::seed());
        let text = "the data directory is empty; generated a member ID";
        self.log.info(text, &[("local-member-id", (&format!("{id:x}")).into())]);
        self.id.set(Some(id));
        self.claimed_by.take();
        id
    }

    /// Responds on the peer port until the node is open.
    pub(crate) async fn respond(&self, request: Request<Incoming>) -> Response<Body> {
        if request.uri().path() != QUERY_PATH {
            return protocol::respond(Err::<(), _>(Refusal::NotRunning));
        }
        let query = protocol::read::<Query>(request).await;
        protocol::respond(query.and_then(|query| {
            query.check(&self.config)?;
            let mut id = self.id.get().ok_or(Refusal::NotRunning)?;
            if let Sender { id: claimant, claims: true } = query.sender {
                // Two servers with the first name must not both count this one towards a quorum.
                if self.claimed_by.get().is_some_and(|earlier| earlier != claimant) {
                    id = self.generate_id();
                }
                self.claimed_by.set(Some(claimant));
            }
            let (list, may_bootstrap) = (self.config.initial_cluster.clone(), self.may_bootstrap());
            Ok(Report { id, directory: Directory::Empty { list, may_bootstrap } })
        }))
    }

    /// Waits until an empty member belongs to a cluster. Returns how its node starts, and the peers
    /// that it must reach before its log contains them.
    pub(crate) async fn find_cluster(&self, dialer: &Dialer) -> (Start, Vec<Member>) {
        let MemberConfig { name, initial_cluster: list, token, .. } = &*self.config;
        self.status.set("querying the listed members");
        let (mut confirming, mut backoff) = (None::<Vec<Member>>, INITIAL_BACKOFF);
        loop {
            let id = self.id.get().unwrap_or_else(|| self.generate_id());
            let round = self.query_all(dialer, Sender { id, claims: confirming.is_some() }).await;
            // A claim may have changed the ID during the round.
            if self.id.get() != Some(id) {
                continue;
            }
            let own = EmptyMember { name, id, list, may_bootstrap: self.may_bootstrap() };
            match decision::decide(&own, &round, confirming.take().as_deref()) {
                Decision::Bootstrap(members) => {
                    self.id.take();
                    return (Start::New { members, token: token.clone() }, Vec::new());
                }
                Decision::Join(cluster) => {
                    self.id.take();
                    let (cluster_id, members) = (cluster.id, cluster.members.clone());
                    return (Start::Join { cluster_id, member_id: id, members }, cluster.members);
                }
                Decision::Confirm(members) => {
                    (confirming, backoff) = (Some(members), INITIAL_BACKOFF);
                }
                Decision::Ask(leader) => {
                    if self.ask(dialer, &leader, id, &list[name]).await {
                        backoff = INITIAL_BACKOFF;
                    }
                }
                Decision::GenerateId => _ = self.generate_id(),
                Decision::Wait(reason) => self.status.set(reason),
            }
            pause(&mut backoff).await;
        }
    }

    /// Runs until the open node votes and can serve clients, or has been stopped to start over.
    pub(crate) async fn wait_until_voting(&self, core: &Core) {
        let (id, dialer) = (core.transport.id(), &core.transport.dialer);
        let (mut phase, mut backoff) = (core.phase(), INITIAL_BACKOFF);
        loop {
            let cluster = responder::own_cluster(core, id);
            let member = |id| cluster.members.iter().find(|member| member.id == id);
            let is_serving = *phase.borrow_and_update() == Phase::Serving;
            let step = async {
                match (member(id), member(cluster.leader)) {
                    _ if cluster.leader == 0 => self.wait_for_leader(core).await,
                    (Some(own), Some(leader)) if is_serving => {
                        self.ask(dialer, &leader.peer_urls, id, &own.peer_urls).await;
                    }
                    _ => self.status.set("catching up with the leader"),
                }
                pause(&mut backoff).await;
            };
            if is_serving
                && !(is_generated_member_id(id) && core.with_node(|node| node.is_learner()))
            {
                return self.status.clear();
            }
            runtime::select! {
                () = step => {}
                _ = phase.changed() => backoff = INITIAL_BACKOFF,
            }
        }
    }

    async fn wait_for_leader(&self, core: &Core) {
        let id = core.transport.id();
        let round = self.query_all(&core.transport.dialer, Sender { id, claims: false }).await;
        let cluster = responder::own_cluster(core, id);
        // Raft's peers would tell it, but it knows none until it has received their entries.
        let mut peers = round.values().flatten().filter_map(Report::cluster);
        if peers.any(|peer| peer.id == cluster.id && peer.has_removed_sender) {
            return core.mark_removed();
        }
        // An initial member has no members yet until its first write is complete.
        let has_applied = core.with_node(|node| node.applied() >= node.raft().committed().0);
        if has_applied && decision::must_start_over(&cluster, &self.config.initial_cluster, &round)
        {
            core.repairs.starts_over.set(true);
            core.enqueue(NodeInput::Fail { reason: "starting over".to_owned() });
        } else if cluster.leader == 0 {
            self.status.set(decision::explain_no_leader(&cluster, &round));
        }
    }

    async fn query_all(&self, dialer: &Dialer, sender: Sender) -> Round {
        let config = &*self.config;
        let others = || config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
        let late = |urls: &[String]| PeerError { url: urls.join(","), cause: "no response".into() };
        let mut round =
            Round::from_iter(others().map(|(name, urls)| (name.clone(), Err(late(urls)))));
        let mut pending = FuturesUnordered::from_iter(others().map(async |(name, urls)| {
            (name.clone(), protocol::query(dialer, config, urls, sender).await)
        }));
        let leads = |report: &Report| report.cluster().is_some_and(|it| it.leader == report.id);
        loop {
            let next = match round.values().flatten().any(leads) {
                true => time::timeout(ROUND_GRACE, pending.next()).await.ok().flatten(),
                false => pending.next().await,
            };
            let Some((name, response)) = next else { return round };
            round.insert(name, response);
        }
    }

    /// Asks the leader for the next step. Returns whether it has agreed.
    async fn ask(&self, dialer: &Dialer, leader: &[String], id: u64, own: &[String]) -> bool {
        let join = |_: &str| Join {
            id,
            peer_urls: own.to_vec(),
            token: self.config.token.clone(),
            version: SERVER_VERSION.to_owned(),
        };
        let response: Result<(), _> = protocol::post(dialer, leader, JOIN_PATH, join).await;
        match &response {
            Ok(()) => self.status.set("the leader is admitting this member"),
            Err(error) => self.status.set(format!("cannot join through the leader at {error}")),
        }
        response.is_ok()
    }
}

async fn pause(backoff: &mut Duration) {
    time::sleep(*backoff).await;
    *backoff = (*backoff * 2).min(BACKOFF_MAX);
}
