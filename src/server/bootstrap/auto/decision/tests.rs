//! A member's decisions, as tables. The list is `a`, `b` and `c`, with the IDs 1, 2 and 3.

use super::*;
use crate::bootstrap::protocol::{Details, PeerError};

fn member(name: &str, id: u64) -> Member {
    let peer_urls = vec![format!("http://{name}:2380")];
    Member { id, name: name.to_owned(), peer_urls, ..Member::default() }
}

fn members(ids: [u64; 3]) -> Vec<Member> {
    ["a", "b", "c"].into_iter().zip(ids).map(|(name, id)| member(name, id)).collect()
}

fn list() -> MemberList {
    members([0; 3]).into_iter().map(|member| (member.name, member.peer_urls)).collect()
}

type Response = Result<Report, PeerError>;

fn silent() -> Response {
    Err(PeerError::silent("url", "refused"))
}

fn empty(id: u64) -> Response {
    Ok(Report {
        id,
        directory: Directory::Empty { list: list(), may_bootstrap: true },
        details: None,
    })
}

/// A cluster that still has its initial members.
fn cluster(ids: [u64; 3], leader: u64) -> Cluster {
    let id = cluster_id(ids);
    let members = members(ids);
    let is_used = leader != 0;
    Cluster { id, members, leader, term: 2, is_used, has_removed_sender: false }
}

fn initialized(id: u64, cluster: Cluster) -> Response {
    Ok(Report { id, directory: Directory::Initialized(cluster), details: None })
}

fn round(own: &str, responses: [Response; 2]) -> Round {
    list().into_keys().filter(|name| name != own).zip(responses).collect()
}

fn decide_as(name: &str, responses: [Response; 2], confirming: Option<[u64; 3]>) -> Decision {
    let id = members([1, 2, 3]).iter().find(|member| member.name == name).unwrap().id;
    let own =
        EmptyMember { name, id, list: &list(), may_bootstrap: true, is_init_requested: false };
    decide(&own, &round(name, responses), confirming.map(members).as_deref())
}

#[test]
fn bootstrap_needs_two_equal_rounds_of_all_members() {
    use Decision::{Bootstrap, Confirm};
    let all = Some([1, 2, 3]);
    let other = |list, may_bootstrap| {
        Ok(Report { id: 3, directory: Directory::Empty { list, may_bootstrap }, details: None })
    };
    let wait = Decision::Wait;

    for (name, responses, confirming, expected) in [
        ("a", [empty(2), empty(3)], None, Confirm(members([1, 2, 3]))),
        ("a", [empty(2), empty(3)], all, Bootstrap(members([1, 2, 3]))),
        ("a", [empty(2), empty(9)], all, Confirm(members([1, 2, 9]))),
        ("a", [empty(2), empty(3)], Some([9, 2, 3]), Confirm(members([1, 2, 3]))),
        ("a", [empty(2), silent()], all, Decision::Blocked),
        ("a", [empty(2), other(list(), false)], all, wait(Wait::OtherFlags("c".into()))),
        ("a", [empty(2), other([].into(), true)], all, wait(Wait::OtherFlags("c".into()))),
        ("b", [empty(1), empty(3)], all, wait(Wait::Bootstrapper("a".into()))),
    ] {
        assert_eq!(decide_as(name, responses.clone(), confirming), expected, "{responses:?}");
    }
}

#[test]
fn join_mode_bootstraps_only_on_request_and_only_if_all_are_empty() {
    let waiting = |id, is_init_requested| {
        let directory = Directory::Empty { list: list(), may_bootstrap: false };
        Ok(Report {
            id,
            directory,
            details: Some(Details { is_init_requested, ..Details::default() }),
        })
    };
    let all = members([1, 2, 3]);

    for (is_init_requested, third, expected) in [
        (false, waiting(3, false), Decision::Blocked),
        (true, waiting(3, false), Decision::Bootstrap(all.clone())),
        (false, waiting(3, true), Decision::Bootstrap(all.clone())),
        (true, silent(), Decision::Blocked),
        (true, initialized(6, cluster([4, 5, 6], 0)), Decision::Blocked),
    ] {
        let own = EmptyMember {
            name: "a",
            id: 1,
            list: &list(),
            may_bootstrap: false,
            is_init_requested,
        };
        assert_eq!(decide(&own, &round("a", [waiting(2, false), third]), Some(&all)), expected);
    }
}

#[test]
fn empty_member_starts_only_under_its_own_id() {
    let ask = |name| Decision::Ask(member(name, 0).peer_urls);
    let ours = cluster([1, 2, 3], 0);
    let theirs = cluster([1, 2, 9], 2);
    let mut published = cluster([1, 2, 3], 1);
    published.members[0].client_urls.push("http://a:2379".into());
    let changed = Cluster { members: members([1, 8, 3]), ..cluster([1, 2, 3], 1) };
    let mut learner = Cluster { members: members([1, 2, 3]), ..theirs.clone() };
    learner.members[2].is_learner = true;
    let removed = Cluster { has_removed_sender: true, ..theirs.clone() };
    let newer = Cluster { leader: 1, term: 3, ..theirs.clone() };

    for (of_a, of_b, expected) in [
        (&ours, None, Decision::Bootstrap(members([1, 2, 3]))),
        (&published, None, Decision::Bootstrap(members([1, 2, 3]))),
        (&changed, None, Decision::GenerateId),
        (&changed, Some(&ours), Decision::Bootstrap(members([1, 2, 3]))),
        (&theirs, Some(&learner), Decision::Join(learner.clone())),
        (&learner, Some(&removed), Decision::GenerateId),
        (&theirs, None, ask("b")),
        (&newer, Some(&theirs), ask("a")),
        // The survivor of an earlier cluster does not keep a member from a restored one.
        (&cluster([7, 8, 9], 0), Some(&theirs), ask("b")),
    ] {
        let from_a = initialized(1, of_a.clone());
        let from_b = of_b.map_or_else(silent, |cluster| initialized(2, cluster.clone()));
        assert_eq!(decide_as("c", [from_a, from_b], None), expected, "{of_a:?}");
    }
}

#[test]
fn empty_member_waits_beside_any_data() {
    let lost = [initialized(2, cluster([7, 2, 9], 0)), empty(3)];
    let decision = decide_as("a", lost, Some([1, 2, 3]));
    assert_eq!(decision, Decision::Blocked);

    let two = [initialized(2, cluster([7, 2, 9], 2)), initialized(3, cluster([7, 8, 3], 3))];
    let decision = decide_as("a", two, None);
    assert_eq!(decision, Decision::Blocked);
}

#[test]
fn leader_that_was_restored_with_another_url_is_not_asked() {
    let restored = Cluster { members: vec![member("localhost", 2)], ..cluster([7, 2, 9], 2) };
    let decision = decide_as("a", [initialized(2, restored), empty(3)], None);
    let registered = "http://localhost:2380".into();
    let listed = "http://b:2380".into();
    assert_eq!(decision, Decision::Wait(Wait::Unregistered(2, registered, listed)));
}

#[test]
fn member_with_the_same_name_and_another_url_is_neither_replaced_nor_joined() {
    let mut cluster = cluster([7, 2, 9], 2);
    cluster.members[0].peer_urls = vec!["http://10.0.0.1:2380".into()];
    let decision = decide_as("a", [initialized(2, cluster), silent()], None);
    assert_eq!(decision, Decision::Wait(Wait::NameInUse(7, "http://10.0.0.1:2380".into())));
}

#[test]
fn only_an_unused_member_without_a_possible_quorum_starts_over() {
    let unused = cluster([1, 2, 3], 0);
    let used = cluster([1, 2, 3], 1);
    let other = cluster([7, 8, 9], 8);
    let learner = Cluster { members: Vec::new(), ..unused.clone() };

    for (own, responses, expected) in [
        (&unused, [empty(8), empty(9)], true),
        (&unused, [initialized(8, other.clone()), initialized(9, other)], true),
        (&unused, [empty(8), silent()], false),
        (&unused, [empty(8), empty(3)], false),
        (&unused, [empty(8), initialized(3, unused.clone())], false),
        (&unused, [initialized(8, used.clone()), initialized(9, used.clone())], false),
        (&used, [empty(8), empty(9)], false),
        (&learner, [empty(8), empty(9)], true),
        (&learner, [empty(8), initialized(3, used.clone())], false),
    ] {
        let round = round("a", responses);
        assert_eq!(must_start_over(own, &list(), &round), expected, "{own:?} {round:?}");
    }
}

#[test]
fn member_that_an_operator_has_added_is_adopted_only_if_it_has_never_started() {
    // `a` was added with the ID 7, beside these voters.
    let added = |is_learner, voters: &[(&str, u64)], leader| {
        let own = Member { name: String::new(), is_learner, ..member("a", 7) };
        let others = voters.iter().map(|(name, id)| member(name, *id));
        Cluster { members: others.chain([own]).collect(), ..cluster([7, 2, 3], leader) }
    };
    let decide = |of_b: &Cluster, of_c: Option<&Cluster>| {
        let from_c = of_c.map_or_else(silent, |cluster| initialized(3, cluster.clone()));
        decide_as("a", [initialized(2, of_b.clone()), from_c], None)
    };

    let second_voter = added(false, &[("b", 2)], 0);
    assert_eq!(decide(&second_voter, None), Decision::Adopt(7, second_voter.clone()));

    let standby = added(true, &[("b", 2), ("c", 3)], 2);
    assert_eq!(decide(&standby, Some(&standby)), Decision::Adopt(7, standby.clone()));

    // The added member may have run with `c` as its quorum.
    let third_voter = added(false, &[("b", 2), ("c", 3)], 0);
    assert_eq!(decide(&third_voter, None), Decision::Blocked);
    assert_eq!(decide(&third_voter, Some(&cluster([7, 2, 3], 0))), Decision::Blocked);

    let with_leader = added(false, &[("b", 2), ("c", 3)], 2);
    assert_eq!(decide(&with_leader, Some(&with_leader)), Decision::Ask(member("b", 2).peer_urls));
}
