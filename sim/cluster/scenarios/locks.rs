//! Clients contend for locks through the server's Lock service.

use std::rc::Rc;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;

use norn_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use norn_server::platform::runtime::time::timeout;
use prost::Message;

use super::{REQUEST_TIMEOUT, fail_if_all_run, has_default_limits, run_client, running_voters};
use crate::cluster::channel::{CallError, Channel, Rpc};
use crate::cluster::state::State;
use crate::run_plan::focus::Focus;
use crate::workload::lock::CLIENT_LOCK_PREFIX;

/// The number of clients, the clients per lock, the acquisitions per client, and a lease TTL that
/// outlasts the scenario. With two clients per lock, one returns just as the other releases.
const LOCKERS: usize = 8;
const CLIENTS_PER_LOCK: usize = 2;
const ACQUISITIONS: usize = 8;
const LEASE_TTL_S: i64 = 15;
/// Microseconds that a turn of a member takes.
const TURN_US: u64 = 300;

/// Clients of all members contend for locks in pairs. Each must get its lock.
///
/// Turns are slowed down, so that much can happen between two steps that a member takes for one
/// client.
pub async fn contend_for_locks(state: &Rc<State>, client_host: usize) {
    if !state.options.has_part("locks", 4, &[Focus::Requests, Focus::Leases])
        || !has_default_limits(&state.options)
    {
        return;
    }
    let members = running_voters(state);
    slow_down(state, Some((TURN_US, u64::MAX)));
    run_client(client_host, move || async move {
        let clients = (0..LOCKERS).map(|number| {
            let member = members[number % members.len()];
            spawn_local(lock_repeatedly(member, number / CLIENTS_PER_LOCK))
        });
        for client in clients.collect::<Vec<_>>() {
            // Other errors are explicit, and the client could retry.
            if let Ok(Err(broken @ CallError::Silence)) = client.await {
                fail_if_all_run(
                    "Every waiter eventually acquires the lock.",
                    format!("{broken:?}"),
                );
            }
        }
    })
    .await;
    slow_down(state, None);
}

fn slow_down(state: &State, turns: Option<(u64, u64)>) {
    state.members.borrow_mut().iter_mut().for_each(|member| member.slow_turns = turns);
}

async fn lock_repeatedly(member: usize, lock: usize) -> Result<(), CallError> {
    let channel = Channel::open(member, REQUEST_TIMEOUT).await?;
    // Each acquisition has its own lease, and so its own key. A waiter that misses one key's
    // deletion is then not woken by the next one's.
    let mut leases = Vec::new();
    for _ in 0..ACQUISITIONS {
        let lease = pb::LeaseGrantRequest { id: 0, ttl: LEASE_TTL_S }.encode_to_vec().into();
        let lease = channel.call(Method::LeaseGrant, lease, REQUEST_TIMEOUT, false).await?;
        leases.push(pb::LeaseGrantResponse::decode(lease).expect("a lease").id);
    }

    for lease in &leases {
        let name = Bytes::from(format!("{CLIENT_LOCK_PREFIX}turns/{lock}"));
        let request = LockRequest { name, lease: *lease };
        let taken = channel.request::<LockResponse>(Rpc::LOCK, &request);
        let taken = timeout(REQUEST_TIMEOUT, taken).await.map_err(|_| CallError::Silence)??;
        channel.request::<UnlockResponse>(Rpc::UNLOCK, &UnlockRequest { key: taken.key }).await?;
    }
    for id in leases {
        let revoke = pb::LeaseRevokeRequest { id }.encode_to_vec().into();
        channel.call(Method::LeaseRevoke, revoke, REQUEST_TIMEOUT, false).await?;
    }
    Ok(())
}
