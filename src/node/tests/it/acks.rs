//! A follower does not acknowledge a commit index.

use norn_node::Method;
use norn_raft::{Message, MessageKind};

use crate::failover::cluster;
use crate::world::{TestCluster, put_request};

/// Delivers all messages but the lost ones. Returns the kinds of all.
fn exchange(world: &mut TestCluster, is_lost: impl Fn(&Message) -> bool) -> Vec<MessageKind> {
    let mut kinds = Vec::new();
    while let Some(message) = world.network.front() {
        kinds.push(message.kind);
        if is_lost(message) {
            world.network.pop_front();
        } else {
            world.deliver();
        }
    }
    kinds
}

#[test]
fn put_takes_three_messages_per_follower() {
    use MessageKind::{App, AppResp};
    let (mut world, leader, followers) = cluster(3, |_| {});

    world.start_call(leader, Method::Put, &put_request("k", "v"));
    assert_eq!(exchange(&mut world, |_| false), [App, App, AppResp, AppResp, App, App]);
    for follower in followers {
        assert_eq!(world.node(follower).applied(), world.node(leader).applied());
    }
}

#[test]
fn lost_acknowledgement_is_repeated_for_a_probe() {
    for loses_commit in [false, true] {
        let (mut world, leader, followers) = cluster(3, |_| {});

        world.start_call(leader, Method::Put, &put_request("k", "v"));
        exchange(&mut world, |message| {
            let is_commit = message.to.0 == followers[0] && message.entries.is_empty();
            message.from.0 == followers[0] || (loses_commit && is_commit)
        });

        world.run(2 * world.configs[&leader].tick_ms);
        let raft = world.node(leader).raft();
        assert!(raft.progress().all(|(_, progress)| progress.matched == raft.last_index()));
    }
}
