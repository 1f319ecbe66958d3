//! The decisions, as tables. The members `a`, `b` and `c` have the IDs 1, 2 and 3 in the
//! cluster [`OLD`], and `a` is the one that asks.

mod entry;
mod first_start;

use std::time::Duration;

use crate::new_cluster::{Obstacle, find_obstacle};
use crate::succession::find_successor;
use crate::*;

const OLD: u64 = 0x100;
const NEW: u64 = 0x200;

pub(crate) fn urls(name: &str) -> Vec<String> {
    vec![format!("http://{name}:2380")]
}

pub(crate) fn member(name: &str, id: u64) -> Member {
    Member { id, name: name.to_owned(), peer_urls: urls(name), role: Role::Voter, has_run: true }
}

/// A running member of the old cluster without a leader, whose log ends at `index`.
fn old(id: u64, index: u64) -> Data {
    Data {
        cluster: OLD,
        member: id,
        is_used: true,
        position: Some(Position::new(2, index)),
        revision: index.cast_signed(),
        members: vec![member("a", 1), member("b", 2), member("c", 3)],
        ..Data::default()
    }
}

/// The sole member of a cluster that was recovered from the directory of `from`.
fn recovered(name: &str, from: &Data, activity: Activity) -> Data {
    let first = from.revision + 1000;
    let mut start =
        EpochStart::restored(EpochKind::Restore, from.epoch(), first, Duration::ZERO, 0);
    start.takes_over = activity == Activity::Running;

    Data {
        cluster: NEW + from.member,
        member: 10 + from.member,
        activity,
        has_leader: activity == Activity::Running,
        members: vec![member(name, 10 + from.member)],
        epoch_start: Some(start),
        revision: first,
        position: Some(Position::new(if activity == Activity::Running { 2 } else { 1 }, 1)),
        ..old(0, 1)
    }
}

fn has(data: Data) -> Directory {
    Directory::Data(data)
}

fn led(data: Data) -> Directory {
    has(Data { has_leader: true, ..data })
}

fn doing(activity: Activity, data: Data) -> Directory {
    has(Data { activity, ..data })
}

fn silent() -> Directory {
    Directory::Unknown { cause: "URL: connection refused".to_owned() }
}

fn refused(has_leader: bool) -> Directory {
    Directory::Refused { cause: "URL: it has another token".to_owned(), has_leader }
}

fn empty() -> Directory {
    Directory::Empty { member: 99 }
}

fn situation(mode: Mode, directories: [Directory; 3]) -> Situation {
    let server = |(name, directory): (&str, Directory)| Server {
        data_dir: Some(format!("/data/{name}")),
        ..Server::new(name, &urls(name), directory)
    };

    let mut servers: Vec<Server> =
        ["a", "b", "c"].into_iter().zip(directories).map(server).collect();
    Situation::new(mode, servers.remove(0), servers)
}

#[track_caller]
fn assert_advice(directories: [Directory; 3], remedy: Remedy, member: &str) -> String {
    let advice = advise(&situation(Mode::Join, directories));
    assert_eq!((advice.remedy, advice.member.as_str()), (remedy, member), "{advice}");

    advice.to_string()
}

#[test]
fn no_response_is_not_taken_for_empty() {
    assert_advice([empty(), empty(), empty()], Remedy::Restore, "a");

    for (peer, remedy, member) in
        [(silent(), Remedy::StartMembers, "c"), (refused(false), Remedy::CorrectFlags, "a")]
    {
        for other in [empty(), has(old(2, 7))] {
            let text = assert_advice([empty(), other, peer.clone()], remedy, member);
            assert!(!text.contains("restore") && !text.contains("recover"), "{text}");
        }
    }
}

#[test]
fn first_start_needs_no_operator() {
    let initial = Data { is_used: false, ..old(1, 3) };
    let about_to_start = |member| Directory::Empty { member };

    let text = advise(&situation(Mode::Auto, [has(initial.clone()), about_to_start(2), empty()]));
    assert!(!text.to_string().contains("recover"), "{text}");
    assert_advice([empty(), has(initial), empty()], Remedy::Wait, "a");
}

#[test]
fn recovery_names_the_newest_survivor_and_shows_the_positions() {
    let five = |data: Data| {
        let members = [data.members.clone(), vec![member("d", 4), member("e", 5)]].concat();
        has(Data { members, ..data })
    };

    let text = assert_advice([five(old(1, 7)), empty(), five(old(3, 9))], Remedy::Recover, "c");
    assert!(text.contains("term 2, index 7") && text.contains("term 2, index 9"), "{text}");
    assert!(text.contains("`nornutl recover /data/c`"), "{text}");

    let later_term = Data { position: Some(Position::new(3, 5)), ..old(1, 5) };
    assert_advice([five(later_term), empty(), five(old(3, 9))], Remedy::Recover, "a");
}

#[test]
fn running_quorum_is_never_recovered() {
    assert_advice([has(old(1, 7)), has(old(2, 7)), empty()], Remedy::RepairConnections, "a");
    assert_advice([has(old(1, 7)), led(old(2, 9)), silent()], Remedy::RepairConnections, "a");
    assert_advice([empty(), has(old(2, 7)), has(old(3, 7))], Remedy::Wait, "a");
}

#[test]
fn member_that_has_just_joined_does_not_supply_the_membership() {
    let successor = recovered("c", &old(3, 9), Activity::Running);
    let joiner = Data {
        member: 20,
        members: Vec::new(),
        position: Some(Position::new(0, 0)),
        ..successor.clone()
    };

    for third in [has(successor), silent()] {
        let directories = [doing(Activity::Superseded, old(1, 7)), has(joiner.clone()), third];

        let text = assert_advice(directories, Remedy::Replace, "a");
        assert!(text.contains("it joins by itself"), "{text}");
    }
}

#[test]
fn replaced_member_points_to_the_directory_of_its_successor() {
    let mut later = old(2, 9);
    later.members[0].id = 8;
    let removed = || doing(Activity::Removed, old(1, 7));

    assert_advice([removed(), has(later.clone()), empty()], Remedy::FindDirectory, "a");

    let text = assert_advice([removed(), led(later), silent()], Remedy::Replace, "a");
    assert!(text.contains("replaced by member 8") && text.contains("mount"), "{text}");
}

#[test]
fn member_is_replaced_only_beside_a_cluster_that_is_ahead() {
    let successor = || has(recovered("b", &old(2, 7), Activity::Running));
    let stranger = || led(Data { cluster: NEW, members: vec![member("b", 9)], ..old(9, 99) });
    let superseded = |index| doing(Activity::Superseded, old(1, index));

    assert_advice([superseded(7), successor(), silent()], Remedy::Replace, "a");
    assert_advice([superseded(8), successor(), silent()], Remedy::ChooseCluster, "a");
    assert_advice([has(old(1, 7)), stranger(), silent()], Remedy::ChooseCluster, "a");

    assert_advice([Directory::Unusable, led(old(2, 7)), silent()], Remedy::Replace, "a");
    assert_advice([Directory::Unusable, has(old(2, 7)), silent()], Remedy::StartMembers, "c");
    assert_advice([Directory::Unusable, has(old(2, 7)), empty()], Remedy::Salvage, "b");
    assert_advice([Directory::Unusable, empty(), empty()], Remedy::Salvage, "a");
}

#[test]
fn member_that_a_forced_cluster_has_dropped_keeps_its_later_entries() {
    let forced = led(Data { cluster: OLD, ..recovered("b", &old(2, 7), Activity::Running) });
    let removed = |index| doing(Activity::Removed, old(1, index));

    assert_advice([removed(7), forced.clone(), silent()], Remedy::Replace, "a");
    assert_advice([removed(8), forced, silent()], Remedy::ChooseCluster, "a");
}

#[test]
fn replacement_fits_the_mode_and_quotes_the_paths() {
    let mut situation = situation(Mode::Join, [Directory::Unusable, led(old(2, 7)), silent()]);
    situation.own.data_dir = Some("/it's here".to_owned());

    let text = advise(&situation).instruction;
    assert!(
        text.contains(r"`mv -T '/it'\''s here/member' '/it'\''s here/member.old-0'`"),
        "{text}"
    );
    assert!(!text.contains("nornctl"), "{text}");

    situation.mode = Mode::Manual;
    assert!(advise(&situation).instruction.contains("`nornctl member replace 1 --name=a`"));
}

#[test]
fn new_cluster_waits_for_a_leader_or_newer_data_and_never_for_silence() {
    let own = || has(recovered("a", &old(1, 7), Activity::Unchecked));
    let rival = |index, activity| has(recovered("b", &old(2, index), activity));
    let earlier_recovery = Data {
        has_leader: false,
        members: old(0, 0).members,
        ..recovered("b", &old(2, 3), Activity::Running)
    };

    for (b, c, expected) in [
        (silent(), silent(), ""),
        (empty(), refused(false), ""),
        (has(old(2, 7)), silent(), ""),
        (has(old(2, 8)), silent(), "NewerData"),
        (has(earlier_recovery), silent(), "NewerData"),
        (led(old(2, 7)), silent(), "Available"),
        (has(old(2, 7)), has(old(3, 7)), "Available"),
        (silent(), refused(true), "Available"),
        (rival(8, Activity::Unchecked), silent(), "Rival"),
        (rival(7, Activity::Unchecked), silent(), ""),
        (rival(6, Activity::Confirming), silent(), "Rival"),
        (rival(8, Activity::Expired), silent(), ""),
    ] {
        let situation = situation(Mode::Join, [own(), b, c]);
        let found = find_obstacle(&situation).map(|obstacle| format!("{obstacle:?}"));

        let kind = found.as_deref().and_then(|text| text.split('(').next()).unwrap_or_default();
        assert_eq!(kind, expected, "{}", situation.describe_peers());
    }
}

#[test]
fn members_that_were_restored_together_do_not_wait_for_each_other() {
    let own = doing(Activity::Unchecked, old(1, 3));
    let situation = situation(Mode::Join, [own, led(old(2, 9)), led(old(3, 9))]);

    assert_eq!(find_obstacle(&situation), None);
}

#[test]
fn only_a_recovery_in_a_members_place_supersedes_its_cluster() {
    let recovery = || recovered("c", &old(3, 7), Activity::Running);
    let stops = |change: fn(&mut Situation)| {
        let mut situation =
            situation(Mode::Join, [led(old(1, 9)), led(old(2, 9)), has(recovery())]);
        change(&mut situation);
        find_successor(&situation).is_some()
    };
    fn peer(situation: &mut Situation) -> &mut Data {
        let Directory::Data(data) = &mut situation.peers[1].directory else { unreachable!() };
        data
    }
    fn start(situation: &mut Situation) -> &mut EpochStart {
        peer(situation).epoch_start.as_mut().unwrap()
    }

    assert!(stops(|_| {}));
    assert!(!stops(|situation| start(situation).takes_over = false));
    assert!(!stops(|situation| start(situation).source.cluster = Some(7)));
    assert!(!stops(|situation| situation.peers[1].is_connected = true));
    assert!(!stops(|situation| situation.rejected = Some(NEW + 3)));

    // It makes no difference which copy was used.
    assert!(stops(|situation| start(situation).source.member = Some(1)));
    assert!(stops(|situation| {
        let source = &mut start(situation).source;
        (source.cluster, source.member, source.position) = (None, None, None);
    }));

    // It need not have a quorum now, but must once have had one.
    fn lose_quorum(situation: &mut Situation) {
        peer(situation).has_leader = false;
        peer(situation).members.extend([member("a", 11), member("b", 12)]);
    }
    assert!(stops(lose_quorum));
    assert!(!stops(|situation| {
        lose_quorum(situation);
        peer(situation).position = Some(Position::new(1, 3));
    }));
}

/// `c` was removed, but is still listed.
#[test]
fn copy_or_stranger_on_a_retired_host_is_neither_obeyed_nor_reported() {
    let members = vec![member("a", 1), member("b", 2)];
    let own = Data { members, has_removed_members: true, ..old(1, 9) };
    let copy = recovered("c", &old(3, 7), Activity::Running);
    let stranger = Data { epoch_start: None, ..copy.clone() };

    for other in [copy, stranger] {
        let cluster = other.cluster;
        let situation = situation(Mode::Join, [led(own.clone()), silent(), has(other)]);

        assert_eq!(decide(&situation), Verdict::Serve);
        assert!(find_other_clusters(&situation).is_empty());

        assert!(!is_claim_reported(&situation, cluster, urls("c").first()));
        assert!(!is_claim_reported(&situation, cluster, None));
        assert!(is_claim_reported(&situation, cluster, urls("b").first()));
    }
}

/// `a` was recovered, and still queries `c`, where another copy of the old cluster then starts.
#[test]
fn sibling_at_a_former_url_stops_only_a_cluster_that_its_operator_has_given_up() {
    let at_time = |name, from, time| {
        let mut data = recovered(name, &old(from, 7), Activity::Running);
        data.epoch_start.as_mut().unwrap().time = Some(time);
        data
    };
    let own = at_time("a", 1, 10);

    for (kind, given_up, stops) in [
        (EpochKind::Restore, vec![], false),
        (EpochKind::Recovery, vec![], false),
        (EpochKind::Recovery, vec![own.cluster], true),
    ] {
        let mut later = at_time("c", 3, 20);
        let start = later.epoch_start.as_mut().unwrap();
        (start.kind, start.given_up) = (kind, given_up);

        let mut situation = situation(Mode::Join, [has(own.clone()), silent(), has(later)]);
        for is_listed in [true, false] {
            situation.peers[1].is_listed = is_listed;

            assert_eq!(find_successor(&situation).is_some(), stops);
            assert_eq!(find_other_clusters(&situation).len(), usize::from(kind.is_recovery()));
        }
    }
}

#[test]
fn force_at_another_url_may_be_a_copy() {
    for (name, sources) in [("a", 1), ("staging", 0)] {
        let start = EpochStart::forced(old(1, 7).epoch(), &urls(name));
        let forced = Data { epoch_start: Some(start), ..old(1, 9) }.epoch();

        assert_eq!(forced.recovered_sources().count(), sources);
    }
}

#[test]
fn damaged_members_lead_to_a_recovery() {
    let damaged = || Directory::Unusable;

    let text = assert_advice([has(old(1, 7)), damaged(), damaged()], Remedy::Recover, "a");
    assert!(text.contains("the damaged files of b and c"), "{text}");

    assert_advice([damaged(), damaged(), has(old(3, 7))], Remedy::Salvage, "c");
    assert_advice([empty(), damaged(), empty()], Remedy::Salvage, "b");
    assert_eq!(decide(&situation(Mode::Auto, [empty(), damaged(), empty()])), Verdict::Wait);
}

#[test]
fn wiped_member_stops_only_for_a_leader_that_knows_it() {
    let alone = || led(Data { cluster: NEW, members: vec![member("a", 9)], ..old(9, 5) });
    let stops = |has_bootstrapped_alone, peer: Directory| {
        let mut situation = situation(Mode::Auto, [alone(), peer, silent()]);
        situation.has_bootstrapped_alone = has_bootstrapped_alone;
        find_successor(&situation).is_some()
    };
    let mut added_by_mistake = old(2, 7);
    added_by_mistake.members[0].has_run = false;

    assert!(stops(true, led(old(2, 7))));
    assert!(!stops(false, led(old(2, 7))));
    assert!(!stops(true, has(old(2, 7))));
    assert!(!stops(true, led(added_by_mistake)));
    assert!(!stops(true, refused(true)));
}

/// The member of `from` after `--force-new-cluster`, in a later term.
fn forced(name: &str, from: &Data) -> Data {
    Data {
        cluster: from.cluster,
        member: from.member,
        leader: from.member,
        members: vec![member(name, from.member)],
        position: Some(Position::new(9, 99)),
        epoch_start: Some(EpochStart::forced(from.epoch(), &urls(name))),
        ..recovered(name, from, Activity::Running)
    }
}

#[test]
fn second_recovery_still_knows_the_first_cluster() {
    let once = recovered("a", &old(1, 7), Activity::Unchecked);
    let twice = recovered("a", &once, Activity::Unchecked);

    let waiting = situation(Mode::Join, [has(twice), has(old(2, 8)), silent()]);
    assert!(matches!(find_obstacle(&waiting), Some(Obstacle::NewerData(_))));

    let once = recovered("b", &old(2, 7), Activity::Running);
    let twice = recovered("b", &once, Activity::Running);
    let returned = situation(Mode::Join, [has(old(1, 7)), has(twice), silent()]);
    assert!(find_successor(&returned).is_some());
}

#[test]
fn history_is_bounded_and_keeps_its_newest_epochs() {
    let mut epoch = Epoch::default();
    for revision in 1..=100 {
        let start = EpochStart::forced(epoch, &[]);
        epoch = Epoch { revision, start: Some(Box::new(start)), ..Epoch::default() };
    }

    assert!(epoch.history().map(|epoch| epoch.revision).eq((69..=100).rev()));
}

#[test]
fn record_of_an_earlier_release_is_converted_and_keeps_its_fields() {
    let first = r#"{"cluster":null,"member":null,"members":[],"position":null,"revision":4,
        "first_revision":9,"epoch":9,"is_recovery":false,"is_earlier_on_purpose":true,
        "is_superseded":false,"initial_state":null}"#;
    let json = format!(
        r#"{{"cluster":18446744073709551615,"member":2,"members":[],"revision":12,
        "position":{{"term":2,"index":7}},"first_revision":50,"epoch":51,"is_recovery":true,
        "is_earlier_on_purpose":false,"is_superseded":true,"initial_state":3,"earlier":{first}}}"#
    );

    let read = |json| serde_json::from_value::<EpochRecord>(json).unwrap().read(Some(NEW));
    let original: serde_json::Value = serde_json::from_str(&json).unwrap();

    let start = read(original.clone());
    assert_eq!((start.kind, start.time, start.takes_over), (EpochKind::Recovery, Some(51), true));
    assert_eq!(
        start.id,
        EpochStart::restored(start.kind, start.source.clone(), 50, Duration::ZERO, 0).id
    );
    assert_eq!(start.source.history().map(|epoch| epoch.revision).collect::<Vec<_>>(), [12, 4]);

    let written = serde_json::to_value(EpochRecord::from(&start)).unwrap();
    for (field, value) in
        original.as_object().unwrap().iter().filter(|(field, _)| *field != "earlier")
    {
        assert_eq!(&written[field], value, "{field}");
    }
    assert_eq!(read(written), start);
}

#[test]
fn no_flipped_bit_changes_what_a_lineage_says() {
    let successor = Successor { cluster: NEW, peer_urls: urls("b"), revision: 7 };
    let lineage = Lineage { successor: Some(successor), ..Lineage::new(OLD) };
    let json = lineage.to_json();
    assert_eq!(Lineage::from_json(&json).unwrap(), lineage);

    for bit in 0..8 * json.len() {
        let mut damaged = json.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);

        assert!(Lineage::from_json(&damaged).ok().is_none_or(|read| read == lineage), "bit {bit}");
    }
}

#[test]
fn equal_cluster_id_is_no_evidence_of_a_newer_copy() {
    let once = forced("b", &old(2, 7));
    let twice = forced("b", &once);

    for other in [once, twice] {
        for (index, remedy) in [(7, Remedy::Replace), (8, Remedy::ChooseCluster)] {
            let removed = doing(Activity::Removed, old(1, index));
            let needless = has(recovered("a", &old(1, index), Activity::Expired));

            assert_advice([removed, has(other.clone()), silent()], remedy, "a");
            assert_advice([needless, has(other.clone()), silent()], remedy, "a");
        }
    }
}

#[test]
fn damaged_member_is_salvaged_before_it_joins_a_recovery() {
    let recovery = has(recovered("b", &old(2, 7), Activity::Running));

    assert_advice([Directory::Unusable, recovery, silent()], Remedy::Salvage, "a");
    assert_advice([Directory::Unusable, led(old(2, 7)), silent()], Remedy::Replace, "a");
}

#[test]
fn clusters_with_one_id_differ_by_their_leaders_and_members() {
    let a = forced("a", &old(1, 7));
    let b = forced("b", &old(2, 7));
    assert!(a.is_foreign(&b));

    let during_an_election = |id| Data { leader: id, ..old(id, 7) };
    assert!(!during_an_election(1).is_foreign(&during_an_election(2)));

    let joiner = Data { leader: 1, members: Vec::new(), ..old(4, 0) };
    assert!(!a.is_foreign(&joiner));
}

#[test]
fn recovery_that_has_given_up_is_repeated_only_if_nothing_newer_is_left() {
    let expired = || has(recovered("b", &old(2, 3), Activity::Expired));

    assert_advice([has(old(1, 7)), expired(), empty()], Remedy::Recover, "a");
    assert_advice([empty(), expired(), empty()], Remedy::Recover, "b");
}

#[test]
fn return_to_an_earlier_time_is_repeated_instead_of_undone() {
    let mut expired = recovered("a", &old(1, 3), Activity::Expired);
    expired.epoch_start.as_mut().unwrap().kind = EpochKind::Rewind;

    for running in [has(old(2, 7)), led(old(2, 7))] {
        let text = assert_advice([has(expired.clone()), running, silent()], Remedy::Recover, "a");
        assert!(text.contains("stop all members, repeat"), "{text}");
    }
}

#[test]
fn clusters_that_reject_each_others_certificates_get_a_step() {
    let mut situation = situation(Mode::Join, [led(old(1, 7)), has(old(2, 7)), silent()]);
    situation.peers[1].failure = QueryFailure::Tls;

    assert!(advise(&situation).instruction.contains("nornutl recover"));
}

#[test]
fn member_that_a_rolled_back_majority_never_had_names_the_rollback() {
    let mut own = old(4, 9);
    own.members[0].id = 4;
    let etcd = |id| led(Data { position: None, ..old(id, 0) });

    let text = assert_advice([has(own), etcd(2), etcd(3)], Remedy::ChooseCluster, "a");
    assert!(text.contains("rolled back"), "{text}");
}

#[test]
fn wiped_members_under_their_old_ids_are_no_quorum() {
    let wiped =
        |id| has(Data { is_used: false, position: Some(Position::new(1, 3)), ..old(id, 1) });

    assert_advice([Directory::Unusable, wiped(2), has(old(3, 9))], Remedy::Salvage, "c");
    assert_advice([has(old(1, 9)), wiped(2), wiped(3)], Remedy::Recover, "a");
}

#[test]
fn peer_with_a_tls_error_is_not_taken_for_stopped() {
    for (own, verdict) in [
        (old(1, 7), Verdict::Serve),
        (recovered("a", &old(1, 7), Activity::Unchecked), Verdict::Wait),
    ] {
        let mut situation = situation(Mode::Join, [has(own), silent(), silent()]);
        situation.peers[0].failure = QueryFailure::Tls;

        let advice = advise(&situation);
        assert_eq!((decide(&situation), advice.remedy), (verdict, Remedy::CorrectFlags));
        assert!(advice.instruction.contains("clock") && !advice.instruction.contains("recover"));
    }
}

#[test]
fn members_at_new_urls_are_recovered_there() {
    let mut situation = situation(Mode::Join, [has(old(1, 7)), has(old(2, 9)), has(old(3, 7))]);
    for server in situation.peers.iter_mut().chain([&mut situation.own]) {
        server.peer_urls = urls(&format!("new-{}", server.name));
    }

    let advice = advise(&situation);
    assert_eq!((advice.remedy, advice.member.as_str()), (Remedy::Recover, "b"));
    assert!(advice.instruction.contains("-peer-urls http://new-b:2380`"), "{advice}");
}

#[test]
fn empty_member_is_not_restored_beside_an_unlisted_cluster() {
    let standby = has(recovered("c", &old(3, 7), Activity::Running));
    let mut situation = situation(Mode::Join, [empty(), empty(), standby]);
    situation.peers[1].is_listed = false;

    let advice = advise(&situation);
    assert!(advice.instruction.starts_with("To join it, add c=http://c:2380 "), "{advice}");
}

#[test]
fn other_history_under_the_same_ids_needs_a_choice() {
    let stopped = |id| doing(Activity::Superseded, old(id, 7));
    assert_advice([has(old(1, 9)), stopped(2), stopped(3)], Remedy::ChooseCluster, "a");

    let bootstrapped = |id| led(Data { leader: 2, ..old(id, 4) });
    let mut situation = situation(Mode::Manual, [has(old(1, 9)), bootstrapped(2), bootstrapped(3)]);
    situation.has_met_other_log = true;
    assert_eq!(advise(&situation).remedy, Remedy::ChooseCluster);
}

/// `b` has restarted without a leader, so it cannot apply the end of its log.
#[test]
fn snapshot_does_not_serve_beside_unapplied_writes_that_it_lacks() {
    let mut own = recovered("a", &old(1, 7), Activity::Unchecked);
    let source = &mut own.epoch_start.as_mut().unwrap().source;
    (source.member, source.position) = (None, None);

    for (unapplied_writes, verdict) in [(2, Verdict::Serve), (3, Verdict::GiveUp)] {
        let survivor = Data { unapplied_writes, ..old(2, 5) };
        let situation = situation(Mode::Join, [has(own.clone()), has(survivor), empty()]);

        assert_eq!(decide(&situation), verdict);
    }
}

/// `a` was recovered. `b` and `c` were wiped, and have bootstrapped again under their old IDs.
#[test]
fn empty_cluster_with_the_ids_of_the_source_does_not_have_its_data() {
    let mut own = recovered("a", &old(1, 7), Activity::Running);
    own.members.extend([member("b", 12), member("c", 13)]);
    own.has_leader = false;
    own.position = Some(Position::new(1, 1));

    for (revision, has_a_run, remedy) in [
        (9, true, Remedy::Replace),
        (4, true, Remedy::ChooseCluster),
        (9, false, Remedy::ChooseCluster),
    ] {
        let peer = |id| {
            let mut data = Data { leader: 2, ..old(id, revision) };
            data.members[0].has_run = has_a_run;
            led(data)
        };

        let situation = situation(Mode::Manual, [has(own.clone()), peer(2), peer(3)]);
        assert_eq!(advise(&situation).remedy, remedy, "{revision} {has_a_run}");
    }
}

/// `a` was rolled back or wiped, and has accepted other writes at the same positions. Its report
/// is that of a member that merely lags behind.
#[test]
fn no_advice_promises_that_a_cluster_has_the_writes_of_a_member() {
    let successor = || has(recovered("b", &old(2, 9), Activity::Running));
    let superseded = doing(Activity::Superseded, old(1, 7));
    let given_up = has(recovered("a", &old(1, 7), Activity::Expired));
    let removed = doing(Activity::Removed, old(1, 7));

    for pair in [(superseded, successor()), (given_up, led(old(2, 9))), (removed, led(old(2, 9)))] {
        let text = assert_advice([pair.0, pair.1, silent()], Remedy::Replace, "a");

        assert!(text.contains("give up any write that only this member has"), "{text}");
        assert!(text.contains("a snapshot of that cluster to nornutl recover"), "{text}");
    }
}

#[test]
fn member_that_a_rolled_back_majority_has_removed_is_not_replaced() {
    let removed = doing(Activity::Removed, old(1, 9));

    assert_advice([removed, led(old(2, 7)), silent()], Remedy::ChooseCluster, "a");
}

#[test]
fn side_with_higher_revisions_is_given_up_only_by_a_recovery() {
    let needless = recovered("a", &old(1, 7), Activity::Running);
    let stopped = doing(Activity::Superseded, Data { has_leader: false, ..needless });

    let text = assert_advice([stopped, led(old(2, 9)), silent()], Remedy::ChooseCluster, "a");
    assert!(!text.contains("mv -T"), "{text}");
}

/// The other members were initialized again on empty volumes, and have written more since.
#[test]
fn side_whose_revisions_a_stranger_has_repeated_is_given_up_only_by_a_recovery() {
    let stranger = || led(Data { cluster: NEW, members: vec![member("b", 9)], ..old(9, 99) });
    let advice = |own| assert_advice([has(own), stranger(), silent()], Remedy::ChooseCluster, "a");

    assert!(!advice(old(1, 7)).contains("mv -T"));
    assert!(advice(old(1, 1)).contains("mv -T"), "no client has seen a write of this side");
}

#[test]
fn standby_of_a_replaced_cluster_stays_a_standby() {
    let mut standby = old(1, 7);
    standby.members[0].role = Role::Standby;
    let superseded = doing(Activity::Superseded, standby);
    let successor = has(recovered("b", &old(2, 9), Activity::Running));

    let text = assert_advice([superseded, successor, silent()], Remedy::Replace, "a");
    assert!(text.contains("`nornctl member add a --learner"), "{text}");
}

#[test]
fn one_member_with_a_record_outranks_one_without() {
    let forced = forced("b", &old(2, 7));
    let added_by_hand = Data { member: 5, epoch_start: None, ..forced.clone() };
    let returned = doing(Activity::Removed, old(1, 8));

    assert_advice([returned, has(forced), has(added_by_hand)], Remedy::ChooseCluster, "a");
}

#[test]
fn force_drops_a_member_that_its_log_never_knew() {
    let successor =
        Data { members: vec![member("a", 4), member("b", 2), member("c", 3)], ..old(4, 9) };
    let forced = has(forced("b", &old(2, 7)));

    let needless = has(recovered("a", &successor, Activity::Expired));
    assert_advice([needless, forced.clone(), silent()], Remedy::ChooseCluster, "a");

    let alone = Data { members: vec![member("a", 4), member("c", 3)], ..successor };
    assert_advice([has(alone), forced, silent()], Remedy::ChooseCluster, "a");
}

#[test]
fn forced_member_that_has_served_holds_more_than_its_source() {
    let served = recovered("a", &old(1, 7), Activity::Running);
    let forced = doing(Activity::Expired, Data { has_leader: false, ..served });

    assert_advice([forced, led(old(2, 7)), silent()], Remedy::ChooseCluster, "a");
}

#[test]
fn cluster_that_was_restored_under_its_old_id_is_not_superseded() {
    let restored = Data { initial_state: Some(5), ..old(1, 3) };
    let recovery = has(recovered("b", &old(2, 7), Activity::Running));
    let situation = situation(Mode::Manual, [has(restored), recovery, silent()]);

    assert_eq!(find_successor(&situation), None);
    assert_eq!(advise(&situation).remedy, Remedy::ChooseCluster);
}

#[test]
fn unlisted_peer_is_an_obstacle_only_if_it_is_related() {
    let own = || has(recovered("a", &old(1, 7), Activity::Unchecked));
    let stranger = Data { cluster: 0x999, members: vec![member("b", 77)], ..old(77, 9) };

    for (peer, is_obstacle) in [(led(stranger), false), (led(old(2, 7)), true)] {
        let mut situation = situation(Mode::Join, [own(), peer, silent()]);
        situation.peers[0].is_listed = false;

        assert_eq!(find_obstacle(&situation).is_some(), is_obstacle);
    }
}

#[test]
fn sole_member_was_rolled_back_if_its_own_epoch_has_removed_it() {
    let mut own = recovered("a", &old(1, 7), Activity::Running);
    own.epoch_start.as_mut().unwrap().kind = EpochKind::Recovery;

    let is_stopped_by = |peer: &Data| {
        let situation = situation(Mode::Join, [has(own.clone()), has(peer.clone()), silent()]);
        find_peer_with_later_members(&situation).is_some()
    };

    let later = Data { member: 20, has_removed_asker: true, ..own.clone() };
    assert!(is_stopped_by(&later));

    assert!(!is_stopped_by(&Data { has_removed_asker: false, ..later.clone() }));
    assert!(!is_stopped_by(&Data { has_leader: false, ..later.clone() }));
    assert!(!is_stopped_by(&Data { epoch_start: None, ..later }));
}
