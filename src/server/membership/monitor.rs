//! Surveys the peers of a running member whenever something is wrong: the member has no leader, or
//! has met another cluster. The monitor then reports what to do, or stops the member if the other
//! cluster has replaced the member's own.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use norn_knobs::sometimes;
use norn_membership::{
    Advice, DIVERGED, Data, Directory, Epoch, Member, Remedy, Server, Situation, Verdict, advise,
    decide, find_other_clusters, find_peer_with_later_members, has_ended, is_claim_reported,
};
use norn_node::{Node, NodeInput, cluster_id, is_generated_member_id};

use super::protocol::{self, Origin, Sender};
use super::report;
use super::survey::{Survey, data_of, own_urls};
use crate::config::MemberConfig;
use crate::event_loop::Core;
use crate::peers::Encounters;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, time};

/// Interval at which the member checks whether there is a reason for a survey.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two surveys, each of which costs every peer a TLS handshake.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a member with a leader queries the servers that it knows, but that are not
/// members. Their clusters would not meet this one otherwise.
const STRANGERS_INTERVAL: Duration = Duration::from_secs(10);

/// The clusters that the member reports, each with the URL of a member if one is known.
type OtherClusters = BTreeMap<u64, Option<String>>;

/// Runs for the lifetime of the server.
pub(crate) async fn run(core: Rc<Core>, config: Rc<MemberConfig>) {
    let encounters = &core.transport.encounters;
    // The other clusters that a survey has found, as opposed to those that have made a claim.
    let found = Encounters::default();
    let mut led_at = Instant::now();
    // The first survey is due at once, because a successor may have started while this member was
    // down.
    let mut surveyed_at: Option<Instant> = None;
    // A refused certificate stays reported between two surveys.
    let mut has_tls_error = false;

    loop {
        runtime::select! {
            () = time::sleep(CHECK_INTERVAL) => {}
            () = encounters.wait_for_new() => {}
        }

        let election_timeout = core.with_node(|node| node.config().election_ms());
        if core.with_node(|node| node.live_leader().is_some()) {
            led_at = Instant::now();
        }
        if core.with_node(|node| node.has_met_other_log()) {
            encounters.record(core.transport.cluster_id(), None);
        }

        // The member counts as leaderless only after an election timeout, so that an ordinary
        // election is not reported.
        let is_leaderless = led_at.elapsed() > Duration::from_millis(election_timeout);
        core.membership.status.missing_members.set(count_missing_members(&core, &config));
        let is_survey_due = surveyed_at.is_none_or(|at| at.elapsed() >= STRANGERS_INTERVAL)
            && (has_tls_error || knows_strangers(&core, &config) || misses_peer(&core));
        let is_contradicted = core.with_node(Node::is_contradicted_by_follower);
        let has_met_others = !encounters.recent().is_empty() || !found.recent().is_empty();
        if !(is_leaderless || has_met_others || is_contradicted || is_survey_due) {
            core.membership.status.other_clusters.set(0);
            if !has_tls_error {
                core.membership.status.set_finding(None);
            }
            continue;
        }

        let mut situation = survey(&core, &config).await;
        situation.has_diverged = is_contradicted;
        surveyed_at = Some(Instant::now());
        has_tls_error = situation.peers.iter().any(Server::has_tls_error);

        if let Verdict::Stop(successor) = decide(&situation) {
            sometimes!("a running member stops for a successor cluster");
            let reason = format!("cluster {:x} has taken the place of this one", successor.cluster);
            core.membership.lineage.borrow_mut().successor = Some(successor);
            core.enqueue(NodeInput::Fail { reason });
            return;
        }

        if let Some(peer) = find_peer_with_later_members(&situation) {
            let reason = format!(
                "{} runs the cluster of this member, whose disk was rolled back to a time at which \
                 it was the only member. Keep its files; {DIVERGED}",
                peer.name
            );
            core.enqueue(NodeInput::Fail { reason });
            return;
        }

        record_other_clusters(&core, &config, &situation, &found).await;

        let mut claims = encounters.recent();
        claims.retain(|(cluster, url)| is_claim_reported(&situation, *cluster, url.as_ref()));
        claims.extend(found.recent());
        claims.retain(|(cluster, url)| !has_ended(&situation, *cluster, url.as_ref()));
        let others: OtherClusters = claims.into_iter().collect();
        situation.has_met_other_cluster = !others.is_empty();

        let has_leader = situation.own.data().is_some_and(|own| own.has_leader);
        let is_wrong = if has_leader { has_tls_error || is_contradicted } else { is_leaderless };
        let is_reported = is_wrong || !others.is_empty();

        core.membership.status.other_clusters.set(others.len());
        core.membership.status.set_finding(is_reported.then(|| finding(&core, &situation, others)));
        time::sleep(SURVEY_INTERVAL).await;
    }
}

/// Whether this member cannot dial a peer. Another cluster may have taken that URL.
fn misses_peer(core: &Core) -> bool {
    let peers = core.transport.peer_ids();
    core.with_node(|node| peers.iter().any(|id| node.active_since(*id).is_none()))
}

/// Whether a member is registered with one of these URLs.
fn is_member_at(core: &Core, urls: &[String]) -> bool {
    core.with_node(|node| {
        node.members().iter().any(|member| member.peer_urls.iter().any(|url| urls.contains(url)))
    })
}

/// The number of entries in `--initial-cluster` that this cluster has never had as members, as
/// after a restore on one member alone. Once a member was removed, the list may just be outdated.
fn count_missing_members(core: &Core, config: &MemberConfig) -> usize {
    if core.with_node(|node| node.members().removed().next().is_some()) {
        return 0;
    }

    let has_name =
        |name: &str| core.with_node(|node| node.members().iter().any(|m| m.name == name));
    let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);

    others.filter(|(name, urls)| !has_name(name) && !is_member_at(core, urls)).count()
}

/// Whether `--initial-cluster` or the source of a recovery names a server that is not a member.
fn knows_strangers(core: &Core, config: &MemberConfig) -> bool {
    // With `new` and `existing`, operators do not keep the list current.
    let lists_strangers = match config.auto_mode() {
        Some(_) => !config.initial_cluster.values().all(|urls| is_member_at(core, urls)),
        None => core.membership.status.missing_members.get() > 0,
    };

    lists_strangers || recovered_elsewhere(core).is_some()
}

/// The members of the clusters that this one has replaced, at URLs that it does not have. They
/// would never dial it if they returned. The ID is that of the oldest such cluster, which all later
/// ones know.
fn recovered_elsewhere(core: &Core) -> Option<Epoch> {
    let own = core.membership.lineage.borrow().epoch();
    let mut former = Epoch::default();

    for source in own.recovered_sources() {
        let elsewhere = source.members.iter().filter(|old| !is_member_at(core, &old.peer_urls));
        for member in elsewhere {
            former.cluster = source.cluster.or(former.cluster);
            former.members.push(member.clone());
        }
    }

    (!former.members.is_empty()).then_some(former)
}

/// Queries the unlisted members of the source, and returns those that have an epoch in common with
/// this one, or may have. The query names neither this cluster nor a URL, so whoever is there
/// reports nothing.
async fn survey_source(core: &Core, config: &MemberConfig, own: &Data) -> Vec<Server> {
    let Some(source) = recovered_elsewhere(core) else { return Vec::new() };

    let dialer = core.transport.dialer.without_cluster_claim();
    let mut survey = Survey::of_list(config, &dialer);
    survey.skip_listed();
    survey.origin = source.cluster.map(Origin::of_cluster);
    // No member has the ID 0, so none is left out by its ID.
    survey.add_members(&source.members, 0);

    let epoch = own.epoch();
    let mut peers = survey.run(Directory::Data(own.clone())).await.peers;
    let is_related = |data: &Data| epoch.fork(&data.epoch()).is_some();

    peers.retain(|peer| peer.has_tls_error() || peer.data().is_some_and(is_related));
    peers
}

/// Whether this member was its cluster's only initial member, under a generated ID. The cluster ID
/// shows that, because it is a hash of the initial members' IDs.
fn has_bootstrapped_alone(core: &Core) -> bool {
    let id = core.transport.id();
    is_generated_member_id(id) && cluster_id([id]) == core.transport.cluster_id()
}

/// Queries the listed servers and the members, and notes which of them are connected.
async fn survey(core: &Core, config: &MemberConfig) -> Situation {
    // No peer has asked for this report, so its sender ID is 0.
    let own_data = || data_of(&report::of_running(core, config, 0)).expect("the member has data");
    let before = own_data();

    let mut survey = Survey::of_list(config, &core.transport.dialer);
    survey.origin =
        Some(Origin { url: own_urls(config).pop(), ..Origin::of_cluster(before.cluster) });
    survey.add_members(&before.members, before.member);

    // The URL of an encounter is only what its sender claims. Only a member that has bootstrapped
    // alone, and is still alone, dials it.
    if has_bootstrapped_alone(core) && before.members.len() == 1 {
        for url in core.transport.encounters.recent().into_iter().filter_map(|(_, url)| url) {
            survey.add("", &[url]);
        }
    }

    let (mut situation, relatives) =
        join(survey.run(Directory::Data(before.clone())), survey_source(core, config, &before))
            .await;
    situation.peers.extend(relatives);

    situation.has_bootstrapped_alone = has_bootstrapped_alone(core);
    situation.has_met_other_log = core.with_node(|node| node.has_met_other_log());
    situation.rejected = core.membership.lineage.borrow().rejected;

    // The survey may have taken seconds, so the member's own data is read again.
    let own = own_data();
    for peer in &mut situation.peers {
        let member = own.members.iter().find(|member| member.is_at(&peer.peer_urls));
        peer.is_connected = member
            .is_some_and(|member| core.with_node(|node| node.active_since(member.id).is_some()));
    }
    situation.own.directory = Directory::Data(own);

    situation
}

/// Records in `found` the peers that serve another cluster, and may have clients of this one.
async fn record_other_clusters(
    core: &Core,
    config: &MemberConfig,
    situation: &Situation,
    found: &Encounters,
) {
    let own = situation.own.data().expect("the member has data");

    let is_this_server = |member: &Member| member.is_at(&situation.own.peer_urls);

    for peer in find_other_clusters(situation) {
        let data = peer.data().expect("a cluster's server has data");
        found.record(data.cluster, peer.peer_urls.first().cloned());

        // Tell a peer with the same cluster ID about the conflict. It would otherwise have no
        // reason to survey this member. A forced copy is no concern of a peer that it does not
        // list, or if it runs at another URL.
        let is_known = peer.is_listed || own.members.iter().any(|own| own.is_at(&peer.peer_urls));
        if data.cluster == own.cluster && is_known && own.members.iter().any(is_this_server) {
            let url = own_urls(config).pop();
            let origin = Origin { cluster: own.cluster, url, is_foreign: true };
            let sender = Sender { id: own.member, claims: false };

            let dialer = &core.transport.dialer;
            let _ = protocol::query(dialer, config, &peer.peer_urls, sender, Some(&origin)).await;
        }
    }
}

/// What the operator should know.
fn finding(core: &Core, situation: &Situation, others: OtherClusters) -> Advice {
    let has_leader = situation.own.data().is_some_and(|own| own.has_leader);
    let mut advice = advise(situation);

    // Name the clusters that were met, since they may not be among the surveyed peers.
    if has_leader || advice.remedy == Remedy::RepairConnections {
        for (cluster, url) in others {
            let note = match url {
                _ if cluster == core.transport.cluster_id() => {
                    "; a peer has the same cluster ID, but another history".to_owned()
                }
                Some(url) => format!("; cluster {cluster:x} is at {url}"),
                None => format!("; cluster {cluster:x} has dialled this member"),
            };
            advice.finding.push_str(&note);
        }
    }

    advice
}
