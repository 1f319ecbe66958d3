//! How a member with `auto` or `join` enters its cluster. A peer that does not respond proves
//! nothing, so its silence can only make the member wait.

use norn_knobs::sometimes;

use crate::member::{Member, Role};
use crate::situation::{Activity, Data, Directory, Mode, Server, Situation};
use crate::verdict::{Hindrance, Step, Verdict};

/// The next step of the empty member with the generated ID `id`. `None` if it must wait for its
/// peers or for an operator.
pub(crate) fn next_step(situation: &Situation, id: u64) -> Option<Step> {
    if situation.holders().any(|(_, data)| data.has_removed_asker) {
        return Some(Step::GenerateId);
    }
    if situation.holders().next().is_none() {
        return step_towards_bootstrap(situation, id);
    }

    step_as_known_member(situation, id)
        .or_else(|| find_added_member(situation))
        .or_else(|| ask_leader(situation))
}

/// A cluster that already lists the member's ID decides how the member starts.
fn step_as_known_member(situation: &Situation, id: u64) -> Option<Step> {
    let mut is_listed_as_voter = false;

    for (peer, data) in situation.holders() {
        match data.member_with_id(id) {
            Some(member) if member.role != Role::Voter => {
                return Some(Step::Join(peer.name.clone()));
            }
            Some(_) if data.has_initial_members => {
                let as_initial = |member: &Member| Member { has_run: false, ..member.clone() };
                return Some(Step::Bootstrap(data.members.iter().map(as_initial).collect()));
            }
            Some(_) => is_listed_as_voter = true,
            None => {}
        }
    }

    // The membership has changed since the bootstrap, so this voter would have to learn the members
    // from the log, one entry at a time. It could then mistake the first few members for the whole
    // cluster. It takes a new ID instead, and is replaced.
    sometimes!("an empty server is a voter of a changed membership", is_listed_as_voter);
    is_listed_as_voter.then_some(Step::GenerateId)
}

/// Finds the member that an operator has added at this server's URLs with `member add`.
///
/// The member's ID has never been used if no log has its name. A member publishes its name through
/// a quorum, so the voters that respond must overlap with every quorum.
fn find_added_member(situation: &Situation) -> Option<Step> {
    let running = || situation.holders().filter(|(_, data)| data.activity == Activity::Running);

    let (host, cluster, added) = running().find_map(|(host, data)| {
        let is_added = |member: &&Member| {
            member.is_at(&situation.own.peer_urls) && data.awaited.contains(&member.id)
        };
        Some((host, data, data.members.iter().find(is_added)?))
    })?;

    let all = || running().map(|(_, data)| data);
    let peers = || all().filter(|data| data.cluster == cluster.cluster);
    let has_other_leader = all().any(|data| data.cluster != cluster.cluster && data.has_leader);
    if has_other_leader || !peers().all(|data| data.members.contains(added)) {
        return None;
    }

    // If there is a leader, do not adopt an added voter's ID. The leader will replace that voter
    // with a learner, which is safer.
    if added.role == Role::Voter && peers().any(|data| data.has_leader) {
        return None;
    }

    let has_responded = |voter: &&Member| peers().any(|data| data.member == voter.id);
    let responding = cluster.voters().filter(has_responded).count();
    let voters = cluster.voters().count();
    let overlaps_every_quorum = responding + quorum(voters) > voters;

    sometimes!("too few voters respond to adopt an added member's ID", !overlaps_every_quorum);
    overlaps_every_quorum.then(|| Step::Adopt(added.id, host.name.clone()))
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Asks the leader with the highest term, unless two different clusters have leaders.
fn ask_leader(situation: &Situation) -> Option<Step> {
    let clusters = || situation.holders().map(|(_, data)| data);
    let led = || clusters().filter_map(|data| Some((data, data.member_with_id(data.leader)?)));

    let (newest, leader) = led().max_by_key(|(data, _)| data.term)?;
    if led().any(|(data, _)| data.cluster != newest.cluster) {
        sometimes!("an empty server finds leaders of two clusters");
        return None;
    }

    Some(match check_urls(situation, newest, leader) {
        Ok(()) => Step::Ask(leader.peer_urls.clone()),
        Err(hindrance) => Step::Postpone(hindrance),
    })
}

/// Checks that the list and the cluster agree on URLs. Otherwise this member could be added beside
/// its predecessor, and leave the cluster with a voter that never returns.
fn check_urls(situation: &Situation, cluster: &Data, leader: &Member) -> Result<(), Hindrance> {
    let own = &situation.own;

    let is_new_url = cluster.member_at(&own.peer_urls).is_none();
    if is_new_url && let Some(other) = cluster.members.iter().find(|member| member.name == own.name)
    {
        return Err(Hindrance::NameInUse(other.clone()));
    }

    if let Some(listed) = situation.peers.iter().find(|peer| peer.member_id() == Some(leader.id))
        && !leader.is_at(&listed.peer_urls)
    {
        return Err(Hindrance::Unregistered(leader.clone(), listed.peer_urls.clone()));
    }
    Ok(())
}

/// The next step if no peer has reported a cluster.
fn step_towards_bootstrap(situation: &Situation, id: u64) -> Option<Step> {
    let Situation { own, peers, list, .. } = situation;

    // The operator may ask any member for a bootstrap.
    let mut offers = peers.iter().filter_map(|peer| peer.offer.as_ref());
    let is_requested = situation.is_init_requested || offers.any(|offer| offer.is_init_requested);
    if situation.mode != Mode::Auto && !is_requested {
        return None;
    }

    // Do not bootstrap unless every member has responded: a silent one may have data.
    let missing = peers.iter().filter(|peer| peer.member_id().is_none()).count();
    if missing > 0 {
        return None;
    }

    let agrees = |peer: &Server| {
        let offer = peer.offer.as_ref();
        offer.is_some_and(|offer| offer.list == *list && (offer.may_bootstrap || is_requested))
    };

    let mut members = Vec::new();
    for (name, peer_urls) in list {
        let id = match peers.iter().find(|peer| peer.name == *name) {
            Some(peer) if agrees(peer) => peer.member_id()?,
            None if *name == own.name => id,
            _ => return Some(Step::Postpone(Hindrance::OtherFlags(name.clone()))),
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
    Some(match &members.first()?.name {
        first if *first != own.name => Step::Postpone(Hindrance::Bootstrapper(first.clone())),
        _ if situation.confirmed.as_ref() == Some(&members) => Step::Bootstrap(members),
        _ => Step::Confirm(members),
    })
}

/// Decides for a member that has opened its directory, but has not found a leader yet.
pub(crate) fn decide_before_first_leader(situation: &Situation, own: &Data) -> Verdict {
    // A sole member has left the others. They have the same cluster ID but another history, so
    // their removal of this member does not count.
    let is_alone = matches!(&own.members[..], [only] if only.id == own.member);

    // Raft's peers would tell the member of its removal too, but it knows no peers until it has
    // received their entries.
    let has_removed = |data: &Data| data.cluster == own.cluster && data.has_removed_asker;
    if !is_alone && situation.holders().any(|(_, data)| has_removed(data)) {
        return Verdict::Leave;
    }

    if must_start_over(situation, own) { Verdict::StartOver } else { Verdict::Wait }
}

/// Whether no leader has written to the member or its peers, and so many voters have lost their
/// directories that none can be elected any more.
fn must_start_over(situation: &Situation, own: &Data) -> bool {
    let is_used = situation.holders().any(|(_, data)| data.cluster == own.cluster && data.is_used);
    let all_responded = situation.peers.iter().all(|peer| peer.member_id().is_some());

    // A voter is lost if the server at its URLs has another member ID or another cluster.
    let is_lost = |voter: &&Member| {
        let peer = situation.peers.iter().find(|peer| peer.peer_urls == voter.peer_urls);

        match peer.map(|peer| &peer.directory) {
            Some(Directory::Empty { member }) => *member != voter.id,
            Some(Directory::Data(data)) => data.member != voter.id || data.cluster != own.cluster,
            _ => false,
        }
    };
    let voters = own.members.len();
    let lost = own.members.iter().filter(is_lost).count();

    !is_used && all_responded && voters - lost < quorum(voters)
}
