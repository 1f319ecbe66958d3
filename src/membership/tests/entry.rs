//! The entry of a member, as tables. The list is `a`, `b` and `c`, with the IDs 1, 2 and 3.

use proptest::prelude::*;

use super::urls;
use crate::*;

const NAMES: [&str; 3] = ["a", "b", "c"];

fn member(name: &str, id: u64) -> Member {
    Member { id, name: name.to_owned(), peer_urls: urls(name), ..Member::default() }
}

fn members(ids: [u64; 3]) -> Vec<Member> {
    NAMES.into_iter().zip(ids).map(|(name, id)| member(name, id)).collect()
}

fn list() -> MemberList {
    NAMES.into_iter().map(|name| (name.to_owned(), urls(name))).collect()
}

/// A peer, which gets its name from its place in the list.
fn peer(directory: Directory) -> Server {
    Server::new("", &[], directory)
}

fn silent() -> Server {
    peer(Directory::Unknown { cause: "refused".to_owned() })
}

fn offering(id: u64, offer: Offer) -> Server {
    Server { offer: Some(offer), ..peer(Directory::Empty { member: id }) }
}

fn empty(id: u64) -> Server {
    offering(id, Offer::new(list(), true))
}

/// A cluster that still has its initial members.
fn cluster(ids: [u64; 3], leader: u64) -> Data {
    Data {
        cluster: ids.iter().fold(0, |digits, id| digits * 10 + id),
        members: members(ids),
        has_initial_members: true,
        has_leader: leader != 0,
        leader,
        term: 2,
        is_used: leader != 0,
        ..Data::default()
    }
}

fn initialized(id: u64, cluster: Data) -> Server {
    peer(Directory::Data(Data { member: id, ..cluster }))
}

fn situation(own: &str, directory: Directory, peers: [Server; 2]) -> Situation {
    let others = NAMES.into_iter().filter(|name| *name != own);
    let named = |(name, peer): (&str, Server)| Server {
        name: name.to_owned(),
        peer_urls: urls(name),
        ..peer
    };

    let peers = others.zip(peers).map(named).collect();
    let own = Server::new(own, &urls(own), directory);

    Situation { list: list(), ..Situation::new(Mode::Auto, own, peers) }
}

fn step(situation: &Situation) -> Option<Step> {
    match decide(situation) {
        Verdict::Enter(step) => Some(step),
        Verdict::Wait => None,
        other => panic!("an empty member has the verdict {other:?}"),
    }
}

fn step_of(name: &str, peers: [Server; 2], confirmed: Option<[u64; 3]>) -> Option<Step> {
    let id = members([1, 2, 3]).iter().find(|member| member.name == name).unwrap().id;
    let mut situation = situation(name, Directory::Empty { member: id }, peers);
    situation.confirmed = confirmed.map(members);

    step(&situation)
}

#[test]
fn bootstrap_needs_two_equal_rounds_of_all_members() {
    let all = Some([1, 2, 3]);
    let confirm = |ids| Some(Step::Confirm(members(ids)));
    let other = |list, may_bootstrap| offering(3, Offer::new(list, may_bootstrap));
    let other_flags = Some(Step::Postpone(Hindrance::OtherFlags("c".into())));
    let bootstrapper = Some(Step::Postpone(Hindrance::Bootstrapper("a".into())));

    for (name, peers, confirmed, expected) in [
        ("a", [empty(2), empty(3)], None, confirm([1, 2, 3])),
        ("a", [empty(2), empty(3)], all, Some(Step::Bootstrap(members([1, 2, 3])))),
        ("a", [empty(2), empty(9)], all, confirm([1, 2, 9])),
        ("a", [empty(2), empty(3)], Some([9, 2, 3]), confirm([1, 2, 3])),
        ("a", [empty(2), silent()], all, None),
        ("a", [empty(2), other(list(), false)], all, other_flags.clone()),
        ("a", [empty(2), other([].into(), true)], all, other_flags),
        ("b", [empty(1), empty(3)], all, bootstrapper),
    ] {
        assert_eq!(step_of(name, peers.clone(), confirmed), expected, "{peers:?}");
    }
}

#[test]
fn join_mode_bootstraps_only_on_request_and_only_if_all_are_empty() {
    let waiting = |id, is_init_requested| {
        offering(id, Offer { is_init_requested, ..Offer::new(list(), false) })
    };
    let bootstrap = Some(Step::Bootstrap(members([1, 2, 3])));

    for (is_init_requested, third, expected) in [
        (false, waiting(3, false), None),
        (true, waiting(3, false), bootstrap.clone()),
        (false, waiting(3, true), bootstrap),
        (true, silent(), None),
        (true, initialized(6, cluster([4, 5, 6], 0)), None),
    ] {
        let situation = Situation {
            mode: Mode::Join,
            is_init_requested,
            confirmed: Some(members([1, 2, 3])),
            ..situation("a", Directory::Empty { member: 1 }, [waiting(2, false), third])
        };
        assert_eq!(step(&situation), expected);
    }
}

#[test]
fn empty_member_starts_only_under_its_own_id() {
    let ask = |name| Step::Ask(urls(name));
    let changed =
        |ids, cluster| Data { members: members(ids), has_initial_members: false, ..cluster };

    let ours = cluster([1, 2, 3], 0);
    let theirs = cluster([1, 2, 9], 2);
    let mut published = cluster([1, 2, 3], 1);
    published.members[0].has_run = true;
    let replaced = changed([1, 8, 3], cluster([1, 2, 3], 1));
    let mut learner = changed([1, 2, 3], theirs.clone());
    learner.members[2].role = Role::Joiner;
    let removed = Data { has_removed_asker: true, ..theirs.clone() };
    let newer = Data { leader: 1, term: 3, ..theirs.clone() };

    for (of_a, of_b, expected) in [
        (&ours, None, Step::Bootstrap(members([1, 2, 3]))),
        (&published, None, Step::Bootstrap(members([1, 2, 3]))),
        (&replaced, None, Step::GenerateId),
        (&replaced, Some(&ours), Step::Bootstrap(members([1, 2, 3]))),
        (&theirs, Some(&learner), Step::Join("b".into())),
        (&learner, Some(&removed), Step::GenerateId),
        (&theirs, None, ask("b")),
        (&newer, Some(&theirs), ask("a")),
        // The survivor of an earlier cluster does not keep a member from a restored one.
        (&cluster([7, 8, 9], 0), Some(&theirs), ask("b")),
    ] {
        let from_a = initialized(1, of_a.clone());
        let from_b = of_b.map_or_else(silent, |cluster| initialized(2, cluster.clone()));
        assert_eq!(step_of("c", [from_a, from_b], None), Some(expected), "{of_a:?}");
    }
}

#[test]
fn empty_member_waits_beside_two_clusters() {
    let two = [initialized(2, cluster([7, 2, 9], 2)), initialized(3, cluster([7, 8, 3], 3))];

    assert_eq!(step_of("a", two, None), None);
}

#[test]
fn leader_that_was_restored_with_another_url_is_not_asked() {
    let leader = member("localhost", 2);
    let restored = Data { members: vec![leader.clone()], ..cluster([7, 2, 9], 2) };

    let step = step_of("a", [initialized(2, restored), empty(3)], None);
    assert_eq!(step, Some(Step::Postpone(Hindrance::Unregistered(leader, urls("b")))));
}

#[test]
fn member_with_the_same_name_and_another_url_is_neither_replaced_nor_joined() {
    let mut cluster = cluster([7, 2, 9], 2);
    cluster.members[0].peer_urls = urls("10.0.0.1");
    let namesake = cluster.members[0].clone();

    let step = step_of("a", [initialized(2, cluster), silent()], None);
    assert_eq!(step, Some(Step::Postpone(Hindrance::NameInUse(namesake))));
}

#[test]
fn only_an_unused_member_without_a_possible_quorum_starts_over() {
    use Verdict::{Leave, StartOver, Wait};

    let unused = cluster([1, 2, 3], 0);
    let used = cluster([1, 2, 3], 1);
    let other = cluster([7, 8, 9], 8);
    let learner = Data { members: Vec::new(), ..unused.clone() };
    let alone = Data { members: vec![member("a", 1)], ..used.clone() };
    let removing = Data { has_removed_asker: true, ..used.clone() };

    for (own, peers, expected) in [
        (&unused, [empty(8), empty(9)], StartOver),
        (&unused, [initialized(8, other.clone()), initialized(9, other)], StartOver),
        (&unused, [empty(8), silent()], Wait),
        (&unused, [empty(8), empty(3)], Wait),
        (&unused, [empty(8), initialized(3, unused.clone())], Wait),
        (&unused, [initialized(8, used.clone()), initialized(9, used.clone())], Wait),
        (&used, [empty(8), empty(9)], Wait),
        (&learner, [empty(8), empty(9)], StartOver),
        (&learner, [empty(8), initialized(3, used.clone())], Wait),
        (&learner, [silent(), initialized(3, removing.clone())], Leave),
        (&alone, [silent(), initialized(3, removing)], Wait),
    ] {
        let mut situation =
            situation("a", Directory::Data(Data { member: 1, ..own.clone() }), peers);
        situation.awaits_first_leader = true;

        assert_eq!(decide(&situation), expected, "{situation:?}");
    }
}

#[test]
fn member_that_an_operator_has_added_is_adopted_only_if_it_has_never_started() {
    // `a` was added with the ID 7, beside these voters.
    let added = |role, voters: &[(&str, u64)], leader| {
        let own = Member { name: String::new(), role, ..member("a", 7) };
        let others = voters.iter().map(|(name, id)| member(name, *id));
        let members = others.chain([own]).collect();

        Data { members, awaited: vec![7], ..cluster([7, 2, 3], leader) }
    };
    let step = |of_b: &Data, of_c: Option<&Data>| {
        let from_c = of_c.map_or_else(silent, |cluster| initialized(3, cluster.clone()));
        step_of("a", [initialized(2, of_b.clone()), from_c], None)
    };
    let adoption = Some(Step::Adopt(7, "b".into()));

    let second_voter = added(Role::Voter, &[("b", 2)], 0);
    assert_eq!(step(&second_voter, None), adoption);

    let standby = added(Role::Standby, &[("b", 2), ("c", 3)], 2);
    assert_eq!(step(&standby, Some(&standby)), adoption);

    // The added member may have run with `c` as its quorum.
    let third_voter = added(Role::Voter, &[("b", 2), ("c", 3)], 0);
    assert_eq!(step(&third_voter, None), None);
    assert_eq!(step(&third_voter, Some(&cluster([7, 2, 3], 0))), None);

    let with_leader = added(Role::Voter, &[("b", 2), ("c", 3)], 2);
    assert_eq!(step(&with_leader, Some(&with_leader)), Some(Step::Ask(urls("b"))));
}

/// Any peer that does not know the ID 1.
fn any_peer() -> impl Strategy<Value = Server> {
    let empty = (2..4_u64, any::<bool>(), any::<bool>()).prop_map(|(id, is_auto, is_requested)| {
        offering(id, Offer { is_init_requested: is_requested, ..Offer::new(list(), is_auto) })
    });
    let with_data = (prop::array::uniform3(2..6_u64), 0..6_u64)
        .prop_map(|(ids, leader)| initialized(ids[1], cluster(ids, leader)));
    let refusing = peer(Directory::Refused { cause: String::new(), has_leader: false });

    prop_oneof![4 => empty, 2 => with_data, 1 => Just(silent()), 1 => Just(refusing)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn new_cluster_needs_empty_members_and_a_permission(
        peers in prop::array::uniform2(any_peer()),
        is_auto: bool,
        is_init_requested: bool,
    ) {
        let offers: Vec<Offer> = peers.iter().filter_map(|peer| peer.offer.clone()).collect();
        let is_requested = is_init_requested || offers.iter().any(|offer| offer.is_init_requested);
        let are_all_auto = is_auto && offers.iter().all(|offer| offer.may_bootstrap);
        let is_permitted = offers.len() == peers.len() && (is_requested || are_all_auto);

        let situation = Situation {
            mode: if is_auto { Mode::Auto } else { Mode::Join },
            is_init_requested,
            ..situation("a", Directory::Empty { member: 1 }, peers)
        };

        let step = step(&situation);
        prop_assert_eq!(matches!(step, Some(Step::Confirm(_))), is_permitted);
        prop_assert!(!matches!(step, Some(Step::Bootstrap(_))));
    }
}
