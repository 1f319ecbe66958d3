//! Asks the peers what they hold, and puts their responses into a [`Situation`].

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use norn_membership::{
    self as advice, Activity, Data, Directory, EpochStart, Mode, Offer, QueryFailure, Server,
    Situation,
};
use norn_node::{Member, cluster_id, is_generated_member_id};

use super::initial_state;
use super::protocol::{self, Failure, MemberList, Origin, PeerError, Report, Sender};
use crate::config::{AutoMode, MemberConfig};
use crate::connections::dialer::{self, DialError, Dialer};
use crate::platform::runtime::time;

/// How long a round waits for the other members once a leader has responded, if that is all that
/// the caller needs. A machine that is down would delay every round by the dial timeout.
const ROUND_GRACE: Duration = Duration::from_millis(250);
/// Timeout for each request to a peer that sends no report. One of these requests hangs if the peer
/// has no leader.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of callers that are taken from one report. A server remembers no more.
const CALLERS_MAX: usize = 8;

/// The advice names a directory after the current time, rounded down to this period. A text that
/// changed every second would be logged every second.
const SUFFIX_PERIOD_SECONDS: u64 = 60;

/// The responses of the peers, by name.
pub(crate) type Round = BTreeMap<String, Result<Report, PeerError>>;

/// The peers that a member is about to query.
pub(crate) struct Survey<'a> {
    config: &'a MemberConfig,
    dialer: &'a Dialer,
    targets: MemberList,
    /// The member's own cluster, if it has one.
    pub(crate) origin: Option<Origin>,
    /// Whether a round ends soon after a leader has responded.
    pub(crate) ends_with_leader: bool,
}

impl<'a> Survey<'a> {
    /// A survey of the other members in `--initial-cluster`.
    pub(crate) fn of_list(config: &'a MemberConfig, dialer: &'a Dialer) -> Survey<'a> {
        let mut targets = config.initial_cluster.clone();
        targets.remove(&config.name);

        Survey { config, dialer, targets, origin: None, ends_with_leader: false }
    }

    /// Leaves out the listed peers, whatever is added later.
    pub(crate) fn skip_listed(&mut self) {
        self.targets.clear();
    }

    /// Leaves out the peers at the URLs of these members.
    pub(crate) fn skip_members(&mut self, members: &[advice::Member]) {
        self.targets.retain(|_, urls| !members.iter().any(|member| member.is_at(urls)));
    }

    /// Adds a peer, unless one of its URLs is already known. A peer without a unique name is named
    /// after its first URL.
    pub(crate) fn add(&mut self, name: &str, urls: &[String]) {
        let Some(first) = urls.first() else { return };
        let own_urls = own_urls(self.config);
        let listed = self.config.initial_cluster.values();
        let mut known = self.targets.values().chain(listed).flatten().chain(&own_urls);
        if known.any(|url| urls.contains(url)) {
            return;
        }

        let is_taken = name == self.config.name
            || self.targets.contains_key(name)
            || self.config.initial_cluster.contains_key(name);
        let name = if name.is_empty() || is_taken { first } else { name };
        self.targets.insert(name.to_owned(), urls.to_vec());
    }

    /// Adds the members other than `own` that the list lacks.
    pub(crate) fn add_members(&mut self, members: &[advice::Member], own: u64) {
        for member in members.iter().filter(|member| member.id != own) {
            self.add(&member.name, &member.peer_urls);
        }
    }

    /// Adds the members of those ancestors whose place this member takes. A clone runs at other
    /// URLs, and so never queries its source.
    pub(crate) fn add_replaced_members(&mut self, start: &EpochStart) {
        let urls = claimed_urls(self.config, start);

        for ancestor in start.source.history().filter(|ancestor| ancestor.had_member_at(&urls)) {
            // No member has the ID 0, so none is left out by its ID.
            self.add_members(&ancestor.members, 0);
        }
    }

    /// Adds the servers that have called the peers of a round.
    pub(crate) fn add_callers(&mut self, round: &Round) {
        let details = round.values().flatten().map(|report| &report.details);

        for url in details.flat_map(|details| details.callers.iter().take(CALLERS_MAX)) {
            self.add("", std::slice::from_ref(url));
        }
    }

    /// Queries all peers at once.
    pub(crate) async fn query(&self, sender: Sender) -> Round {
        let mut round = Round::new();
        let mut pending = FuturesUnordered::new();

        for (name, urls) in &self.targets {
            round.insert(name.clone(), Err(PeerError::silent(&urls.join(","), "no response")));
            pending.push(async move {
                let origin = self.origin.as_ref();
                let response =
                    protocol::query(self.dialer, self.config, urls, sender, origin).await;
                (name, response)
            });
        }

        let leads = |report: &Report| report.cluster().is_some_and(|own| own.leader == report.id);
        loop {
            let next = if self.ends_with_leader && round.values().flatten().any(leads) {
                time::timeout(ROUND_GRACE, pending.next()).await.ok().flatten()
            } else {
                pending.next().await
            };

            let Some((name, response)) = next else { return round };
            round.insert(name.clone(), response);
        }
    }

    /// Queries all peers, and finds out what it can about those that send no report.
    pub(crate) async fn run(&self, own: Directory) -> Situation {
        let id = match &own {
            Directory::Data(data) => data.member,
            // A server without data sends the ID 0, which names no member.
            _ => 0,
        };
        let round = self.query(Sender { id, claims: false }).await;

        self.complete(own, &round).await
    }

    /// Like [`Survey::situation`], with what etcd's API tells about the peers that have refused.
    pub(crate) async fn complete(&self, own: Directory, round: &Round) -> Situation {
        let mut situation = self.situation(own, round);

        let peers = situation.peers.iter_mut().zip(round.values());
        let probes = peers.map(async |(peer, response)| {
            if let Err(error) = response
                && matches!(error.failure, Failure::Refused | Failure::Etcd)
            {
                peer.directory = self.probe(error).await;
            }
        });
        join_all(probes).await;

        situation
    }

    /// The situation that the responses of a round show.
    pub(crate) fn situation(&self, own: Directory, round: &Round) -> Situation {
        let peers = round.iter().map(|(name, response)| self.peer(&own, name, response)).collect();

        self.own_situation(own, peers)
    }

    /// The situation of this member among these peers.
    pub(super) fn own_situation(&self, own: Directory, peers: Vec<Server>) -> Situation {
        let config = self.config;

        let mut server = Server::new(&config.name, &own_urls(config), own);
        server.data_dir = Some(absolute(&config.data_dir));
        server.wal_dir = config.wal_dir.as_deref().map(absolute);

        let mode = match config.auto_mode() {
            Some(AutoMode::BootstrapOrJoin) => Mode::Auto,
            Some(AutoMode::JoinOnly) => Mode::Join,
            None => Mode::Manual,
        };

        let mut situation = Situation::new(mode, server, peers);
        situation.list.clone_from(&config.initial_cluster);
        situation.suffix = time::unix().as_secs() / SUFFIX_PERIOD_SECONDS * SUFFIX_PERIOD_SECONDS;
        situation
    }

    /// Describes the peer `name` by its response to a query.
    fn peer(&self, own: &Directory, name: &str, response: &Result<Report, PeerError>) -> Server {
        let directory = match response {
            Ok(report) => self.directory(own, report),
            Err(error) => match error.failure {
                Failure::Silent | Failure::Starting | Failure::Tls => {
                    Directory::Unknown { cause: error.to_string() }
                }
                Failure::Refused | Failure::Etcd => {
                    Directory::Refused { cause: error.to_string(), has_leader: false }
                }
            },
        };

        let mut peer = Server::new(name, &self.targets[name], directory);
        peer.is_listed = self.config.initial_cluster.contains_key(name);
        peer.failure = match response.as_ref().map_err(|error| error.failure) {
            Err(Failure::Starting) => QueryFailure::Starting,
            Err(Failure::Tls) => QueryFailure::Tls,
            _ => QueryFailure::Unreachable,
        };
        if let Ok(Report { details, .. }) = response {
            peer.data_dir = Some(details.data_dir.clone());
            peer.wal_dir.clone_from(&details.wal_dir);
        }
        if let Ok(report) = response
            && let protocol::Directory::Empty { list, may_bootstrap } = &report.directory
        {
            let mut offer = Offer::new(list.clone(), *may_bootstrap);
            offer.is_init_requested = report.is_init_requested();
            peer.offer = Some(offer);
        }
        peer
    }

    /// What a peer's report shows about its data directory. A leader ID of 0 means no leader.
    fn directory(&self, own: &Directory, report: &Report) -> Directory {
        if report.directory == protocol::Directory::Unusable {
            return Directory::Unusable;
        }
        let Some(mut data) = data_of(report) else { return Directory::Empty { member: report.id } };

        // In a successor, another machine may lead under this member's URL.
        if let Directory::Data(own) = own
            && matches!(own.activity, Activity::Running | Activity::Superseded)
            && own.cluster != data.cluster
        {
            return Directory::Data(data);
        }

        // A peer may still take this member for its leader, although this member has just failed.
        // Such a peer counts as having no leader.
        let leader = report.cluster().map_or(0, |cluster| cluster.leader);
        let own_urls = own_urls(self.config);
        let is_own = |member: &advice::Member| member.id == leader && member.is_at(&own_urls);
        if leader != report.id && data.members.iter().any(is_own) {
            data.has_leader = false;
            data.leader = 0;
        }

        Directory::Data(data)
    }

    /// Asks a server that sends no report for its members, and whether it has a leader. The server
    /// has a leader if it responds to a request that needs a linearizable read.
    async fn probe(&self, error: &PeerError) -> Directory {
        let barrier =
            time::timeout(PROBE_TIMEOUT, self.dialer.get(&error.url, "/downgrade/enabled"));
        let membership = query_membership(self.dialer, &error.url, PROBE_TIMEOUT);
        let (membership, barrier) = join(membership, barrier).await;
        let membership = membership.ok();
        let has_leader = matches!(barrier, Ok(Ok((200, _))));

        let refused = || Directory::Refused { cause: error.to_string(), has_leader };

        // A refusal is a mistake in the flags only with `auto` and `join`. With `new` and
        // `existing`, members need not have the same token.
        if error.failure == Failure::Refused && self.config.auto_mode().is_some() {
            return refused();
        }
        let Some(Membership { cluster, members, .. }) = membership else { return refused() };

        let at_url = members.iter().find(|member| member.peer_urls.contains(&error.url));
        let data = Data {
            cluster,
            member: at_url.map_or(0, |member| member.id),
            has_leader,
            is_used: true,
            members: members.iter().map(Member::describe).collect(),
            ..Data::default()
        };

        Directory::Data(data)
    }
}

/// What a server says about its cluster in etcd's API, which needs no token.
pub(super) struct Membership {
    pub(super) cluster: u64,
    pub(super) members: Vec<Member>,
    /// The [`initial_state`] of its log, if it has sent one.
    pub(super) initial_state: Option<u64>,
}

/// Asks the server at `url`, which may run etcd, for its members.
pub(super) async fn query_membership(
    dialer: &Dialer,
    url: &str,
    timeout: Duration,
) -> Result<Membership, DialError> {
    let response = time::timeout(timeout, dialer.get_with_headers(url, "/members")).await;

    let (status, body, headers) = response??;
    if status != 200 {
        return Err(format!("status {status}").into());
    }

    Ok(Membership {
        cluster: dialer::cluster_id(&headers),
        members: serde_json::from_slice(&body)?,
        initial_state: initial_state::from_headers(&headers),
    })
}

/// The peer URLs of this member in `--initial-cluster`, or the advertised URLs if it is not listed.
pub(crate) fn own_urls(config: &MemberConfig) -> Vec<String> {
    config.initial_cluster.get(&config.name).unwrap_or(&config.advertise_peer_urls).clone()
}

/// The URLs at which a new cluster takes the place of older ones. A recovery claims those of its
/// whole list, because its copy may be older than its own host.
pub(crate) fn claimed_urls(config: &MemberConfig, start: &EpochStart) -> Vec<String> {
    let listed = config.initial_cluster.values().flatten().filter(|_| start.kind.is_recovery());

    listed.cloned().chain(own_urls(config)).collect()
}

/// A path that is valid in any working directory.
pub(crate) fn absolute(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.to_string_lossy().trim_end_matches('/').to_owned()
}

/// What a report says about the server's data, or `None` if the server is empty.
pub(crate) fn data_of(report: &Report) -> Option<Data> {
    let details = &report.details;

    Some(Data {
        activity: details.activity,
        position: Some(details.position),
        revision: details.revision,
        unapplied_writes: details.unapplied_writes,
        has_removed_members: details.has_removed_members,
        initial_state: details.initial_state,
        epoch_start: report.epoch_start(),
        ..cluster_data(report.id, report.cluster()?)
    })
}

/// What the cluster of a member says about its data.
pub(crate) fn cluster_data(member: u64, cluster: &protocol::Cluster) -> Data {
    let mut data = Data {
        cluster: cluster.id,
        member,
        has_leader: cluster.leader != 0,
        leader: cluster.leader,
        is_used: cluster.is_used,
        term: cluster.term,
        has_removed_asker: cluster.has_removed_sender,
        members: cluster.members.iter().map(Member::describe).collect(),
        ..Data::default()
    };

    // The cluster ID is a hash of the initial members' IDs.
    let ids = cluster.members.iter().map(|member| member.id);
    data.has_initial_members = cluster_id(ids) == cluster.id;

    let is_awaited = |member: &&Member| !member.is_started() && !is_generated_member_id(member.id);
    data.awaited = cluster.members.iter().filter(is_awaited).map(|member| member.id).collect();

    data
}
