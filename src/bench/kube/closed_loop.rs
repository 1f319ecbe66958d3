//! The workload of `nornbench kube`: each client renews a node's lease, changes a pod of
//! `--value-bytes`, reads or lists, as soon as its previous request has ended.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::response_op::Response;
use prost::Message as _;

use super::{LEASE_BYTES, LEASES, PODS, open_watch, prefix_range};
use crate::requests::{self, RANGE, TXN};
use crate::shared::RunState;
use crate::wire::{GrpcConnection, StreamEvent};

/// Number of objects per page of a list, as in kube-apiserver's caches.
const PAGE: i64 = 500;
pub(crate) const COMPACT_INTERVAL: Duration = Duration::from_secs(5);

/// The next request of a client. The numbers are percentages.
#[derive(Clone, Copy)]
enum RequestKind {
    /// 70: renews the lease of its node.
    Renew,
    /// 20: updates one of its pods.
    Update,
    /// 7: reads an object.
    Get,
    /// 3: lists objects.
    List,
}

/// One client of a connection. It has its own objects, so its updates never conflict with those of
/// other clients.
struct Client {
    name: String,
    /// A revision is 0 while its object does not exist.
    lease_revision: i64,
    pod_revision: i64,
    stream: u32,
    request: RequestKind,
    start: Instant,
}

/// Runs all clients of one connection, and a cache that watches their changes.
pub(crate) async fn run_connection(
    shared: Rc<RunState>,
    index: usize,
    client_count: usize,
) -> io::Result<()> {
    let mut wire = shared.connect(index).await?;
    wire.keeps_messages = true;
    let watches: Vec<u32> = [PODS, LEASES].map(|prefix| open_watch(&mut wire, prefix)).to_vec();

    let lease_value = shared.random_letters(LEASE_BYTES);
    let mut clients: Vec<Client> = Vec::new();
    for number in 0..client_count {
        let name = format!("node-{index}-{number}");
        let start = Instant::now();
        let mut client = Client {
            name,
            lease_revision: 0,
            pod_revision: 0,
            stream: 0,
            request: RequestKind::Renew,
            start,
        };
        client.send_next(&shared, &mut wire, &lease_value);
        clients.push(client);
    }

    let mut events = Vec::new();
    while !shared.stop.get() {
        wire.exchange(&mut events).await?;
        let now = Instant::now();
        for event in events.drain(..) {
            match event {
                StreamEvent::Messages { stream, count, .. } if watches.contains(&stream) => {
                    shared.record_events(u64::from(count));
                }
                StreamEvent::Messages { stream, count, last } if count > 0 => {
                    if let Some(client) = clients.iter_mut().find(|client| client.stream == stream)
                    {
                        client.record_revision(&last);
                    }
                }
                StreamEvent::Messages { .. } => {}
                StreamEvent::End { stream, outcome } => {
                    let Some(client) = clients.iter_mut().find(|client| client.stream == stream)
                    else {
                        continue;
                    };
                    match outcome {
                        Ok(()) => shared.record_success(now.duration_since(client.start)),
                        Err(failure) => shared.record_failure(failure),
                    }
                    client.send_next(&shared, &mut wire, &lease_value);
                }
            }
        }
    }
    Ok(())
}

impl Client {
    fn send_next(&mut self, shared: &RunState, wire: &mut GrpcConnection, lease_value: &[u8]) {
        self.request = match shared.random() % 100 {
            0..70 => RequestKind::Renew,
            70..90 => RequestKind::Update,
            90..97 => RequestKind::Get,
            _ => RequestKind::List,
        };

        let mut message = Vec::new();
        let path = match self.request {
            RequestKind::Renew => {
                let key = format!("{LEASES}{}", self.name);
                requests::encode(&mut message, &update_txn(&key, self.lease_revision, lease_value));
                TXN
            }
            RequestKind::Update => {
                let key = format!("{PODS}{}", self.name);
                requests::encode(&mut message, &update_txn(&key, self.pod_revision, &shared.value));
                TXN
            }
            RequestKind::Get => {
                let key = format!("{PODS}{}", self.name).into();
                requests::encode(&mut message, &pb::RangeRequest { key, ..Default::default() });
                RANGE
            }
            RequestKind::List => {
                let (key, range_end) = prefix_range(PODS);
                let list = pb::RangeRequest { key, range_end, limit: PAGE, ..Default::default() };
                requests::encode(&mut message, &list);
                RANGE
            }
        };

        self.start = Instant::now();
        self.stream = wire.open_stream(path, &message, true);
    }

    /// Records the object's revision from the response to an update.
    fn record_revision(&mut self, response: &[u8]) {
        let revision = match self.request {
            RequestKind::Renew => &mut self.lease_revision,
            RequestKind::Update => &mut self.pod_revision,
            RequestKind::Get | RequestKind::List => return,
        };

        let Ok(response) = pb::TxnResponse::decode(response) else { return };
        if response.succeeded {
            *revision = response.header.map_or(0, |header| header.revision);
        } else if let Some(Response::ResponseRange(found)) =
            response.responses.first().and_then(|op| op.response.as_ref())
        {
            *revision = found.kvs.first().map_or(0, |kv| kv.mod_revision);
        }
    }
}

fn update_txn(key: &str, revision: i64, value: &[u8]) -> pb::TxnRequest {
    requests::conditional_txn(key, revision, requests::op_put(key.as_bytes(), value))
}
