//! Derives what the operator of a member should do from what the member knows.

use crate::instructions::{self, OVERRIDE_FLAG, names};
use crate::new_cluster::{Obstacle, find_obstacle};
use crate::remedy::{Advice, Remedy};
use crate::situation::{Activity, Data, Directory, Mode, Server, Situation, Source};

/// Decides what the operator of a member should do.
pub fn advise(situation: &Situation) -> Advice {
    let Some(own) = situation.own.data() else {
        return match situation.own.directory {
            Directory::Empty { .. } => for_empty_member(situation),
            _ => for_unusable_member(situation),
        };
    };

    match own.activity {
        Activity::Running => for_running_member(situation, own),
        Activity::Removed | Activity::Superseded => for_stopped_member(situation, own),
        Activity::Unchecked | Activity::Confirming | Activity::Expired => {
            for_new_cluster(situation, own)
        }
    }
}

fn advice(remedy: Remedy, member: &Server, finding: String, instruction: String) -> Advice {
    Advice { remedy, member: member.name.clone(), finding, instruction }
}

fn for_empty_member(situation: &Situation) -> Advice {
    let Situation { own, peers, .. } = situation;
    let states = situation.describe_peers();

    let mut available = situation.available_peers().map(|(_, data)| data.cluster);
    if let Some(first) = available.next() {
        if available.all(|cluster| cluster == first) {
            return Advice::wait(&own.name, format!("the cluster is electing a leader ({states})"));
        }

        let finding = format!("the listed members belong to several clusters ({states})");
        return advice(Remedy::ChooseCluster, own, finding, Remedy::ChooseCluster.summary().into());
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
    if situation.mode != Mode::Join {
        return Advice::wait(&own.name, finding);
    }

    // All members name the same one, so that only one is restored.
    let first = peers.iter().chain([own]).min_by_key(|server| &server.name).unwrap_or(own);
    let instruction = format!(
        "Check that the volumes are mounted, and that --initial-cluster lists all members. If all \
         data is lost, restore a backup: {}. For a first start, set --initial-cluster-state=auto",
        instructions::restore(first, situation.suffix)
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

    let first = peers.iter().find(|peer| peer.is_silent())?;
    let instruction = format!(
        "Start {}, or repair the connection: DNS, firewalls and peer certificates",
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
    let is_outdated = |data: &Data| survivors.iter().any(|(_, later)| descends_from(later, data));
    let candidates: Vec<(&Server, &Data)> =
        survivors.iter().copied().filter(|(_, data)| !is_outdated(data)).collect();

    // Among equal logs, all members must name the same one.
    let by_position = |(server, data): &&(&Server, &Data)| {
        (data.position, std::cmp::Reverse(server.peer_urls.clone()))
    };
    let Some(&(newest_server, newest)) = candidates.iter().max_by_key(by_position) else {
        return for_unknown_peers(situation, &finding)
            .unwrap_or_else(|| Advice::wait(&own.name, finding));
    };

    if let Some(server) = find_outdated_directory(situation, newest) {
        return find_directory(server, finding);
    }

    let is_comparable =
        |(_, data): &(&Server, &Data)| data.cluster == newest.cluster && data.position.is_some();
    let is_newest_known = candidates.iter().all(is_comparable);
    let recovery = if is_newest_known {
        format!(
            "run nornutl recover on {}, which has the newest log of those that respond: {}",
            newest_server.name,
            instructions::recover(situation, newest_server)
        )
    } else {
        "stop the members that are left, and run nornutl recover on copies of all their \
         data directories"
            .to_owned()
    };

    if let Some(mut advice) = for_unknown_peers(situation, &finding) {
        if advice.remedy == Remedy::StartMembers && own.data().is_some() {
            advice.instruction += &format!(". Only if their data is lost for good, {recovery}");
        }
        return advice;
    }

    if candidates.iter().any(|(_, data)| data.cluster != newest.cluster) {
        return advice(Remedy::ChooseCluster, own, finding, Remedy::ChooseCluster.summary().into());
    }

    let instruction = format!(
        "Check that the volumes of the other members are mounted. If their data is lost, {recovery}"
    );
    advice(Remedy::Recover, newest_server, finding, instruction)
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
         {name}, and start it on the newer directory. Do not recover from the older one"
    );

    advice(Remedy::FindDirectory, server, finding, instruction)
}

/// Whether the cluster of `later` was made from a copy that had everything in `earlier`.
fn descends_from(later: &Data, earlier: &Data) -> bool {
    let source = later.source.as_ref().and_then(|source| source.ancestor_for(earlier));

    later.cluster != earlier.cluster && source.is_some_and(|source| source.includes(earlier))
}

/// Whether the available cluster of `other` has every write that `own` may have acknowledged.
fn has_all_of(other: &Data, own: &Data) -> bool {
    if !own.is_used || descends_from(other, own) {
        return true;
    }

    // A cluster that has never served holds only what its source had.
    if own.has_never_had_leader() {
        return own.source.as_ref().is_some_and(|source| has_all_of_source(other, source));
    }

    other.cluster == own.cluster && !was_dropped_by_force(other, own)
}

/// `--force-new-cluster` keeps the cluster ID, and drops what the other members had beyond the log
/// of the forced one, even if that log never knew them.
fn was_dropped_by_force(other: &Data, own: &Data) -> bool {
    let Some(force) = other.source.as_ref().and_then(|source| source.ancestor_for(own)) else {
        return false;
    };

    // A member that has joined since has inherited the record.
    let is_same_force =
        |source: &Source| (source.member, source.position) == (force.member, force.position);
    let has_joined_since = own.source.iter().flat_map(Source::ancestors).any(is_same_force);
    let is_member = other.member_with_id(own.member).is_some();

    !has_joined_since && !is_member && force.member != Some(own.member) && !force.includes(own)
}

fn has_all_of_source(other: &Data, source: &Source) -> bool {
    if let Some(copy) = source.copy() {
        return has_all_of(other, &copy);
    }

    // A snapshot has no position, so it cannot be compared across a forced restart.
    let ancestors = || other.source.iter().flat_map(Source::ancestors);
    if ancestors().any(|ancestor| ancestor.cluster == Some(other.cluster)) {
        return false;
    }

    let is_later_copy = |copy: &Source| copy.is_same_cluster(source) && !source.is_newer_than(copy);
    source.describes(other) || ancestors().any(is_later_copy)
}

/// The advice for a member that cannot go on, while the cluster of `other` can. `None` if no
/// cluster is available.
fn beside_available_cluster(situation: &Situation, own: &Data, finding: &str) -> Option<Advice> {
    // A member that was added by hand has no record of its cluster's history. So the record of
    // every other member of that cluster is checked too.
    let lacks_own_data = |other: &Data| other.source.is_some() && !has_all_of(other, own);
    let has_all = |(_, other): &(&Server, &Data)| {
        let mut same_cluster =
            situation.available_peers().filter(|(_, data)| data.cluster == other.cluster);
        has_all_of(other, own) && !same_cluster.any(|(_, data)| lacks_own_data(data))
    };

    if let Some((host, other)) = situation.available_peers().find(has_all) {
        let instruction = format!(
            "The cluster of {} has everything that this member has. To join it, {}",
            host.name,
            instructions::replace(situation, host, other)
        );
        return Some(advice(Remedy::Replace, &situation.own, finding.to_owned(), instruction));
    }

    let (host, other) = situation.available_peers().next()?;
    Some(choose_cluster(situation, host, other, finding.to_owned()))
}

fn choose_cluster(situation: &Situation, host: &Server, other: &Data, finding: String) -> Advice {
    let instruction = format!(
        "Each side may have writes that the other lacks. Save a snapshot of each side that serves, \
         and choose one. To keep this side, stop the members of the cluster of {} and move their \
         files aside, or correct the URLs if it is unrelated. To give this side up, {}",
        host.name,
        instructions::replace(situation, host, other)
    );

    advice(Remedy::ChooseCluster, &situation.own, finding, instruction)
}

fn for_running_member(situation: &Situation, own: &Data) -> Advice {
    let name = &situation.own.name;
    let states = situation.describe_peers();
    let is_foreign = |(_, data): &(&Server, &Data)| own.is_foreign(data);

    if own.has_leader {
        let finding = format!("cluster {:x} has met another cluster ({states})", own.cluster);
        return match situation.available_peers().find(is_foreign) {
            Some((host, other)) => choose_cluster(situation, host, other, finding),
            None => {
                let instruction = "This cluster keeps serving. Read the log of the other server, \
                                   and stop it, or correct the URL or DNS record that leads there";
                advice(Remedy::ChooseCluster, &situation.own, finding, instruction.to_owned())
            }
        };
    }

    let has_peer_with_leader = situation.available_peers().any(|(_, data)| data.has_leader);
    let finding = if has_peer_with_leader {
        format!("other members have a leader ({states}), but this one has none ({})", situation.own)
    } else {
        format!("the cluster has no leader ({states}; {})", situation.own)
    };

    if situation.is_available(own) || situation.available_peers().any(|peer| !is_foreign(&peer)) {
        let instruction = format!(
            "Enough voters are running. If this lasts, check that {name} and its peers can dial \
             each other's peer URLs, and that their disks accept writes"
        );
        return advice(Remedy::RepairConnections, &situation.own, finding, instruction);
    }

    beside_available_cluster(situation, own, &finding)
        .unwrap_or_else(|| without_leader(situation, finding))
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
            "another cluster has taken the place of this member's, so it serves nothing \
             ({own_server}; {states})"
        ),
        (_, Some(replacement)) => format!(
            "this member was removed from the cluster, and replaced by member {:x} at the same \
             URL, whose data directory a mount may now hide ({states})",
            replacement.id
        ),
        (_, None) => format!("this member was removed from the cluster ({states})"),
    };

    let mut advice = beside_available_cluster(situation, own, &finding)
        .unwrap_or_else(|| without_leader(situation, finding));

    if own.activity == Activity::Superseded && advice.remedy != Remedy::Replace {
        advice.instruction += &format!(
            ". Once the other cluster is stopped for good, {OVERRIDE_FLAG} lets this member serve \
             again"
        );
    }
    advice
}

fn for_new_cluster(situation: &Situation, own: &Data) -> Advice {
    let own_server = &situation.own;
    let states = situation.describe_peers();

    if own.activity == Activity::Expired {
        let finding = format!(
            "the restore or recovery of this member has expired, because another cluster kept \
             serving ({states})"
        );
        let mut advice = beside_available_cluster(situation, own, &finding)
            .or_else(|| for_unknown_peers(situation, &finding))
            .unwrap_or_else(|| without_leader(situation, finding));

        advice.instruction += &format!(". To serve it all the same, set {OVERRIDE_FLAG}");
        return advice;
    }

    let how_to_override = |peer: &Server| {
        format!(
            "To go on with this member's data instead, stop {} and every other old member, and \
             move their data aside. {OVERRIDE_FLAG} overrides this check",
            peer.name
        )
    };

    match find_obstacle(situation) {
        None => Advice::wait(&own_server.name, "checking that no other cluster serves"),
        Some(Obstacle::Rival(peer)) => {
            let finding = format!("{} was restored or recovered too, and goes first", peer.name);
            Advice::wait(&own_server.name, finding)
        }
        Some(Obstacle::NewerData(peer)) => {
            let finding = format!(
                "this member would start a new cluster, but {} may have newer data ({states})",
                peer.name
            );
            let instruction = format!(
                "To keep that data, {}. {}",
                instructions::recover(situation, peer),
                how_to_override(peer)
            );
            advice(Remedy::Recover, peer, finding, instruction)
        }
        Some(Obstacle::Available(peer)) => {
            let finding = format!("this member would start a second cluster ({states})");
            let mut advice = beside_available_cluster(situation, own, &finding)
                .or_else(|| for_unknown_peers(situation, &finding))
                .unwrap_or_else(|| Advice::wait(&own_server.name, &finding));

            advice.instruction += &format!(". {}", how_to_override(peer));
            advice
        }
    }
}

fn for_unusable_member(situation: &Situation) -> Advice {
    let Situation { own, peers, .. } = situation;
    let states = situation.describe_peers();

    // The files may not tell their cluster, so a cluster must know this member by its URL.
    let knows_member = |(_, data): &(&Server, &Data)| data.member_at(&own.peer_urls).is_some();
    let available = situation.available_peers().find(knows_member);

    if let Some((host, data)) = available.or_else(|| situation.available_peers().next()) {
        let finding = format!("the other members have a quorum ({states})");
        let steps =
            format!("To replace this member, {}", instructions::replace(situation, host, data));

        if available.is_some() || data.source.is_none() {
            return advice(Remedy::Replace, own, finding, steps);
        }

        let instruction = format!(
            "That cluster was restored or recovered, and does not know this member, whose files may \
             hold later writes. First save what is readable with `{}`. {steps}",
            instructions::salvage(own)
        );
        return advice(Remedy::Salvage, own, finding, instruction);
    }

    let finding = format!("no other member is known to have all the data ({states})");
    let salvage = instructions::salvage(own);

    let mut advice = match for_unknown_peers(situation, &finding) {
        Some(mut advice) => {
            advice.instruction = format!(
                "Keep this directory. {}. Then start this member again, for the next step. Only if \
                 their data is lost too, save what is readable with `{salvage}`",
                advice.instruction
            );
            advice
        }
        None => {
            let instruction = format!(
                "Keep this directory. Restore a backup (nornutl snapshot restore), or save what is \
                 readable with `{salvage}`, which prints the next step"
            );
            advice(Remedy::Salvage, own, finding, instruction)
        }
    };

    let survivors = names(peers.iter().filter(|peer| peer.data().is_some()));
    if advice.remedy == Remedy::Salvage && !survivors.is_empty() {
        advice.instruction += &format!(
            ". {survivors} may have more: pass copies of all the directories to nornutl recover, \
             which chooses the newest"
        );
    }

    // With etcd's states, the list is often shorter than the membership.
    if situation.mode == Mode::Manual {
        advice.instruction += ". If other members have a quorum, remove this member from the \
                               cluster and add it again (nornctl member replace, or member remove and \
                               member add)";
    }
    advice
}
