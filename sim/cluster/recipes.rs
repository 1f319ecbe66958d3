//! Clients of the server's Lock and Election services. Each response is compared with the queue of
//! keys in the model.

use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::Method;
use norn_proto::mvccpb::KeyValue;
use norn_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use norn_server::platform::runtime::time::timeout;
use prost::Message as _;

use super::channel::{CallError, Channel, Rpc, Style, decode};
use super::state::{State, state};
use crate::checkers::invariants::queues;
use crate::rng::Rng;
use crate::workload::lock::CLIENT_LOCK_PREFIX;

/// Enough clients for a queue. One seed in this many has them.
const CLIENTS: usize = 3;
const SEEDS_ONE_IN: u64 = 3;
const LEASE_TTL_S: i64 = 3;
/// Typical pause, and typical time after which a client gives up.
const PAUSE_US: u64 = 100_000;
const TIMEOUT_US: u64 = 1_500_000;

/// Starts the clients. Call it on a client's machine.
pub(super) fn start(mut rng: Rng) {
    if rng.below(SEEDS_ONE_IN) != 0 || !state().options.has_inspector {
        return;
    }
    for _ in 0..CLIENTS {
        spawn_local(run(rng.fork(1)));
    }
}

async fn run(mut rng: Rng) {
    let state = state();
    while !state.is_healed.get() && !state.is_over.get() && !state.has_failed() {
        madsim::time::sleep(Duration::from_micros(rng.heavy_tailed(PAUSE_US))).await;
        let member = state.pick_member(rng.next() as usize);
        let host = state.proxy.get().filter(|_| rng.chance_permille(300)).unwrap_or(member);
        let style = Style::draw(&state, host);
        let within = Duration::from_micros(rng.heavy_tailed(TIMEOUT_US));
        let Ok(channel) = Channel::open_in_style(host, within, style).await else { continue };
        // Any call may fail during the faults.
        let _ = match rng.below(5) {
            0 | 1 => timeout(within, take_lock(&state, &channel, &mut rng)).await,
            2 | 3 => timeout(within, campaign(&state, &channel, &mut rng)).await,
            _ => timeout(within, observe(&state, &channel)).await,
        };
    }
}

fn queue_name(kind: &str) -> Bytes {
    format!("{CLIENT_LOCK_PREFIX}{kind}").into()
}

async fn grant(channel: &Channel) -> Result<i64, CallError> {
    let request = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL_S };
    Ok(channel.request::<pb::LeaseGrantResponse>(Rpc::of(Method::LeaseGrant), &request).await?.id)
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

async fn take_lock(state: &State, channel: &Channel, rng: &mut Rng) -> Result<(), CallError> {
    let request = lock::LockRequest { name: queue_name("lock"), lease: grant(channel).await? };
    let mut key = Bytes::new();
    // The holder may lock again.
    for _ in 0..rng.between(1, 2) {
        let taken: lock::LockResponse = channel.request(Rpc::LOCK, &request).await?;
        state.check_with_model(|model| {
            queues::check_first(model, &request.name, revision(taken.header), &taken.key)
        });
        key = taken.key;
    }
    madsim::time::sleep(Duration::from_micros(rng.heavy_tailed(PAUSE_US))).await;
    let released: lock::UnlockResponse =
        channel.request(Rpc::UNLOCK, &lock::UnlockRequest { key: key.clone() }).await?;
    state.check_with_model(|model| queues::check_absent(model, revision(released.header), &key));
    Ok(())
}

async fn campaign(state: &State, channel: &Channel, rng: &mut Rng) -> Result<(), CallError> {
    let name = queue_name("election");
    let lease = grant(channel).await?;
    let mut won = election::CampaignResponse::default();
    // A second campaign only changes the value.
    for nth in 0..rng.between(1, 2) {
        let request = election::CampaignRequest {
            name: name.clone(),
            lease,
            value: format!("{lease}-{nth}").into(),
        };
        won = channel.request(Rpc::CAMPAIGN, &request).await?;
        let leader = won.leader.clone().unwrap_or_default();
        state.check_with_model(|model| {
            queues::check_elected(model, &name, (&leader.key, leader.rev), &request.value)
        });
    }
    let key = won.leader.clone().unwrap_or_default().key;
    let value = Bytes::from(format!("{lease}-proclaimed"));
    let request = election::ProclaimRequest { leader: won.leader.clone(), value };
    let proclaimed: election::ProclaimResponse = channel.request(Rpc::PROCLAIM, &request).await?;
    let kv = KeyValue {
        key: key.clone(),
        value: request.value.clone(),
        mod_revision: revision(proclaimed.header),
        ..Default::default()
    };
    state.check_with_model(|model| queues::check_leader(model, &name, kv.mod_revision, Some(&kv)));
    let found: election::LeaderResponse =
        channel.request(Rpc::LEADER, &election::LeaderRequest { name: name.clone() }).await?;
    state.check_with_model(|model| {
        queues::check_leader(model, &name, revision(found.header), found.kv.as_ref())
    });
    let resigned: election::ResignResponse =
        channel.request(Rpc::RESIGN, &election::ResignRequest { leader: won.leader }).await?;
    state.check_with_model(|model| queues::check_absent(model, revision(resigned.header), &key));
    if let Ok(late) = channel.request::<election::ProclaimResponse>(Rpc::PROCLAIM, &request).await {
        state.check_with_model(|_| {
            queues::violation(format!("a proclamation after the resignation: {late:?}"))
        });
    }
    Ok(())
}

async fn observe(state: &State, channel: &Channel) -> Result<(), CallError> {
    let request = election::LeaderRequest { name: queue_name("election") };
    let mut leaders = channel.stream(Rpc::OBSERVE, request.encode_to_vec().into(), None);
    let mut last = None;
    while let Some(response) = leaders.recv().await? {
        let kv = decode::<election::LeaderResponse>(response).kv.unwrap_or_default();
        state.check_with_model(|model| {
            queues::check_observed(model, &request.name, last.as_ref(), &kv)
        });
        last = Some(kv);
    }
    Ok(())
}
