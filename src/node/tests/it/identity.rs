//! A sole member that the leader of an earlier cluster with the same ID contacts.

use norn_node::{NodeEvent, NodeInput};
use norn_raft::{Message, MessageKind, NodeId, Term};

use crate::world::TestCluster;

#[test]
fn sole_member_stops_only_for_a_leader_and_only_if_it_knows_that_it_bootstrapped() {
    use MessageKind::{Heartbeat, PreVote, Vote};
    for (kind, has_restarted, stops) in [
        (Heartbeat, false, true),
        (Heartbeat, true, false),
        (PreVote, false, false),
        (Vote, false, false),
    ] {
        let mut world = TestCluster::new(1, |config| {
            config.snapshot_count = 2;
            config.checkpoint_interval_ms = 0;
            config.memory_entries = 1;
            config.catch_up_entries = 1;
        });
        let id = world.run_until_serving();

        for _ in 0..50 {
            world.put(id, "k", "v");
            world.run(100);
        }

        if has_restarted {
            world.crash(id, 1);
            world.start(id);
            world.run_until_serving();
        }

        let term = world.node(id).raft().term();
        world.nodes.get_mut(&id).unwrap().outputs.may_fail = true;
        let message = Message { from: NodeId(7), term: Term(9), ..Message::new(kind, NodeId(id)) };
        world.input(id, NodeInput::Message(message));

        assert_eq!((world.node(id).has_failed(), world.node(id).raft().term()), (stops, term));
        let is_drop = |event: &&NodeEvent| matches!(event, NodeEvent::Log { text, .. } if text.starts_with("dropped"));
        assert_eq!(world.nodes[&id].outputs.events.iter().filter(is_drop).count(), 1);
    }
}
