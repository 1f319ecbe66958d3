//! The machine of the operator's tools. It also probes whether all members have the same data.

use std::rc::Rc;
use std::time::Duration;

use madsim::task::spawn_local;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated as world;
use prost::Message;

use super::channel::{CallError, Channel};
use super::state::{State, state};
use super::{address_changes, backups, calls, cert_rotation, recipes, relay};
use crate::event_log::history::OpRequest;
use crate::workload;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between probes, normally and during a long idle period.
const PROBE_INTERVAL: Duration = Duration::from_millis(700);
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(30);

pub(super) fn start(host: usize) {
    world::start(host, "prober", || async {
        let state = state();
        let pool = Rc::default();
        spawn_local(calls::run(Rc::clone(&pool)));
        recipes::start(Rng::new(state.options.seed ^ 0x5265_6369_7065));
        spawn_local(backups::save(Rng::new(state.options.seed ^ 0x4261_636b_7570)));
        spawn_local(cert_rotation::run(Rng::new(state.options.seed ^ 0x0052_656e_6577)));
        spawn_local(address_changes::run(Rng::new(state.options.seed ^ 0x004d_6f76_6573)));
        spawn_local(relay::run(pool));

        for node in 0..state.options.machines() {
            spawn_local(probe_loop(node));
        }
        std::future::pending::<()>().await;
    });
}

async fn probe_loop(node: usize) {
    let state = state();
    while !state.has_failed() {
        madsim::time::sleep(PROBE_INTERVAL).await;
        let Ok(channel) = Channel::open(node, REQUEST_TIMEOUT).await else { continue };

        let mut checked = None;
        loop {
            // The data changes only with an entry. A member that starts gets a new connection.
            let applied = state.applied(node);
            let incarnation = state.members.borrow()[node].incarnation;
            let is_new = checked.replace((applied, incarnation)) != Some((applied, incarnation));
            if is_new && check_member_data(&state, &channel, node).await.is_err() {
                break;
            }
            if state.has_failed() {
                break;
            }

            let interval =
                if state.is_unhurried.get() { IDLE_PROBE_INTERVAL } else { PROBE_INTERVAL };
            madsim::time::sleep(interval).await;
        }
    }
}

/// Checks the hash and contents of the member's own state.
async fn check_member_data(state: &State, channel: &Channel, node: usize) -> Result<(), CallError> {
    let body = pb::HashKvRequest { revision: 0 }.encode_to_vec().into();
    let hashed = channel.call(Method::HashKv, body, REQUEST_TIMEOUT, false).await?;
    let response = pb::HashKvResponse::decode(hashed).expect("a hash");
    let pb::HashKvResponse { hash, hash_revision, compact_revision, .. } = response;
    state.record_with_detail(EventKind::Hash { node, hash }, || format!("{response:?}"));

    // At a compaction's revision, etcd's hash depends on whether that compaction cached one.
    if hash_revision > compact_revision {
        let point = (hash_revision, compact_revision, false);
        let verdict = state.hashes.borrow_mut().check_hash(node, point, hash);
        if let Err(failure) = verdict {
            state.fail(failure);
        }
    }

    let (method, body) = workload::encode(&OpRequest::Range { revision: 0, serializable: true });
    // The channel checks the response.
    channel.call(method, body, REQUEST_TIMEOUT, false).await.map(drop)
}
