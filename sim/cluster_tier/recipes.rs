//! Clients of the server's Lock and Election services. Each response is compared with the queue of
//! keys in the model.

use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_harness::rng::Rng;
use norn_node::Method;
use norn_proto::mvccpb::KeyValue;
use norn_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use norn_server::platform::runtime::time::timeout;
use prost::Message as _;

use super::channel::{CallError, Channel, Rpc, Style, decode};
use super::state::{State, state};
use crate::checkers::invariants::queues;
use crate::workload::lock::CLIENT_LOCK_PREFIX;

/// Enough clients for a queue. One seed in this many has them.
const CLIENTS: usize = 3;
const SEEDS_ONE_IN: u64 = 3;
const LEASE_TTL_S: i64 = 3;
/// Typical pause, and typical time after which a client gives up.
const PAUSE_US: u64 = 100_000;
const TIMEOUT_US: u64 = 1_500_000;
/// Time for one call of every method on a recovered cluster, which is also the TTL of its lease. It
/// is short enough that an abandoned lease expires before the end of the run.
const EVERY_METHOD_S: i64 = 15;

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
            0 | 1 => {
                let calls = async {
                    let lease = grant(&channel, LEASE_TTL_S).await?;
                    take_lock(&state, &channel, queue_name("lock"), lease, &mut rng).await
                };
                timeout(within, calls).await
            }
            2 | 3 => {
                let calls = async {
                    let lease = grant(&channel, LEASE_TTL_S).await?;
                    campaign(&state, &channel, queue_name("election"), lease, &mut rng).await
                };
                timeout(within, calls).await
            }
            _ => timeout(within, observe(&state, &channel, queue_name("election"), None)).await,
        };
    }
}

/// Calls every method of both services at a member, with queues that no other client uses.
pub(super) async fn call_every_method(member: usize) -> Result<(), CallError> {
    let state = state();
    let mut rng = state.options.rng_for("every lock method");
    let within = Duration::from_secs(EVERY_METHOD_S.unsigned_abs());

    let calls = async {
        let channel = Channel::open(member, within).await?;
        let lease = grant(&channel, EVERY_METHOD_S).await?;
        take_lock(&state, &channel, queue_name("own-lock"), lease, &mut rng).await?;

        // An observer gets no response until there is a leader.
        let name = queue_name("own-election");
        let request = election::CampaignRequest { name: name.clone(), lease, value: "new".into() };
        channel.request::<()>(Rpc::CAMPAIGN, &request).await?;
        if let Err(error) = observe(&state, &channel, name.clone(), Some(1)).await {
            // An expired token ends the stream, and the status does not give that reason.
            if !state.uses_tokens() {
                return Err(error);
            }

            channel.renew_token().await?;
            observe(&state, &channel, name.clone(), Some(1)).await?;
        }
        campaign(&state, &channel, name, lease, &mut rng).await?;

        channel.request(Rpc::of(Method::LeaseRevoke), &pb::LeaseRevokeRequest { id: lease }).await
    };
    timeout(within, calls).await.unwrap_or(Err(CallError::Silence))
}

fn queue_name(kind: &str) -> Bytes {
    format!("{CLIENT_LOCK_PREFIX}{kind}").into()
}

async fn grant(channel: &Channel, ttl: i64) -> Result<i64, CallError> {
    let request = pb::LeaseGrantRequest { id: 0, ttl };
    Ok(channel.request::<pb::LeaseGrantResponse>(Rpc::of(Method::LeaseGrant), &request).await?.id)
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

async fn take_lock(
    state: &State,
    channel: &Channel,
    name: Bytes,
    lease: i64,
    rng: &mut Rng,
) -> Result<(), CallError> {
    let request = lock::LockRequest { name, lease };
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

/// Wins an election, proclaims a value, reads the leader and resigns. It checks each response.
async fn campaign(
    state: &State,
    channel: &Channel,
    name: Bytes,
    lease: i64,
    rng: &mut Rng,
) -> Result<(), CallError> {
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
            queues::check_elected(model, &name, &leader.key, leader.rev, &request.value)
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

/// Receives `count` leaders of an election, or all until the stream ends.
async fn observe(
    state: &State,
    channel: &Channel,
    name: Bytes,
    count: Option<usize>,
) -> Result<(), CallError> {
    let request = election::LeaderRequest { name };
    let mut leaders = channel.stream(Rpc::OBSERVE, request.encode_to_vec().into(), None);

    let mut last = None;
    for _ in 0..count.unwrap_or(usize::MAX) {
        let response = leaders.recv().await?.ok_or(CallError::Silence)?;
        let kv = decode::<election::LeaderResponse>(response).kv.unwrap_or_default();
        state.check_with_model(|model| {
            queues::check_observed(model, &request.name, last.as_ref(), &kv)
        });
        last = Some(kv);
    }
    Ok(())
}
