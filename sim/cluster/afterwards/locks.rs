//! Clients contend for locks through the server's Lock service.

use std::rc::Rc;

use bytes::Bytes;
use madsim::task::spawn_local;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_proto::v3lockpb::lock_client::LockClient;
use norn_proto::v3lockpb::{LockRequest, UnlockRequest};
use norn_server::runtime::time::timeout;
use prost::Message;

use super::{PATIENCE, fail_if_all_run, is_due, is_patient, visit, voters};
use crate::cluster::grpc::{Broken, Channel, origin};
use crate::cluster::state::State;
use crate::workload::lock::HELD;

/// The number of clients, the clients per lock, the acquisitions per client, and a lease TTL that
/// outlasts the scenario. With two clients per lock, one returns just as the other releases.
const LOCKERS: usize = 8;
const OF_ONE_LOCK: usize = 2;
const TURNS: usize = 8;
const LOCKED_S: i64 = 15;
/// Microseconds that a turn of a member takes.
const TURN_US: u64 = 300;

/// Clients of all members contend for locks in pairs. Each must get its lock.
///
/// Turns are slowed down, so that much can happen between two steps that a member takes for one
/// client.
pub async fn lock_in_turn(state: &Rc<State>, visitor: usize) {
    if !is_due(&state.options, 4, 2) || !is_patient(&state.options) {
        return;
    }
    let members = voters(state);
    slow_down(state, Some((TURN_US, u64::MAX)));
    visit(visitor, move || async move {
        let clients = (0..LOCKERS).map(|number| {
            let member = members[number % members.len()];
            spawn_local(take_turns(member, number / OF_ONE_LOCK))
        });
        for client in clients.collect::<Vec<_>>() {
            // Other errors are explicit, and the client could retry.
            if let Ok(Err(broken @ Broken::Silence)) = client.await {
                fail_if_all_run("Whoever waits for a lock gets it.", format!("{broken:?}"));
            }
        }
    })
    .await;
    slow_down(state, None);
}

fn slow_down(state: &State, turns: Option<(u64, u64)>) {
    state.members.borrow_mut().iter_mut().for_each(|member| member.slow_turns = turns);
}

async fn take_turns(member: usize, lock: usize) -> Result<(), Broken> {
    let channel = Channel::open(member, PATIENCE).await?;
    // Each acquisition has its own lease, and so its own key. A waiter that misses one key's
    // deletion is then not woken by the next one's.
    let mut leases = Vec::new();
    for _ in 0..TURNS {
        let lease = pb::LeaseGrantRequest { id: 0, ttl: LOCKED_S }.encode_to_vec().into();
        let lease = channel.call(Method::LeaseGrant, lease, PATIENCE, false).await?;
        leases.push(pb::LeaseGrantResponse::decode(lease).expect("a lease").id);
    }
    let mut client = LockClient::with_origin(channel.clone(), origin());
    for lease in &leases {
        let name = Bytes::from(format!("{HELD}turns/{lock}"));
        let taken = client.lock(LockRequest { name, lease: *lease });
        let taken = timeout(PATIENCE, taken).await.map_err(|_| Broken::Silence)??;
        client.unlock(UnlockRequest { key: taken.into_inner().key }).await?;
    }
    for id in leases {
        let revoke = pb::LeaseRevokeRequest { id }.encode_to_vec().into();
        channel.call(Method::LeaseRevoke, revoke, PATIENCE, false).await?;
    }
    Ok(())
}
