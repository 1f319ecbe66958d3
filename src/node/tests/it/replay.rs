//! A replay of the WAL yields the same state, whatever the flags are by then.

use norn_node::{ChangeContext, Config, Error, Inspection, Member, Method, NodeInput, Start};
use norn_proto::etcdserverpb as pb;
use norn_raft::{
    ConfChange, ConfChangeKind, Entry, EntryKind, Message, MessageKind, NodeId, codec,
};

use crate::failover::cluster;
use crate::repair::damage_checkpoint;
use crate::world::TestCluster;

fn lenient(config: &mut Config) {
    config.strict_reconfig_check = false;
}

fn url(learner: u64) -> Vec<String> {
    vec![format!("http://learner-{learner}:2380")]
}

fn add_learner(world: &mut TestCluster, via: u64, learner: u64) -> Result<(), Error> {
    let request = pb::MemberAddRequest { peer_ur_ls: url(learner), is_learner: true };
    world.call::<pb::MemberAddResponse>(via, Method::MemberAdd, &request).map(drop)
}

/// Proposes a learner as etcd does: unchecked, and without a limit in the entry.
fn add_learner_as_etcd(world: &mut TestCluster, route: (u64, u64), id: u64, at: u64) {
    let member = Member { id, peer_urls: url(at), is_learner: true, ..Member::default() };
    add_as_etcd(world, route, member, ConfChangeKind::AddLearnerNode);
}

fn add_as_etcd(world: &mut TestCluster, route: (u64, u64), member: Member, kind: ConfChangeKind) {
    propose_as_etcd(world, route, ChangeContext { member, is_promote: false }, kind);
}

fn propose_as_etcd(
    world: &mut TestCluster,
    route: (u64, u64),
    change: ChangeContext,
    kind: ConfChangeKind,
) {
    let (leader, via) = route;
    let id = change.member.id;
    let context = change.to_json().into();
    let data = codec::encode_conf_change(&ConfChange { id, kind, node_id: NodeId(id), context });
    let entries = vec![Entry { kind: EntryKind::ConfChange, data, ..Entry::default() }];
    let proposal =
        Message { from: NodeId(via), entries, ..Message::new(MessageKind::Prop, NodeId(leader)) };
    world.input(leader, NodeInput::Message(proposal));
    world.run(500);
}

fn restart_all(world: &mut TestCluster, tune: impl Fn(&mut Config)) -> u64 {
    for id in world.nodes.keys().copied().collect::<Vec<_>>() {
        world.crash(id, 1);
        tune(world.configs.get_mut(&id).unwrap());
        world.start(id);
    }
    world.run_until_serving()
}

/// Rebuilds the store of `id` with other settings, and compares it with that of `peer`.
fn assert_rebuild_matches(world: &mut TestCluster, id: u64, peer: u64, tune: impl Fn(&mut Config)) {
    world.run(500);
    world.crash(id, 1);
    damage_checkpoint(world, id);
    tune(world.configs.get_mut(&id).unwrap());
    world.start(id);
    world.run(2_000);

    assert_eq!(world.node(id).members(), world.node(peer).members());
    assert_eq!(world.node(id).table_hashes(), world.node(peer).table_hashes());
    assert_eq!(world.hash(id), world.hash(peer));
}

#[test]
fn rebuild_with_other_settings_yields_the_same_state() {
    for learners_max in [0, 1, 9] {
        let (mut world, leader, followers) = cluster(3, |config| {
            lenient(config);
            config.learners_max = 2;
            config.lease_checkpoint = true;
        });

        let added = [1, 2, 3].map(|learner| add_learner(&mut world, followers[0], learner));
        assert_eq!(added, [Ok(()), Ok(()), Err(Error::TooManyLearners)]);

        let grant = pb::LeaseGrantRequest { id: 7, ttl: 5 };
        let _: pb::LeaseGrantResponse = world.call(leader, Method::LeaseGrant, &grant).unwrap();
        world.put(leader, "k", &"v".repeat(10_000));

        assert_rebuild_matches(&mut world, followers[1], leader, |config| {
            config.learners_max = learners_max;
            config.lease_checkpoint = false;
            config.quota_bytes = 1;
            config.request_bytes_max = 1;
            config.txn_ops_max = 0;
            config.election_ticks = 100;
            config.auth_token_ttl_ms = 0;
        });
        assert_eq!(world.node(leader).alarms().count(), 0);
    }
}

#[test]
fn members_with_different_limits_agree() {
    let (mut world, leader, followers) = cluster(3, |config| {
        lenient(config);
        config.learners_max = 1 + usize::from(config.name == "n1");
    });
    let lenient = *world.configs.iter().find(|(_, config)| config.name == "n1").unwrap().0;
    for learner in [1, 2] {
        add_learner(&mut world, lenient, learner).unwrap();
    }
    world.run(500);

    assert!([leader].iter().chain(&followers).all(|id| world.node(*id).members().len() == 5));
}

#[test]
fn rebuild_repeats_the_outcome_of_entries_without_a_limit() {
    for learners_max in [1, 9] {
        let (mut world, leader, followers) = cluster(3, lenient);

        add_learner_as_etcd(&mut world, (leader, followers[0]), 101, 1);
        add_learner_as_etcd(&mut world, (leader, followers[0]), 102, 2);

        let leader = restart_all(&mut world, |config| config.learners_max = 4);
        let other = *world.nodes.keys().find(|id| **id != leader).unwrap();
        add_learner_as_etcd(&mut world, (leader, other), 103, 2);

        let learners = world.node(leader).members().conf_state().learners;
        assert_eq!(learners, [101, 103].map(NodeId));
        assert_rebuild_matches(&mut world, other, leader, |config| {
            config.learners_max = learners_max;
        });
    }
}

#[test]
fn rejected_learner_stays_rejected_if_a_voter_gets_its_id() {
    let (mut world, leader, followers) = cluster(3, lenient);

    let route = (leader, followers[0]);
    add_learner_as_etcd(&mut world, route, 101, 1);
    add_learner_as_etcd(&mut world, route, 102, 2);
    let voter = Member { id: 102, peer_urls: url(2), ..Member::default() };
    add_as_etcd(&mut world, route, voter, ConfChangeKind::AddNode);

    let mut config = Config::new("joiner", &url(2)[0]);
    let members = world.node(leader).members().iter().cloned().collect();
    config.start =
        Start::Join { cluster_id: world.node(leader).cluster_id(), member_id: 102, members };
    world.add(102, config);
    world.run(2_000);

    assert!(!world.node(102).is_learner());
    assert_rebuild_matches(&mut world, followers[1], leader, |config| config.learners_max = 9);
}

#[test]
fn joiner_accepts_a_promoted_learner_above_its_own_limit() {
    let (mut world, leader, followers) = cluster(3, |config| config.learners_max = 2);
    let route = (leader, followers[0]);

    add_learner_as_etcd(&mut world, route, 101, 1);
    add_learner_as_etcd(&mut world, route, 102, 2);
    propose_as_etcd(
        &mut world,
        route,
        ChangeContext { member: Member { id: 102, ..Member::default() }, is_promote: true },
        ConfChangeKind::AddNode,
    );

    let voter = Member { id: 103, peer_urls: url(3), ..Member::default() };
    add_as_etcd(&mut world, route, voter, ConfChangeKind::AddNode);

    let mut config = Config::new("joiner", &url(3)[0]);
    let members = world.node(leader).members().iter().cloned().collect();
    config.start =
        Start::Join { cluster_id: world.node(leader).cluster_id(), member_id: 103, members };
    world.add(103, config);
    world.run(2_000);

    assert_eq!(world.node(leader).members().voters().count(), 5);
    assert_eq!(world.node(103).members().voters().count(), 5);
}

#[test]
fn rebuild_needs_a_peer_if_no_record_shows_an_outcome() {
    let (mut world, leader, followers) = cluster(3, lenient);
    let id = followers[1];

    // The member gets the entry into its WAL, but stops before it applies it.
    world.blocked_links.extend(followers.iter().map(|id| (*id, leader)));
    add_learner_as_etcd(&mut world, (leader, followers[0]), 101, 1);
    world.crash(id, 1);
    damage_checkpoint(&world, id);

    let inspection = Inspection::new(world.disks[&id].reader(), &world.configs[&id]).unwrap();
    let reason = inspection.missing_state().unwrap();
    assert!(reason.contains("no record shows whether the learner 65 was accepted"), "{reason}");
}
