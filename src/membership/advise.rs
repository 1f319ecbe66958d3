//! Derives what the operator of a member should do from what the member knows.
//!
//! A remedy is the one next step. The advice that follows it depends on what that step has shown.

use norn_knobs::sometimes;

use crate::epoch::{Epoch, EpochKind};
use crate::instructions::{self, names};
use crate::new_cluster::{Obstacle, find_obstacle};
use crate::remedy::{Advice, Remedy};
use crate::situation::{Activity, Data, Directory, Mode, Server, Situation};
use crate::succession::find_other_clusters;

/// Decides what the operator of a member should do.
pub fn advise(situation: &Situation) -> Advice {
    if situation.has_diverged {
        return for_diverged_member(situation);
    }

    let Some(own) = situation.own.data() else {
        return match situation.own.directory {
            Directory::Empty { .. } => for_empty_member(situation),
            _ => for_unusable_member(situation),
        };
    };

    match own.activity {
        Activity::Running => for_running_member(situation, own),
        Activity::Removed | Activity::Superseded => for_stopped_member(situation, own),
        Activity::Unchecked | Activity::Confirming => for_new_cluster(situation),
        Activity::Expired => for_expired_cluster(situation, own),
    }
}

fn advice(remedy: Remedy, member: &Server, finding: String, instruction: String) -> Advice {
    Advice { remedy, member: member.name.clone(), finding, instruction }
}

fn for_empty_member(situation: &Situation) -> Advice {
    let Situation { own, peers, .. } = situation;
    let states = situation.describe_peers();

    // Such a cluster has its own list, as a standby has after a failover.
    let has_listed_member =
        |cluster| situation.holders().any(|(peer, data)| peer.is_listed && data.cluster == cluster);
    if let Some((host, data)) = situation.available_peers().find(|(_, data)| data.has_leader)
        && !has_listed_member(data.cluster)
    {
        let name = data.member_with_id(data.member).map_or(&host.name, |member| &member.name);
        let entries: Vec<String> =
            host.peer_urls.iter().map(|url| format!("{name}={url}")).collect();

        let finding = format!("a cluster serves whose members are not listed ({states})");
        let instruction = format!(
            "To join it, add {} to --initial-cluster, and restart this member",
            entries.join(",")
        );
        return advice(Remedy::CorrectFlags, own, finding, instruction);
    }

    let mut available = situation.available_peers().map(|(_, data)| data.cluster);
    if let Some(first) = available.next() {
        if available.all(|cluster| cluster == first) {
            return Advice::wait(&own.name, format!("the cluster is electing a leader ({states})"));
        }

        let finding = format!("the listed members belong to several clusters ({states})");
        return choose_cluster(situation, finding);
    }

    if situation.holders().next().is_some() {
        return without_leader(situation, format!("the cluster has no leader ({states})"));
    }

    let finding = match situation.mode {
        Mode::Join => format!("no listed member reports data ({states})"),
        _ => format!("a bootstrap needs every listed member to report that it is empty ({states})"),
    };
    if let Some(advice) = for_unknown_peers(situation, &finding) {
        return advice;
    }
    if let Some(damaged) = peers.iter().find(|peer| peer.is_unusable()) {
        let instruction = format!(
            "Recover what is readable in its directory: {}",
            instructions::recover(damaged)
        );
        return advice(Remedy::Salvage, damaged, finding, instruction);
    }
    if situation.mode != Mode::Join {
        return Advice::wait(&own.name, finding);
    }

    // All members name the same one, so that only one is restored.
    let first = peers.iter().chain([own]).min_by_key(|server| &server.name).unwrap_or(own);
    let instruction = format!(
        "For a first start, run `nornctl init`. If the cluster has had data, check that the \
         volumes are mounted, and then restore a backup: {}",
        instructions::restore(first)
    );
    advice(Remedy::Restore, first, finding, instruction)
}

/// The advice while some peer has not said what it holds. Nothing else is safe until it has.
fn for_unknown_peers(situation: &Situation, finding: &str) -> Option<Advice> {
    let Situation { own, peers, .. } = situation;

    if peers.iter().any(Server::has_refused) {
        let instruction = format!(
            "Compare --initial-cluster, --initial-cluster-token and --initial-cluster-state with \
             those of {}, and restart the member that is wrong",
            names(peers.iter().filter(|peer| peer.has_refused()))
        );
        return Some(advice(Remedy::CorrectFlags, own, finding.to_owned(), instruction));
    }

    if peers.iter().any(Server::has_tls_error) {
        let instruction = format!(
            "A server runs at {}, but TLS fails. Correct the peer certificate that the error names, \
             or the host's clock if the error is about a time",
            names(peers.iter().filter(|peer| peer.has_tls_error()))
        );
        return Some(advice(Remedy::CorrectFlags, own, finding.to_owned(), instruction));
    }

    let first = peers.iter().find(|peer| peer.is_silent())?;
    let instruction = format!(
        "Start {}, or repair the connection",
        names(peers.iter().filter(|peer| peer.is_silent()))
    );
    Some(advice(Remedy::StartMembers, first, finding.to_owned(), instruction))
}

/// The advice if no cluster is available, and some server has data.
fn without_leader(situation: &Situation, finding: String) -> Advice {
    let own = &situation.own;
    let is_survivor = |(_, data): &(&Server, &Data)| {
        let has_served = matches!(data.activity, Activity::Running | Activity::Removed);
        data.is_used && (has_served || data.activity == Activity::Superseded)
    };
    let survivors: Vec<(&Server, &Data)> = situation.holders().filter(is_survivor).collect();

    // A member whose data went into a later cluster is no candidate.
    let is_outdated = |data: &Data| {
        survivors.iter().any(|(_, later)| later.cluster != data.cluster && is_ahead_of(later, data))
    };
    let candidates: Vec<(&Server, &Data)> =
        survivors.iter().copied().filter(|(_, data)| !is_outdated(data)).collect();

    // Among equal logs, all members must name the same one.
    let by_position = |(server, data): &&(&Server, &Data)| {
        (data.position, std::cmp::Reverse(server.peer_urls.clone()))
    };
    let Some(&(newest_server, newest)) = candidates.iter().max_by_key(by_position) else {
        return for_unknown_peers(situation, &finding)
            .unwrap_or_else(|| without_survivor(situation, finding));
    };

    if let Some(server) = find_outdated_directory(situation, newest) {
        sometimes!("a survivor runs on the directory of a replaced member");
        return find_directory(server, finding);
    }
    if let Some(advice) = for_unknown_peers(situation, &finding) {
        return advice;
    }

    // A member that has stopped beside one that has not has another history.
    let has_stopped = |data: &Data| data.activity == Activity::Superseded;
    let is_other_side =
        |data: &Data| data.cluster != newest.cluster || has_stopped(data) != has_stopped(newest);
    if candidates.iter().any(|(_, data)| is_other_side(data)) {
        sometimes!("the survivors have different histories");
        return choose_cluster(situation, finding);
    }

    // etcd does not report the end of its log.
    if candidates.iter().any(|(_, data)| data.position.is_none()) {
        return advice(Remedy::Recover, own, finding, Remedy::Recover.summary().to_owned());
    }

    sometimes!(
        "the longest log among the survivors does not have the highest term",
        candidates
            .iter()
            .filter_map(|(_, data)| data.position.zip(newest.position))
            .any(|(other, chosen)| other.index > chosen.index)
    );

    let mut instruction = format!(
        "Check that the volumes of the other members are mounted. If their data is lost, run \
         nornutl recover on {}, which has the newest log: {}",
        newest_server.name,
        instructions::recover(newest_server)
    );
    if situation.peers.iter().any(Server::is_unusable) {
        let damaged = names(situation.peers.iter().filter(|peer| peer.is_unusable()));
        instruction += &format!(". So may the damaged files of {damaged}: add copies of them too");
    }
    advice(Remedy::Recover, newest_server, finding, instruction)
}

/// The advice if every server has responded, and none has data that a cluster has served.
fn without_survivor(situation: &Situation, finding: String) -> Advice {
    let expired = situation.holders().filter(|(_, data)| data.activity == Activity::Expired);
    let Some((server, _)) = expired.max_by_key(|(server, data)| (data.revision, &server.name))
    else {
        return Advice::wait(&situation.own.name, finding);
    };

    let instruction = format!("Repeat the recovery: {}", instructions::recover(server));
    advice(Remedy::Recover, server, finding, instruction)
}

/// Finds a server whose member has been replaced at the same URL. The replacement has run there, so
/// that host has had a newer directory.
fn find_outdated_directory<'a>(situation: &'a Situation, newest: &Data) -> Option<&'a Server> {
    let is_outdated = |(server, data): &(&Server, &Data)| {
        let successor = newest.member_at(&server.peer_urls);

        data.cluster == newest.cluster
            && data.is_used
            && data.position.is_some()
            && newest.member_with_id(data.member).is_none()
            && successor.is_some_and(|successor| successor.has_run)
    };

    situation.holders().find(is_outdated).map(|(server, _)| server)
}

fn find_directory(server: &Server, finding: String) -> Advice {
    let name = &server.name;
    let instruction = format!(
        "{name} runs on the directory of a member that was replaced, and its successor has newer \
         data. A mount may hide that directory, if {name} once started without its volume. Stop \
         {name}, and start it on the newer directory. Only if that is gone, pass all other copies \
         to nornutl recover"
    );

    advice(Remedy::FindDirectory, server, finding, instruction)
}

/// Whether the records and positions show no write of `own` that the cluster of `other` lacks.
fn is_ahead_of(other: &Data, own: &Data) -> bool {
    if !own.is_used {
        return true;
    }

    let (own_epoch, other_epoch) = (own.epoch(), other.epoch());
    let held = own_epoch.last_served();
    let Some(fork) = held.fork(&other_epoch) else { return false };

    match (fork.own.departure(), fork.other.departure()) {
        (Some(_), _) => false,
        (None, Some(start)) if own.has_never_had_leader() => start.includes(held),
        (None, Some(start)) => own.is_included_in(start),
        (None, None) if own.has_never_had_leader() => !has_forgotten(other, held),
        (None, None) => true,
    }
}

/// Whether `other` has the IDs of an epoch, but lacks a part of its past. With the state `new`,
/// members that have lost their disks start an empty cluster under their old IDs.
fn has_forgotten(other: &Data, epoch: &Epoch) -> bool {
    let has_never_run = |id| other.member_with_id(id).is_some_and(|member| !member.has_run);
    let has_forgotten_member =
        epoch.members.iter().any(|member| member.has_run && has_never_run(member.id));

    has_forgotten_member || (other.position.is_some() && other.revision < epoch.revision)
}

/// The advice for a member that cannot go on, while another cluster can. `None` if no cluster is
/// available.
///
/// Members report positions, and equal positions hold different writes after a rollback, or after
/// a second bootstrap under the same IDs. So the positions only choose the remedy's code. The
/// instruction always says what is given up, and leaves the proof to `nornutl recover`.
fn beside_available_cluster(situation: &Situation, own: &Data, finding: &str) -> Option<Advice> {
    let is_ahead =
        |(_, other): &(&Server, &Data)| is_ahead_of(&situation.with_inherited_start(other), own);

    let (remedy, (host, other)) = match situation.available_peers().find(is_ahead) {
        Some(peer) => (Remedy::Replace, peer),
        None => (Remedy::ChooseCluster, situation.available_peers().next()?),
    };

    let (own_epoch, other_epoch) = (own.epoch(), situation.with_inherited_start(other).epoch());
    let fork = own_epoch.fork(&other_epoch);

    // Only a recovery makes clients read the keys again. They must if they would wait for a
    // revision that the other cluster has not reached, or if that has used theirs for other writes.
    // An empty store is at revision 1.
    let newest = situation.newest_in_cluster(other);
    let is_behind = newest.position.is_some() && newest.revision < own.revision;
    let repeats_revisions = fork.is_none() && own.revision > 1;

    sometimes!("the available cluster is behind this member's revision", is_behind);
    if !own.has_never_had_leader() && (is_behind || repeats_revisions) {
        return Some(choose_cluster(situation, finding.to_owned()));
    }

    let departed = fork.filter(|fork| fork.other.departure().is_some());
    let writes = match departed.map(|fork| fork.revision()) {
        Some(common) if remedy == Remedy::ChooseCluster && common < own.revision => {
            format!("this member's writes after revision {common}")
        }
        _ => "any write that only this member has".to_owned(),
    };

    let instruction = format!(
        "To keep the cluster of {}, and give up {writes}, {}. To see or keep such writes, first \
         pass this member's data directory and a snapshot of that cluster to nornutl recover",
        host.name,
        instructions::replace(situation, host, other)
    );
    Some(advice(remedy, &situation.own, finding.to_owned(), instruction))
}

/// The advice for two sides of which each may have writes. It is the same on all their members.
fn choose_cluster(situation: &Situation, finding: String) -> Advice {
    let instruction = Remedy::ChooseCluster.summary().trim_end_matches('.').to_owned();
    advice(Remedy::ChooseCluster, &situation.own, finding, instruction)
}

fn for_diverged_member(situation: &Situation) -> Advice {
    let has_leader = situation.own.data().is_some_and(|own| own.has_leader);
    let fact = match has_leader {
        true => "a follower has committed entries that this leader contradicts",
        false => "this member serves nothing: it has committed entries that its leader contradicts",
    };

    for_rollback(situation, fact)
}

fn for_rollback(situation: &Situation, fact: &str) -> Advice {
    let finding = format!(
        "{fact}, as when disks were rolled back. Either side may have the only copy of some \
         writes ({})",
        situation.describe_peers()
    );

    choose_cluster(situation, finding)
}

fn for_running_member(situation: &Situation, own: &Data) -> Advice {
    let name = &situation.own.name;
    let states = situation.describe_peers();

    if own.has_leader {
        let finding = format!("cluster {:x} has met another cluster ({states})", own.cluster);

        // If TLS fails, the other side knows no more than this one.
        let has_tls_error = situation.peers.iter().any(Server::has_tls_error);
        if has_tls_error && !situation.has_met_other_cluster {
            return for_refused_certificate(situation);
        }
        if has_tls_error || !find_other_clusters(situation).is_empty() {
            return choose_cluster(situation, finding);
        }

        let instruction = "This cluster keeps serving. Follow the advice of the other server, which \
                           says whether it has writes that this cluster lacks";
        return advice(Remedy::ChooseCluster, &situation.own, finding, instruction.to_owned());
    }

    let has_peer_with_leader = situation.available_peers().any(|(_, data)| data.has_leader);
    let finding = if has_peer_with_leader {
        format!("other members have a leader ({states}), but this one has none ({})", situation.own)
    } else if situation.peers.iter().any(|peer| peer.is_silent() || peer.has_refused()) {
        // The others may well have one.
        format!("this member has no leader ({states}; {})", situation.own)
    } else {
        format!("the cluster has no leader ({states}; {})", situation.own)
    };

    // The others have bootstrapped again, or were restored, under the old IDs.
    if situation.has_met_other_log && has_peer_with_leader {
        return choose_cluster(situation, format!("{finding}, and their log has another origin"));
    }

    // A cluster remembers every member that it has ever had.
    let has_run = own.member_with_id(own.member).is_some_and(|member| member.has_run);
    let has_forgotten_member = |(_, data): (&Server, &Data)| {
        let is_current = data.has_leader && (data.leader == data.member || data.position.is_none());
        let is_unknown = data.member_with_id(own.member).is_none() && !data.has_removed_asker;

        is_current && is_unknown && !own.is_foreign(data)
    };
    if has_run && situation.available_peers().any(has_forgotten_member) {
        return for_rollback(
            situation,
            "the other members have a leader that never had this member",
        );
    }

    let is_own_cluster = |(_, data): (&Server, &Data)| !own.is_foreign(data);
    let can_elect = situation.is_available(own) || situation.available_peers().any(is_own_cluster);
    if can_elect && !has_moved_majority(situation, own) {
        let instruction = format!(
            "Enough voters are running. If this lasts, check that {name} and its peers can dial \
             each other's peer URLs, and that their disks accept writes"
        );
        return advice(Remedy::RepairConnections, &situation.own, finding, instruction);
    }

    if can_elect {
        return for_moved_members(situation, own, finding);
    }

    beside_available_cluster(situation, own, &finding)
        .unwrap_or_else(|| without_leader(situation, finding))
}

/// The advice beside a server that cannot be asked whether it belongs to another cluster.
fn for_refused_certificate(situation: &Situation) -> Advice {
    let refusing = || situation.peers.iter().filter(|peer| peer.has_tls_error());
    let states: Vec<String> = refusing().map(Server::to_string).collect();

    let finding = format!("a server answers, but a certificate is refused ({})", states.join("; "));
    let instruction = format!(
        "Look at {}. If it is a member of this cluster, correct the certificate. If it is an \
         unrelated server at a former member's address, nothing is wrong. If it belongs to an \
         earlier or a recovered cluster, both may take writes. Only in that case: {}",
        names(refusing()),
        Remedy::ChooseCluster.summary().trim_end_matches('.')
    );
    advice(Remedy::CorrectFlags, &situation.own, finding, instruction)
}

/// Whether so many voters run at other URLs than their registered ones that the others are no
/// quorum.
fn has_moved_majority(situation: &Situation, own: &Data) -> bool {
    let has_moved = |(server, data): &(&Server, &Data)| {
        let is_voter = own.voters().any(|voter| voter.id == data.member);
        is_voter && !own.is_foreign(data) && !data.has_leader && !server.is_at_registered_url()
    };

    let voters = own.voters().count();
    let moved = situation.holders().filter(has_moved).count();
    voters.saturating_sub(moved) <= voters / 2
}

/// The advice for members that all run, but dial each other at URLs that they no longer have.
fn for_moved_members(situation: &Situation, own: &Data, finding: String) -> Advice {
    let mut others = situation.clone();
    others.peers.retain(|peer| peer.data().is_some_and(|data| own.is_foreign(data)));
    if let Some(advice) = beside_available_cluster(&others, own, &finding) {
        return advice;
    }

    let members = situation.holders().filter(|(_, data)| !own.is_foreign(data));
    let newest = members.max_by_key(|(server, data)| (data.position, &server.name));
    let newest = newest.map_or(&situation.own, |(server, _)| server);

    let instruction = format!(
        "The members are registered with other peer URLs than they have now. Stop all of them. Then \
         {}",
        instructions::recover(newest)
    );
    advice(Remedy::Recover, newest, finding, instruction)
}

fn for_stopped_member(situation: &Situation, own: &Data) -> Advice {
    let own_server = &situation.own;
    let states = situation.describe_peers();

    let newest = situation.holders().filter(|(_, data)| data.cluster == own.cluster);
    let newest = newest.max_by_key(|(_, data)| data.position).map_or(own, |(_, data)| data);
    let replacement = newest.member_at(&own_server.peer_urls);
    let replacement = replacement.filter(|member| member.id != own.member && member.has_run);

    let finding = match (own.activity, replacement) {
        (Activity::Superseded, _) => format!(
            "another cluster has taken the place of this member's, so it serves nothing until it \
             joins that cluster, or is passed to nornutl recover ({own_server}; {states})"
        ),
        (_, Some(replacement)) => format!(
            "this member was removed from the cluster, and replaced by member {:x} at the same \
             URL, whose data directory a mount may now hide ({states})",
            replacement.id
        ),
        (_, None) => format!("this member was removed from the cluster ({states})"),
    };

    beside_available_cluster(situation, own, &finding)
        .unwrap_or_else(|| without_leader(situation, finding))
}

/// The advice during the check of a new cluster.
fn for_new_cluster(situation: &Situation) -> Advice {
    let name = &situation.own.name;

    if let Some(Obstacle::Rival(peer)) = find_obstacle(situation) {
        let finding = format!("{} was restored or recovered too, and goes first", peer.name);
        return Advice::wait(name, finding);
    }

    let finding = format!("checking that no other cluster serves ({})", situation.describe_peers());

    // A peer that cannot be reached need not be started.
    let mut with_tls_errors = situation.clone();
    with_tls_errors.peers.retain(Server::has_tls_error);

    for_unknown_peers(&with_tls_errors, &finding).unwrap_or_else(|| Advice::wait(name, finding))
}

/// The advice for a new cluster that has failed its check.
fn for_expired_cluster(situation: &Situation, own: &Data) -> Advice {
    let finding = format!(
        "this member has given up its recovery, which would start a second cluster or lose newer \
         data. It starts one only if the other members are stopped, and nornutl recover is \
         repeated ({})",
        situation.describe_peers()
    );

    // Joining the old cluster, or starting more of it, would undo what the operator has asked for.
    if own.epoch_start.as_ref().is_some_and(|start| start.kind == EpochKind::Rewind) {
        let instruction = format!(
            "To go back in time, stop all members, repeat `nornutl recover` with its --to, and start \
             {} before the others",
            situation.own.name
        );
        return advice(Remedy::Recover, &situation.own, finding, instruction);
    }

    beside_available_cluster(situation, own, &finding)
        .unwrap_or_else(|| without_leader(situation, finding))
}

fn for_unusable_member(situation: &Situation) -> Advice {
    let own = &situation.own;
    let states = situation.describe_peers();

    // The files may not tell their cluster, so a cluster must know this member by its URL.
    let knows_member = |(_, data): &(&Server, &Data)| data.member_at(&own.peer_urls).is_some();
    let available = situation.available_peers().find(knows_member);

    if let Some((host, data)) = available.or_else(|| situation.available_peers().next()) {
        let finding = format!("the other members have a quorum ({states})");
        let steps =
            format!("To replace this member, {}", instructions::replace(situation, host, data));

        if available.is_some() || data.epoch_start.is_none() {
            let instruction = format!(
                "{steps}. That gives up any write that only this member has, as after a recovery on \
                 its host. To see such writes, first pass its data directory and a snapshot of that \
                 cluster to nornutl recover"
            );
            return advice(Remedy::Replace, own, finding, instruction);
        }

        let finding = format!(
            "{finding}, but their cluster was recovered without this member, whose files may hold \
             later writes"
        );
        return advice(Remedy::Salvage, own, finding, format!("{steps}. Keep its old files"));
    }

    let finding = format!("no other member is known to have all the data ({states})");
    if let Some(mut advice) = for_unknown_peers(situation, &finding) {
        advice.instruction = format!("Keep this directory. {}", advice.instruction);

        // With `auto` and `join`, the member stays up, and its advice follows what happens.
        if situation.mode == Mode::Manual {
            advice.instruction += ". Then start this member again, for the next step";
        }
        return advice;
    }

    let has_survived = |peer: &&Server| peer.data().is_some_and(|data| data.is_used);
    let survivors = situation.peers.iter().filter(has_survived);
    let newest = survivors.max_by_key(|peer| peer.data().map(|data| data.position));

    let instruction = match newest {
        Some(survivor) => format!(
            "Keep this directory, and add a copy of it to the recovery of {}: {}",
            survivor.name,
            instructions::recover(survivor)
        ),
        None => format!(
            "Keep this directory, and recover what is readable in it: {}",
            instructions::recover(own)
        ),
    };

    // With etcd's states, the list is often shorter than the membership.
    let instruction = match situation.mode {
        Mode::Manual if situation.peers.is_empty() => format!(
            "If other members have a quorum, remove this member from the cluster and add it again \
             (nornctl member replace). Otherwise: {instruction}"
        ),
        _ => instruction,
    };
    advice(Remedy::Salvage, newest.unwrap_or(own), finding, instruction)
}
