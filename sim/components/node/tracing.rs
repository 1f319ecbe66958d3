//! Passes the events of a test cluster to the trace of its small simulation.

use std::rc::Rc;

use norn_harness::small_runs::Steps;
use norn_node::NodeInput;

use super::test_cluster::{Observed, TestCluster};
use crate::event_log::of_node::{describe_input, status_of};

/// Does nothing unless the run is recorded. Members are numbered in the order of their IDs.
pub(super) fn observe(cluster: &mut TestCluster, steps: &Steps) {
    if !steps.is_recorded() {
        return;
    }

    let members: Vec<u64> = cluster.nodes.keys().copied().collect();
    (0..members.len()).for_each(|node| steps.start(node));

    // A member that was added has no process, so all such members share a number.
    let number =
        move |id: u64| members.iter().position(|known| *known == id).unwrap_or(members.len());
    let steps = steps.clone();

    cluster.observer = Some(Rc::new(move |id, event| {
        let node = number(id);

        match event {
            Observed::Start => steps.start(node),
            Observed::Crash => steps.crash(node),
            Observed::Inputs(inputs) => {
                for input in inputs {
                    if let NodeInput::Message(message) = input {
                        steps.arrive(node, message);
                    }
                }
                steps.begin_turn(node, inputs.iter().map(describe_input));
            }
            Observed::Turn { after, sent } => {
                sent.iter().for_each(|message| steps.send(node, number(message.to.0), message));
                steps.end_turn(node, || status_of(after));
            }
        }
    }));
}
