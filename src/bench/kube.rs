//! The requests of kube-apiserver. [`closed_loop`] sends them as fast as a server responds, which
//! gives the cost of a request. [`nodes`] sends them at the rates of a real cluster, which gives
//! the latency at that size. Both have the same keys, watches and compactor.

pub(crate) mod closed_loop;
pub(crate) mod nodes;

use std::io;
use std::rc::Rc;
use std::time::Duration;

use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::requests::{self, COMPACT, RANGE, WATCH};
use crate::shared::RunState;
use crate::unary::call;
use crate::wire::GrpcConnection;

/// Bytes of a node's lease object.
const LEASE_BYTES: usize = 400;
const LEASES: &str = "/nornbench/leases/";
const PODS: &str = "/nornbench/pods/";

fn prefix_range(name: &str) -> (bytes::Bytes, bytes::Bytes) {
    // `0` is the character after `/`, so it ends the range.
    let end = format!("{}0", name.trim_end_matches('/'));
    (name.to_owned().into(), end.into())
}

fn open_watch(wire: &mut GrpcConnection, name: &str) -> u32 {
    let (key, range_end) = prefix_range(name);
    let message = requests::encode_watch_create(pb::WatchCreateRequest {
        key,
        range_end,
        prev_kv: true,
        progress_notify: true,
        ..Default::default()
    });
    wire.open_stream(WATCH, &message, false)
}

/// Compacts periodically, each time at the revision of one interval ago.
pub(crate) async fn compact_periodically(shared: Rc<RunState>, every: Duration) -> io::Result<()> {
    let mut before = 0;
    let mut message = Vec::new();
    while !shared.stop.get() {
        tokio::time::sleep(every).await;
        // A server closes a connection that sends nothing in its first five minutes.
        let mut wire = shared.connect(0).await?;
        wire.keeps_messages = true;
        if before > 0 {
            let compact = pb::CompactionRequest { revision: before, physical: false };
            requests::encode(&mut message, &compact);
            if let Err(failure) = call(&mut wire, COMPACT, &message).await? {
                shared.record_failure(failure);
            }
        }
        let probe = pb::RangeRequest { key: "compact_rev_key".into(), ..Default::default() };
        requests::encode(&mut message, &probe);
        if let Ok(response) = call(&mut wire, RANGE, &message).await? {
            let response = pb::RangeResponse::decode(&*response).unwrap_or_default();
            before = response.header.map_or(0, |header| header.revision);
        }
    }
    Ok(())
}
