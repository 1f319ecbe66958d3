//! A client revokes a lease that is about to expire, and grants its ID again.

use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;

use crate::world::TestCluster;

const ID: i64 = 7;

/// Returns the cluster, its leader and a follower. The lease has a tenth of a second left.
fn cluster_with_expiring_lease() -> (TestCluster, u64, u64) {
    let mut world = TestCluster::new(3, |_| {});
    let leader = world.run_until_serving();
    let follower = *world.nodes.keys().find(|id| **id != leader).unwrap();

    let grant = pb::LeaseGrantRequest { id: ID, ttl: 2 };
    let _: pb::LeaseGrantResponse = world.call(leader, Method::LeaseGrant, &grant).unwrap();
    world.run(1_900);

    (world, leader, follower)
}

#[test]
fn expiry_of_the_old_lease_spares_the_new_one() {
    for is_forwarded in [false, true] {
        let (mut world, leader, follower) = cluster_with_expiring_lease();
        let member = if is_forwarded { follower } else { leader };

        // Nothing is committed until the leader has found the old lease expired.
        world.black_holes.insert(leader);
        world.start_call(member, Method::LeaseRevoke, &pb::LeaseRevokeRequest { id: ID });
        let grant = pb::LeaseGrantRequest { id: ID, ttl: 600 };
        let granting = world.start_call(member, Method::LeaseGrant, &grant);
        world.run(700);
        world.black_holes.clear();

        let granted: pb::LeaseGrantResponse = world.wait_for_response(member, granting).unwrap();
        world.run(10_000);

        assert_eq!(granted.ttl, 600);
        assert!(world.node(leader).lessor().contains(ID), "forwarded: {is_forwarded}");
    }
}

#[test]
fn failing_grant_does_not_delay_the_expiry() {
    let (mut world, leader, _) = cluster_with_expiring_lease();

    world.black_holes.insert(leader);
    let grant = pb::LeaseGrantRequest { id: ID, ttl: 600 };
    let granting = world.start_call(leader, Method::LeaseGrant, &grant);
    world.run(700);
    world.black_holes.clear();

    let refused = world.wait_for_response::<pb::LeaseGrantResponse>(leader, granting);
    world.run(200);

    assert_eq!(refused, Err(Error::LeaseExists));
    assert!(!world.node(leader).lessor().contains(ID));
}
