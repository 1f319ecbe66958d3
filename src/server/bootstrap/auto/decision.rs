//! A member's decisions: pure functions of what the other listed members have reported. A member
//! that does not respond proves nothing, so its silence can only make this member wait.

use norn_node::{Member, cluster_id, is_generated_member_id, quorum};

use crate::bootstrap::protocol::{Cluster, Directory, MemberList, Report};
use crate::bootstrap::survey::Round;

/// A server with an empty data directory.
pub(super) struct EmptyMember<'a> {
    pub(super) name: &'a str,
    pub(super) id: u64,
    pub(super) list: &'a MemberList,
    /// Whether it has the state `auto`.
    pub(super) may_bootstrap: bool,
    /// Whether `nornctl init` has just asked it for a bootstrap.
    pub(super) is_init_requested: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// All listed members are empty. If the next round has the same IDs, they were all empty at one
    /// instant.
    Confirm(Vec<Member>),
    /// Start as one of these initial members.
    Bootstrap(Vec<Member>),
    /// Start as a learner of this cluster.
    Join(Cluster),
    /// Start as the member with this ID, which an operator has added for this server.
    Adopt(u64, Cluster),
    /// Ask the leader at these URLs to be added.
    Ask(Vec<String>),
    /// The ID can no longer be used.
    GenerateId,
    Wait(Wait),
    /// Wait for the peers or for an operator. [`norn_advice::advise`] says which.
    Blocked,
}

/// What a member waits for, and what the operator can do.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Wait {
    #[error("{0} has another --initial-cluster or --initial-cluster-state; make them equal")]
    OtherFlags(String),
    #[error("all listed members are empty, and {0} is about to bootstrap the cluster")]
    Bootstrapper(String),
    #[error(
        "member {0:x} has this member's name, but the URL {1}. Correct --initial-cluster, or run \
         nornctl member remove {0:x} if the member has moved"
    )]
    NameInUse(u64, String),
    #[error(
        "the leader is registered as {1}, but listed as {2}. Correct --initial-cluster, or run \
         nornctl member update {0:x} --peer-urls={2}"
    )]
    Unregistered(u64, String, String),
}

/// Decides for an empty member. `confirming` is the previous decision, if that was
/// [`Decision::Confirm`].
pub(super) fn decide(own: &EmptyMember, round: &Round, confirming: Option<&[Member]>) -> Decision {
    let clusters = || round.values().flatten().filter_map(Report::cluster);
    if clusters().any(|cluster| cluster.has_removed_sender) {
        return Decision::GenerateId;
    }

    // A cluster that already lists this member's ID decides how the member starts.
    let mut is_listed_as_voter = false;
    for cluster in clusters() {
        let ids = cluster.members.iter().map(|member| member.id);
        match cluster.members.iter().find(|member| member.id == own.id) {
            Some(member) if member.is_learner => return Decision::Join(cluster.clone()),
            // The cluster ID is a hash of the initial members' IDs, so these are still the initial
            // members.
            Some(_) if cluster_id(ids) == cluster.id => {
                let as_initial =
                    |member: &Member| Member { client_urls: Vec::new(), ..member.clone() };
                return Decision::Bootstrap(cluster.members.iter().map(as_initial).collect());
            }
            Some(_) => is_listed_as_voter = true,
            None => {}
        }
    }

    // The membership has changed since the bootstrap, so this voter would have to learn the members
    // from the log, one entry at a time. It could then mistake the first few members for the whole
    // cluster. It takes a new ID instead, and is replaced.
    if is_listed_as_voter {
        return Decision::GenerateId;
    }

    if clusters().next().is_none() {
        return decide_without_cluster(own, round, confirming);
    }
    if let Some(adoption) = find_added_member(own, round) {
        return adoption;
    }

    // Ask the leader with the highest term, unless two different clusters have leaders.
    let led = || clusters().filter_map(|cluster| Some((cluster, leader_of(cluster)?)));
    match led().max_by_key(|(cluster, _)| cluster.term) {
        None => Decision::Blocked,
        Some((newest, _)) if led().any(|(cluster, _)| cluster.id != newest.id) => Decision::Blocked,
        Some((cluster, leader)) => match check_urls(own, round, cluster, leader) {
            Ok(()) => Decision::Ask(leader.peer_urls.clone()),
            Err(reason) => Decision::Wait(reason),
        },
    }
}

/// Finds the member that an operator has added at this server's URLs with `member add`.
///
/// The member's ID has never been used if no log has its name. A member publishes its name through
/// a quorum, so the voters that respond must overlap with every quorum.
fn find_added_member(own: &EmptyMember, round: &Round) -> Option<Decision> {
    let running = round.values().flatten().filter(|report| report.is_running());
    let reports: Vec<(u64, &Cluster)> =
        running.filter_map(|report| Some((report.id, report.cluster()?))).collect();

    let is_added = |member: &&Member| {
        let is_own = member.peer_urls.iter().any(|url| own.list[own.name].contains(url));
        is_own && !member.is_started() && !is_generated_member_id(member.id)
    };
    let (added, cluster) = reports.iter().find_map(|(_, cluster)| {
        let added = cluster.members.iter().find(is_added)?;
        Some((added, *cluster))
    })?;

    let agrees = |other: &Cluster| other.id == cluster.id && other.members.contains(added);
    let peers = || reports.iter().filter(|(_, other)| other.id == cluster.id);
    // A leader ID of 0 means that the peer knows no leader.
    let has_other_leader =
        reports.iter().any(|(_, other)| other.id != cluster.id && other.leader != 0);
    if has_other_leader || !peers().all(|(_, other)| agrees(other)) {
        return None;
    }

    // If there is a leader, do not adopt an added voter's ID. The leader will replace that voter
    // with a learner, which is safer.
    if !added.is_learner && peers().any(|(_, other)| other.leader != 0) {
        return None;
    }

    let voters = || cluster.members.iter().filter(|member| !member.is_learner);
    let responding = voters().filter(|voter| peers().any(|(id, _)| *id == voter.id)).count();
    let voter_count = voters().count();
    let overlaps_every_quorum = responding > voter_count - quorum(voter_count);

    overlaps_every_quorum.then(|| Decision::Adopt(added.id, cluster.clone()))
}

fn leader_of(cluster: &Cluster) -> Option<&Member> {
    cluster.members.iter().find(|member| member.id == cluster.leader)
}

/// Checks that the list and the cluster agree on URLs. Otherwise this member could be added beside
/// its predecessor, and leave the cluster with a voter that never returns.
fn check_urls(
    own: &EmptyMember,
    round: &Round,
    cluster: &Cluster,
    leader: &Member,
) -> Result<(), Wait> {
    let is_at = |member: &Member, name: &str| {
        own.list[name].iter().any(|url| member.peer_urls.contains(url))
    };

    let is_new_url = !cluster.members.iter().any(|member| is_at(member, own.name));
    if is_new_url && let Some(other) = cluster.members.iter().find(|member| member.name == own.name)
    {
        return Err(Wait::NameInUse(other.id, other.peer_urls.join(",")));
    }

    let listed_leader = round
        .iter()
        .find(|(_, response)| response.as_ref().is_ok_and(|report| report.id == leader.id));
    if let Some((name, _)) = listed_leader
        && !is_at(leader, name)
    {
        let registered = leader.peer_urls.join(",");
        let listed = own.list[name].join(",");
        return Err(Wait::Unregistered(leader.id, registered, listed));
    }
    Ok(())
}

/// Decides for an empty member if no peer has reported a cluster.
fn decide_without_cluster(
    own: &EmptyMember,
    round: &Round,
    confirming: Option<&[Member]>,
) -> Decision {
    // The operator may ask any member for a bootstrap.
    let is_requested =
        own.is_init_requested || round.values().flatten().any(Report::is_init_requested);
    if !own.may_bootstrap && !is_requested {
        return Decision::Blocked;
    }

    // Do not bootstrap unless every member has responded: a silent one may have data.
    let missing: Vec<_> = round.iter().filter(|(_, response)| response.is_err()).collect();
    if !missing.is_empty() {
        return Decision::Blocked;
    }

    let agrees = |report: &Report| match &report.directory {
        Directory::Empty { list, may_bootstrap } => {
            list == own.list && (*may_bootstrap || is_requested)
        }
        Directory::Initialized(_) => false,
    };

    let mut members = Vec::new();
    for (name, peer_urls) in own.list {
        let id = match round.get(name) {
            Some(Ok(report)) if agrees(report) => report.id,
            None if name == own.name => own.id,
            _ => return Decision::Wait(Wait::OtherFlags(name.clone())),
        };
        members.push(Member {
            id,
            name: name.clone(),
            peer_urls: peer_urls.clone(),
            ..Member::default()
        });
    }

    // Only the member with the first name bootstraps. The others then find themselves in its
    // cluster.
    match &members[0].name {
        first if first != own.name => Decision::Wait(Wait::Bootstrapper(first.clone())),
        _ if confirming == Some(&members) => Decision::Bootstrap(members),
        _ => Decision::Confirm(members),
    }
}

/// Whether a member of `own` must start over: no leader has written to it or its peers, and so many
/// voters have lost their directories that none can be elected any more.
pub(super) fn must_start_over(own: &Cluster, list: &MemberList, round: &Round) -> bool {
    let is_ours = |cluster: &&Cluster| cluster.id == own.id;
    let peers = round.values().flatten().filter_map(Report::cluster).filter(is_ours);
    let is_used = peers.chain([own]).any(|cluster| cluster.is_used);
    let all_responded = round.values().all(Result::is_ok);

    // A voter is lost if the server at its URLs has another member ID or another cluster.
    let is_lost = |voter: &&Member| {
        let listed = list.iter().find(|(_, urls)| **urls == voter.peer_urls);
        let Some((name, _)) = listed else { return false };
        let Some(Ok(report)) = round.get(name) else { return false };
        report.id != voter.id || report.cluster().is_some_and(|cluster| cluster.id != own.id)
    };
    let voters = own.members.len();
    let lost = own.members.iter().filter(is_lost).count();

    !is_used && all_responded && voters - lost < quorum(voters)
}

#[cfg(test)]
mod tests;
