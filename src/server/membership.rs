//! A member's place in its cluster: it starts as an initial member of a new cluster or joins an
//! existing one, and then watches for signs that it must stop. `norn-membership` decides.

pub(crate) mod auto;
pub(crate) mod discovery;
mod error;
mod first_start;
pub(crate) mod initial_state;
pub(crate) mod lineage;
pub(crate) mod monitor;
pub(crate) mod protocol;
mod registry_client;
pub(crate) mod report;
pub(crate) mod root_password;
mod same_address;
pub(crate) mod survey;

use std::collections::BTreeSet;
use std::time::Duration;

use norn_membership::shell_word;
use norn_node::{Member, Members, SERVER_VERSION, Start};

use self::auto::{Applicant, Entry};
pub(crate) use self::error::BootstrapError;
pub(crate) use self::first_start::spawn_bootstrap_checks;
use self::survey::{Membership, query_membership};
use crate::config::MemberConfig;
use crate::connections::dialer::{Dialer, RESPONSE_TIMEOUT};
use crate::peers::transport::{error_chain, server_version};
use crate::platform::runtime::time;

/// Timeout for asking whether a downgrade is in progress. The leader must confirm with a quorum
/// first. When the second member joins there is no quorum without it, so no response can arrive
/// until it has started.
const DOWNGRADE_QUERY_TIMEOUT: Duration = Duration::from_millis(300);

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
        let entry = Entry::from(join(config, dialer).await?);
        return Ok(with_inherited_lineage(entry, config, dialer).await);
    }

    check_initial_cluster(config).await?;
    first_start::check_before_bootstrap(config, dialer, own_urls(config)?).await?;
    Ok(new_cluster_start(config).into())
}

/// Asks the listed members for the record of the cluster that a member joins by hand.
async fn with_inherited_lineage(entry: Entry, config: &MemberConfig, dialer: &Dialer) -> Entry {
    let Start::Join { cluster_id, .. } = entry.start else { return entry };

    let mut survey = survey::Survey::of_list(config, dialer);
    survey.origin = Some(protocol::Origin::of_cluster(cluster_id));
    survey.ends_with_leader = true;

    // The sender ID 0 names no member.
    let round = survey.query(protocol::Sender { id: 0, claims: false }).await;
    entry.inheriting(cluster_id, &round)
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

/// Whether a member has run before. A member publishes its client URLs on its first start.
fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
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
    format!("--initial-cluster-state=existing --initial-cluster={}", shell_word(&entries.join(",")))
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
pub(crate) async fn join(config: &MemberConfig, dialer: &Dialer) -> Result<Start, BootstrapError> {
    // A name that is not listed is reported even if no peer responds.
    own_urls(config)?;

    let mut mismatch = None;
    let mut causes = Vec::new();
    for url in other_urls(config) {
        let Membership { cluster: cluster_id, members, .. } =
            match query_membership(dialer, &url, RESPONSE_TIMEOUT).await {
                Ok(membership) => membership,
                Err(error) => {
                    causes.push(format!("{url}: {}", error_chain(&*error)));
                    continue;
                }
            };

        let member_id = match find_self(config, cluster_id, &members).await {
            Ok(id) => id,
            Err(error) => {
                mismatch.get_or_insert(error);
                continue;
            }
        };

        first_start::check_before_join(config, dialer, cluster_id, member_id).await?;
        check_versions(&other_urls(config), dialer).await?;
        return Ok(Start::Join { cluster_id, member_id, members });
    }
    Err(mismatch.unwrap_or(BootstrapError::ClusterUnreachable { causes }))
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
        return Err(BootstrapError::LostData { id: member.id, data_dir: config.data_dir.clone() });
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
        shell_word(&config.name),
        shell_word(&own.join(","))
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
