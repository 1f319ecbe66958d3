//! Keeps benchmarks away from stores that hold real data. A workload can fill the quota, overwrite
//! keys, and compact history that watchers still need.

use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::error::LoadError;
use crate::options::Options;
use crate::requests::{PUT, RANGE, encode_put};
use crate::shared::RunState;
use crate::unary::call;
use crate::wire::GrpcConnection;

/// Marks a store that was empty when a benchmark first used it. Names alone cannot tell real keys
/// from those of a workload.
const MARKER: &[u8] = b"/nornbench/disposable";
/// The key ranges that the workloads write, in order.
const OWN_RANGES: [(&[u8], &[u8]); 4] = [
    (b"/nornbench/", b"/nornbench0"),
    (b"k0", b"k:"),
    (b"leased-", b"leased."),
    (b"written meanwhile", b"written meanwhile\0"),
];

/// Whether a command leaves the store as it is.
pub(crate) fn is_read_only(command: &str) -> bool {
    matches!(command, "range" | "list" | "stream")
}

/// Returns a key that is not from a benchmark, with its endpoint. Marks empty stores.
pub(crate) async fn find_foreign_key(
    options: &Options,
) -> Result<Option<(String, Vec<u8>)>, LoadError> {
    let shared = RunState::new(options);
    for (index, endpoint) in options.endpoints.iter().enumerate() {
        let mut wire = shared.connect(index).await?;
        wire.keeps_messages = true;
        if let Some(key) = find_at(&mut wire).await? {
            return Ok(Some((endpoint.clone(), key)));
        }
    }
    Ok(None)
}

async fn find_at(wire: &mut GrpcConnection) -> Result<Option<Vec<u8>>, LoadError> {
    if first_key(wire, MARKER, b"").await?.is_none() {
        let key = first_key(wire, b"\0", b"\0").await?;
        if key.is_none() {
            let mut message = Vec::new();
            encode_put(&mut message, MARKER, b"");
            call(wire, PUT, &message).await??;
        }
        // Another benchmark may have marked the store meanwhile.
        if key.as_deref() != Some(MARKER) {
            return Ok(key);
        }
    }

    let mut from: &[u8] = b"\0";
    for (start, end) in OWN_RANGES {
        if let Some(key) = first_key(wire, from, start).await? {
            return Ok(Some(key));
        }
        from = end;
    }
    first_key(wire, from, b"\0").await
}

async fn first_key(
    wire: &mut GrpcConnection,
    from: &[u8],
    to: &[u8],
) -> Result<Option<Vec<u8>>, LoadError> {
    let request = pb::RangeRequest {
        key: from.to_vec().into(),
        range_end: to.to_vec().into(),
        limit: 1,
        keys_only: true,
        ..Default::default()
    };
    let response = call(wire, RANGE, &request.encode_to_vec()).await??;
    let response = pb::RangeResponse::decode(&response[..])?;
    Ok(response.kvs.first().map(|kv| kv.key.to_vec()))
}
