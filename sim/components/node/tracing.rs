//! Passes the events of a test cluster to the trace of its small simulation.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use norn_harness::small_runs::Steps;
use norn_node::{Error, Method, NodeInput, Time};

use super::test_cluster::{Observed, TestCluster};
use crate::event_log::of_node::{describe_input, status_of};
use crate::workload::rpc::Request;

/// A longer response is cut off in a trace.
const CONTENT_CHARS_MAX: usize = 600;

/// The numbers of the members in the trace. The initial members come in the order of their IDs, and
/// added ones follow. A removal changes no number.
#[derive(Clone)]
pub(super) struct MemberNumbers(Rc<RefCell<Vec<u64>>>);

impl MemberNumbers {
    pub(super) fn of(&self, id: u64) -> usize {
        let mut ids = self.0.borrow_mut();

        ids.iter().position(|known| *known == id).unwrap_or_else(|| {
            ids.push(id);
            ids.len() - 1
        })
    }
}

/// Numbers the members. If the run is recorded, their events go to `steps` from now on.
pub(super) fn observe(cluster: &mut TestCluster, steps: &Steps) -> MemberNumbers {
    let ids = cluster.nodes.keys().copied().collect();
    let numbers = MemberNumbers(Rc::new(RefCell::new(ids)));

    if steps.is_recorded() {
        record_events(cluster, steps.clone(), numbers.clone());
    }
    numbers
}

fn record_events(cluster: &mut TestCluster, steps: Steps, numbers: MemberNumbers) {
    (0..cluster.nodes.len()).for_each(|node| steps.start(node));

    cluster.observer = Some(Rc::new(move |id, event| {
        let node = numbers.of(id);

        match event {
            Observed::Start => steps.start(node),
            Observed::Crash => steps.crash(node),
            Observed::Inputs(now, inputs) => {
                steps.set_time(now.since(Time::from_ms(0)) * 1_000);

                for input in inputs {
                    if let NodeInput::Message(message) = input {
                        steps.arrive(node, message);
                    }
                }
                steps.begin_turn(node, inputs.iter().map(describe_input));
            }
            Observed::Turn { after, sent } => {
                for message in sent {
                    steps.send(node, numbers.of(message.to.0), message);
                }
                steps.end_turn(node, || status_of(after));
            }
        }
    }));
}

/// The method and the content of a response, to follow the number of its call.
pub(super) fn describe_response(method: Method, response: &Result<Bytes, Error>) -> String {
    let decode =
        |body: &Bytes| Request::decode(method, &Bytes::new())?.decode_response(body.clone());

    let content = match response {
        Ok(body) => decode(body).map_or_else(|| format!("{body:?}"), |own| format!("{own:?}")),
        Err(error) => error.to_string(),
    };
    format!(" of {method:?}: {content:.CONTENT_CHARS_MAX$}")
}
