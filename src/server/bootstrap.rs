//! Cluster bootstrap: starts a member either as an initial member of a new cluster or by joining an
//! existing one.

pub(crate) mod auto;
pub(crate) mod discovery;
mod error;
pub(crate) mod initial_state;
pub(crate) mod lineage;
pub(crate) mod monitor;
pub(crate) mod protocol;
mod registry_client;
pub(crate) mod report;
mod same_address;
pub(crate) mod survey;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use norn_advice::shell_word;
use norn_node::{LogOrigin, Member, Members, Node, NodeInput, SERVER_VERSION, Start, cluster_id};

use self::auto::{Applicant, Entry};
pub(crate) use self::error::BootstrapError;
use self::survey::{Membership, query_membership};
use crate::config::MemberConfig;
use crate::connections::dialer::{Dialer, RESPONSE_TIMEOUT};
use crate::event_loop::Core;
use crate::peers::transport::server_version;
use crate::platform::runtime::{task, time};

/// Timeout for asking a peer whether it knows this member.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the same query before bootstrapping a new cluster. A running cluster responds faster
/// than this, and the other initial members of a new cluster may not be up yet. Each initial member
/// is queried again before the node accepts its messages.
const PRECHECK_TIMEOUT: Duration = Duration::from_millis(100);
/// Timeout for asking whether a downgrade is in progress. The leader must confirm with a quorum
/// first. When the second member joins there is no quorum without it, so no response can arrive
/// until it has started.
const DOWNGRADE_QUERY_TIMEOUT: Duration = Duration::from_millis(300);
/// Delay before querying an unresponsive member again. At most a tenth of an election timeout.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Decides how the node starts. `applicant` exists only with `auto` and `join`, and
/// `is_initialized` is true if the data directory has a WAL.
///
/// # Errors
/// The flags or the other members rule out this start.
pub(crate) async fn choose_start(
    config: &MemberConfig,
    dialer: &Dialer,
    applicant: Option<&Applicant>,
    is_initialized: bool,
) -> Result<Entry, BootstrapError> {
    // A restart uses these members only if its first start did not finish the bootstrap.
    if is_initialized {
        return Ok(new_cluster_start(config).into());
    }

    if let Some(applicant) = applicant {
        check_initial_cluster(config).await?;
        return Ok(applicant.find_cluster(dialer).await);
    }

    if !config.is_new_cluster {
        return Ok(join(config, dialer).await?.into());
    }

    check_initial_cluster(config).await?;
    check_not_bootstrapped(config, dialer).await?;
    Ok(new_cluster_start(config).into())
}

fn new_cluster_start(config: &MemberConfig) -> Start {
    Start::New { members: initial_members(config), token: config.token.clone() }
}

fn initial_members(config: &MemberConfig) -> Vec<Member> {
    let listed = config.initial_cluster.iter();
    listed.map(|(name, urls)| Member::new(name, urls.clone(), &config.token, None)).collect()
}

/// Checks that the entry of this member in `--initial-cluster` has the URLs that it advertises, and
/// that all listed members have different IDs.
async fn check_initial_cluster(config: &MemberConfig) -> Result<(), BootstrapError> {
    let listed = own_urls(config)?;
    let advertised = &config.advertise_peer_urls;
    if !same_address::urls_match(listed, advertised).await {
        if let Some(url) = listed.iter().find(|url| !advertised.contains(url)) {
            return Err(BootstrapError::UrlNotAdvertised {
                name: config.name.clone(),
                url: url.clone(),
                advertised: advertised.clone(),
            });
        }
        if let Some(url) = advertised.iter().find(|url| !listed.contains(url)) {
            return Err(BootstrapError::UrlNotListed {
                url: url.clone(),
                initial_cluster: config.initial_cluster_text.clone(),
            });
        }
    }

    let mut ids = BTreeSet::new();
    for Member { id, .. } in initial_members(config) {
        if !ids.insert(id) {
            return Err(BootstrapError::DuplicateId { id });
        }
    }
    Ok(())
}

fn own_urls(config: &MemberConfig) -> Result<&Vec<String>, BootstrapError> {
    let name = &config.name;
    config.initial_cluster.get(name).ok_or_else(|| BootstrapError::NameNotListed {
        name: name.clone(),
        advertised: config.advertise_peer_urls.clone(),
    })
}

/// The peer URLs of the other members in `--initial-cluster`, sorted.
pub(crate) fn other_urls(config: &MemberConfig) -> Vec<String> {
    let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
    let mut urls: Vec<String> = others.flat_map(|(_, urls)| urls.clone()).collect();
    urls.sort();
    urls
}

/// What a peer knows about this member.
enum PeerKnowledge {
    /// The peer is unreachable or has no member list yet.
    Unavailable,
    /// This member has never published its client URLs to the peer. Holds the peer's cluster ID and
    /// members, and the [`initial_state`] of the peer's log if the peer has sent it.
    NeverStarted { cluster: u64, members: Vec<Member>, initial_state: Option<u64> },
    /// A member with this ID has run before, in the cluster `cluster`.
    AlreadyStarted { cluster: u64 },
    /// A running cluster has added a member with our URLs under a different ID. Holds that
    /// cluster's members.
    AddedToCluster(Vec<Member>),
}

/// Asks the member at `url` whether the member `id` has run before. `own` are the peer URLs of the
/// member `id`.
async fn query_peer(
    dialer: &Dialer,
    url: &str,
    id: u64,
    own: &[String],
    timeout: Duration,
) -> PeerKnowledge {
    let Some(Membership { cluster, members, initial_state }) =
        query_membership(dialer, url, timeout).await
    else {
        return PeerKnowledge::Unavailable;
    };

    let is_awaited = |member: &Member| !has_run(member) && sorted(&member.peer_urls) == sorted(own);
    // The members of a cluster that has never run come only from flags, which may be wrong.
    let was_added = members.iter().any(has_run) && members.iter().any(is_awaited);

    match members.iter().find(|member| member.id == id) {
        Some(member) if has_run(member) => PeerKnowledge::AlreadyStarted { cluster },
        None if was_added => PeerKnowledge::AddedToCluster(members),
        _ => PeerKnowledge::NeverStarted { cluster, members, initial_state },
    }
}

/// Whether a member has run before. A member publishes its client URLs on its first start.
fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

fn lost_data_error(id: u64, config: &MemberConfig) -> BootstrapError {
    BootstrapError::LostData { id, data_dir: config.data_dir.clone() }
}

fn must_join_error(config: &MemberConfig, members: &[Member]) -> BootstrapError {
    let flags = joining_flags(config, members);
    BootstrapError::MustJoin { data_dir: config.data_dir.clone(), flags }
}

/// The flags with which this member joins a cluster of these members.
fn joining_flags(config: &MemberConfig, members: &[Member]) -> String {
    let own = sorted(&config.advertise_peer_urls);
    let mut entries = Vec::new();
    for member in members {
        let name = match &member.name {
            _ if sorted(&member.peer_urls) == own => config.name.clone(),
            // The member has not published its name yet. Any name works because only URLs are
            // compared.
            name if name.is_empty() => format!("{:x}", member.id),
            name => name.clone(),
        };
        entries.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    format!("--initial-cluster-state=existing --initial-cluster={}", entries.join(","))
}

/// Refuses to bootstrap beside the listed member at `url`, which belongs to another cluster with
/// this ID and these members. The bootstrap is allowed if the tokens differ, because a new token
/// shows that the operator means to replace that cluster.
async fn check_other_cluster(
    config: &MemberConfig,
    dialer: &Dialer,
    url: &String,
    cluster: u64,
    members: &[Member],
) -> Result<(), BootstrapError> {
    // The address may have passed to an unrelated server, even between the two requests.
    let is_listed_there = |member: &Member| {
        let listed = config.initial_cluster.get(&member.name).into_iter().flatten();
        has_run(member) && listed.chain(&member.peer_urls).any(|other| other == url)
    };

    let is_conflict = members.iter().any(is_listed_there)
        && protocol::cluster_with_same_token(dialer, config, url).await == Some(cluster);
    if is_conflict {
        return Err(BootstrapError::OtherCluster { url: url.clone() });
    }
    Ok(())
}

/// Queries the other initial members, and refuses to bootstrap if one of them reports that:
///
/// - this member has run before, and so has lost its data;
/// - this member was added to a running cluster, and so must join it; or
/// - the peer itself belongs to a different cluster with the same token.
async fn check_not_bootstrapped(
    config: &MemberConfig,
    dialer: &Dialer,
) -> Result<(), BootstrapError> {
    let own = own_urls(config)?;
    let id = Member::new(&config.name, own.clone(), &config.token, None).id;
    let own_cluster = cluster_id(initial_members(config).iter().map(|member| member.id));

    for url in other_urls(config) {
        match query_peer(dialer, &url, id, own, PRECHECK_TIMEOUT).await {
            PeerKnowledge::NeverStarted { cluster, members, .. } if cluster != own_cluster => {
                check_other_cluster(config, dialer, &url, cluster, &members).await?;
            }
            PeerKnowledge::AlreadyStarted { .. } => {
                return Err(lost_data_error(id, config));
            }
            PeerKnowledge::AddedToCluster(members) => {
                return Err(must_join_error(config, &members));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Runs the bootstrap check: asks each peer, once it is reachable, whether this member has run
/// before. This continues until a leader has written to the log. The node ignores messages from a
/// peer until that peer has confirmed that this member is new, so a member that lost its disk
/// cannot vote even if all members start at once.
///
/// The peers are the members of the node's cluster, including any that join meanwhile. The flags
/// may list other servers.
pub(crate) fn spawn_bootstrap_checks(core: &Rc<Core>, config: &Rc<MemberConfig>) {
    let core = Rc::clone(core);
    let config = Rc::clone(config);
    task::spawn_local(async move {
        let mut asked = BTreeSet::new();
        let reported = ReportedUrls::default();
        while core.with_node(|node| node.log_origin().is_some()) {
            let is_needed = core.with_node(Node::needs_bootstrap_check);
            for id in core.transport.peer_urls().into_keys() {
                if is_needed && asked.insert(id) {
                    let ask =
                        ask_peer(Rc::clone(&core), Rc::clone(&config), id, Rc::clone(&reported));
                    task::spawn_local(ask);
                }
            }
            time::sleep(RETRY_DELAY).await;
        }
    });
}

/// The members' URLs according to the peers that have responded. The local log may be outdated.
type ReportedUrls = Rc<RefCell<BTreeMap<u64, BTreeSet<String>>>>;

/// Asks one peer whether this member has run before, until the peer's response settles the check or
/// the check is no longer needed.
async fn ask_peer(core: Rc<Core>, config: Rc<MemberConfig>, peer: u64, reported: ReportedUrls) {
    let own = core.transport.id();
    let own_urls = &config.advertise_peer_urls;
    let is_ours = |cluster| cluster == core.transport.cluster_id();

    for attempt in 0_usize.. {
        let Some(origin) = core.with_node(Node::log_origin) else { return };

        // The attempts go through all URLs that are known for the peer.
        let mut urls = core.transport.peer_urls().remove(&peer).unwrap_or_default();
        urls.extend(reported.borrow().get(&peer).into_iter().flatten().cloned());
        let Some(url) = urls.iter().nth(attempt % urls.len().max(1)) else { return };

        let known = query_peer(&core.transport.dialer, url, own, own_urls, MEMBERS_TIMEOUT).await;
        let input = match known {
            PeerKnowledge::NeverStarted { cluster, members, initial_state: Some(theirs) }
                if is_ours(cluster)
                    && core.history.initial_state.get().is_some_and(|own| own != theirs) =>
            {
                match on_other_initial_state(&core, url, theirs, &members) {
                    Some(error) => NodeInput::BootstrapRejected { reason: error.to_string() },
                    None => {
                        time::sleep(MEMBERS_TIMEOUT).await;
                        continue;
                    }
                }
            }
            PeerKnowledge::NeverStarted { cluster, members, .. } if is_ours(cluster) => {
                for member in members {
                    reported.borrow_mut().entry(member.id).or_default().extend(member.peer_urls);
                }
                NodeInput::BootstrapConfirmed { peer }
            }
            PeerKnowledge::AlreadyStarted { cluster } if is_ours(cluster) => {
                let error = match origin {
                    LogOrigin::Restore => BootstrapError::Survivor { id: own, url: url.clone() },
                    _ => lost_data_error(own, &config),
                };
                NodeInput::BootstrapRejected { reason: error.to_string() }
            }
            PeerKnowledge::AddedToCluster(members) if origin != LogOrigin::Restore => {
                NodeInput::BootstrapRejected {
                    reason: must_join_error(&config, &members).to_string(),
                }
            }
            PeerKnowledge::NeverStarted { cluster, members, .. }
                if origin != LogOrigin::Restore =>
            {
                let dialer = &core.transport.dialer;
                match check_other_cluster(&config, dialer, url, cluster, &members).await {
                    Err(error) => NodeInput::BootstrapRejected { reason: error.to_string() },
                    Ok(()) => {
                        time::sleep(RETRY_DELAY).await;
                        continue;
                    }
                }
            }
            // The peer is unavailable, or belongs to another cluster and so knows nothing about
            // this member's votes.
            _ => {
                time::sleep(RETRY_DELAY).await;
                continue;
            }
        };

        core.enqueue(input);
        return;
    }
}

/// Handles an initial member at `url` whose log begins with another state. Returns an error if this
/// member must stop: this member has no data to lose, or the cluster has already chosen the other
/// state. Otherwise this member only keeps ignoring that peer.
fn on_other_initial_state(
    core: &Core,
    url: &str,
    theirs: u64,
    members: &[Member],
) -> Option<BootstrapError> {
    let is_empty = core.history.initial_state.get() == Some(initial_state::EMPTY);
    let difference = match (is_empty, theirs) {
        (true, _) => "was restored from a snapshot, and this member was not",
        (false, initial_state::EMPTY) => "was not restored from a snapshot, and this member was",
        (false, _) => "was restored from another snapshot, or with another --bump-revision",
    };
    let error = BootstrapError::OtherInitialState { url: url.to_owned(), difference };

    if is_empty || members.iter().any(has_run) {
        return Some(error);
    }

    core.transport.encounters.record(core.transport.cluster_id(), Some(url.to_owned()));
    // The peer ID is 0, because only the peer's URL is known here.
    core.transport.log_drop(&core.log, 0, &error.to_string());
    None
}

/// Checks that a data directory belongs to this member.
///
/// # Errors
/// The data directory belongs to another member.
pub(crate) fn check_directory(
    config: &MemberConfig,
    id: u64,
    members: &Members,
) -> Result<(), BootstrapError> {
    let urls = sorted(&config.advertise_peer_urls);
    let Some(owner) = members.member(id) else { return Ok(()) };
    let Some(configured) = members.iter().find(|member| sorted(&member.peer_urls) == urls) else {
        return check_not_cloned(config, owner, members);
    };

    // Both the name and the URLs may change. The directory belongs to someone else if the
    // configured URLs are another member's and the stored name is not ours.
    if configured.id == id || !owner.is_started() || owner.name == config.name {
        return Ok(());
    }

    Err(BootstrapError::ForeignDirectory {
        data_dir: config.data_dir.clone(),
        owner_id: id,
        owner_name: owner.name.clone(),
        advertised: config.advertise_peer_urls.clone(),
        id: configured.id,
        name: configured.name.clone(),
    })
}

/// Refuses the directory of a member with another name and other URLs, such as a cloned volume
/// that a new member was given. With `auto` and `join`, a member that moves is replaced instead.
fn check_not_cloned(
    config: &MemberConfig,
    owner: &Member,
    members: &Members,
) -> Result<(), BootstrapError> {
    let has_own_url = owner.peer_urls.iter().any(|url| config.advertise_peer_urls.contains(url));
    let is_other_member = has_run(owner) && owner.name != config.name && !has_own_url;

    // An unlisted member only guesses its name and URLs.
    let is_listed = config.initial_cluster.contains_key(&config.name);
    let is_checked =
        config.auto_mode().is_some() && !config.force_new_cluster && !config.skips_cluster_check();

    if !is_other_member || !is_listed || !is_checked {
        return Ok(());
    }

    // If the list has none of the members, no peer is left that could replace this one.
    let mut listed_urls = config.initial_cluster.values().flatten();
    if !listed_urls.any(|url| members.iter().any(|member| member.peer_urls.contains(url))) {
        return Err(BootstrapError::Renamed {
            owner_name: owner.name.clone(),
            data_dir: shell_word(&survey::absolute(&config.data_dir)),
            name: shell_word(&config.name),
            urls: shell_word(&survey::own_urls(config).join(",")),
        });
    }

    Err(BootstrapError::ClonedDirectory {
        data_dir: config.data_dir.clone(),
        owner_id: owner.id,
        owner_name: owner.name.clone(),
    })
}

/// Joins a cluster: asks the peers for its members, and finds this member among them. A peer that
/// lags has an outdated list, so the first list that matches the flags counts.
async fn join(config: &MemberConfig, dialer: &Dialer) -> Result<Start, BootstrapError> {
    let own = own_urls(config)?;
    let mut mismatch = None;
    for url in other_urls(config) {
        let membership = query_membership(dialer, &url, RESPONSE_TIMEOUT).await;
        let Some(Membership { cluster: cluster_id, members, .. }) = membership else { continue };
        let member_id = match find_self(config, cluster_id, &members).await {
            Ok(id) => id,
            Err(error) => {
                mismatch.get_or_insert(error);
                continue;
            }
        };

        // Any peer may know that this member has run before, even if the first peer does not.
        for url in other_urls(config) {
            let known = query_peer(dialer, &url, member_id, own, MEMBERS_TIMEOUT).await;
            if let PeerKnowledge::AlreadyStarted { .. } = known {
                return Err(lost_data_error(member_id, config));
            }
        }

        check_versions(&other_urls(config), dialer).await?;
        return Ok(Start::Join { cluster_id, member_id, members });
    }
    Err(mismatch.unwrap_or(BootstrapError::ClusterUnreachable))
}

/// The ID of this member in a cluster's list, which must match the flags.
async fn find_self(
    config: &MemberConfig,
    cluster_id: u64,
    members: &[Member],
) -> Result<u64, BootstrapError> {
    let own = own_urls(config)?;

    if members.len() != config.initial_cluster.len() {
        return Err(BootstrapError::MemberCount { cluster_id, hint: join_hint(config, members) });
    }
    for member in members {
        if !is_listed(config, member).await {
            return Err(BootstrapError::MemberNotListed {
                cluster_id,
                id: member.id,
                urls: member.peer_urls.clone(),
                hint: join_hint(config, members),
            });
        }
    }

    let mut local = None;
    for member in members {
        if same_address::urls_match(&member.peer_urls, own).await {
            local = Some(member);
        }
    }
    let Some(member) = local else {
        let hint = join_hint(config, members);
        return Err(BootstrapError::NotAMember { name: config.name.clone(), hint });
    };

    if has_run(member) {
        return Err(lost_data_error(member.id, config));
    }
    Ok(member.id)
}

/// Advice for the operator when the flags do not list the members of the cluster to join.
fn join_hint(config: &MemberConfig, members: &[Member]) -> String {
    let own = sorted(&config.advertise_peer_urls);
    if members.iter().any(|member| sorted(&member.peer_urls) == own) {
        return format!("Start it with {}", joining_flags(config, members));
    }

    format!(
        "The cluster does not know this member: add it first (nornctl member add {} --peer-urls={}). The command prints the flags to start \
         it with",
        config.name,
        own.join(",")
    )
}

async fn is_listed(config: &MemberConfig, member: &Member) -> bool {
    for urls in config.initial_cluster.values() {
        if same_address::urls_match(urls, &member.peer_urls).await {
            return true;
        }
    }
    false
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

/// Checks that this binary may join the cluster of the members at `urls`.
async fn check_versions(urls: &[String], dialer: &Dialer) -> Result<(), BootstrapError> {
    let mut has_responded = false;
    for url in urls {
        let query = time::timeout(DOWNGRADE_QUERY_TIMEOUT, dialer.get(url, "/downgrade/enabled"));
        if let Ok(Ok((200, body))) = query.await
            && body == "true"
        {
            return Err(BootstrapError::Downgrading);
        }

        let Ok((200, body)) = dialer.get(url, "/version").await else { continue };
        has_responded = true;
        let json: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        let cluster =
            json.get("etcdcluster").and_then(serde_json::Value::as_str).unwrap_or_default();
        if norn_node::parse_version(cluster) > norn_node::parse_version(SERVER_VERSION) {
            return Err(BootstrapError::NewerCluster { version: cluster.to_owned() });
        }
        if server_version(&body).is_none() {
            return Err(BootstrapError::UnknownVersion { url: url.clone() });
        }
    }

    if !has_responded {
        return Err(BootstrapError::NoVersion { urls: urls.to_vec() });
    }
    Ok(())
}
