//! The unary calls of the client's API, with the request that each must send.

use std::pin::Pin;
use std::time::Duration;

use http::HeaderValue;
use http::uri::PathAndQuery;
use norn_client::method::Idempotency::{self, Idempotent, NonIdempotent, ReadOnly};
use norn_client::{Client, Error, Keys, RelayedCall, prefix};
use norn_harness::rng::Rng;
use norn_proto::etcdserverpb as pb;
use prost::Message;

/// The client's limit on a request.
pub(super) const REQUEST_BYTES_MAX: usize = 70_000;
pub(super) const FORWARDED_TOKEN: &str = "forwarded";

/// A call that is ready to be polled, and what the model must know about it.
pub(super) struct Operation {
    pub method: &'static str,
    pub request: Vec<u8>,
    pub idempotency: Idempotency,
    pub needs_leader: bool,
    pub is_relayed: bool,
    pub forwards_token: bool,
    pub call: Pin<Box<dyn Future<Output = Result<(), Error>>>>,
}

fn operation<T>(
    method: &'static str,
    idempotency: Idempotency,
    request: impl Message,
    call: impl IntoFuture<Output = Result<T, Error>> + 'static,
) -> Operation {
    Operation {
        method,
        request: request.encode_to_vec(),
        idempotency,
        needs_leader: true,
        is_relayed: false,
        forwards_token: false,
        call: Box::pin(async { call.await.map(drop) }),
    }
}

pub(super) fn draw(rng: &mut Rng, client: Client) -> Operation {
    match rng.below(12) {
        0..3 => draw_range(rng, &client),
        3 | 4 => draw_write(rng, &client),
        5 | 6 => draw_relayed(rng, client),
        7 => {
            let call = async move { client.defragment().await };
            Operation {
                needs_leader: false,
                ..operation("Maintenance/Defragment", NonIdempotent, (), call)
            }
        }
        _ => draw_administration(rng, client),
    }
}

/// Draws a put, alone or in a transaction. Its size is often at the client's limit.
fn draw_write(rng: &mut Rng, client: &Client) -> Operation {
    // The key and the tags take 7 bytes.
    let len = *rng.pick(&[1, 40_000, REQUEST_BYTES_MAX - 7, REQUEST_BYTES_MAX - 6]);

    let put = client.put("k", vec![7; len]);
    let request =
        pb::PutRequest { key: "k".into(), value: vec![7; len].into(), ..Default::default() };

    if rng.chance_permille(500) || len > 40_000 {
        return operation("KV/Put", NonIdempotent, request, put);
    }

    let put_op = pb::request_op::Request::RequestPut(request);
    let success = vec![pb::RequestOp { request: Some(put_op) }];
    let request = pb::TxnRequest { success, ..Default::default() };

    if rng.chance_permille(300) {
        operation("KV/Txn", NonIdempotent, request, client.txn().then(put))
    } else {
        operation("KV/Txn", Idempotent, request, client.txn().then(put).idempotent())
    }
}

fn draw_range(rng: &mut Rng, client: &Client) -> Operation {
    // Each way to name keys, with the `key` and `range_end` that it must be sent as.
    let ranges: [(Keys, &'static [u8], &'static [u8]); 7] = [
        ("k".into(), b"k", b""),
        (("a".."c").into(), b"a", b"c"),
        (("a"..).into(), b"a", b"\0"),
        (prefix(""), b"\0", b"\0"),
        (prefix("ab"), b"ab", b"ac"),
        (prefix(b"a\xfe\xff"), b"a\xfe\xff", b"a\xff"),
        (prefix(b"\xff"), b"\xff", b"\0"),
    ];
    let (keys, key, end) = rng.pick(&ranges).clone();
    let serializable = rng.chance_permille(400);

    let request = pb::RangeRequest {
        key: key.into(),
        range_end: end.into(),
        serializable,
        ..Default::default()
    };

    let range = if serializable { client.range(keys).serializable() } else { client.range(keys) };
    Operation { needs_leader: !serializable, ..operation("KV/Range", ReadOnly, request, range) }
}

/// Draws a call that a proxy relays: its message is opaque, and its headers are the caller's.
fn draw_relayed(rng: &mut Rng, client: Client) -> Operation {
    let needs_leader = rng.chance_permille(500);
    let forwards_token = rng.chance_permille(500);

    let mut headers = http::HeaderMap::new();
    if needs_leader {
        headers.insert("hasleader", HeaderValue::from_static("true"));
    }
    if forwards_token {
        headers.insert("token", HeaderValue::from_static(FORWARDED_TOKEN));
    }

    let path = "/etcdserverpb.KV/Txn";
    let idempotency = *rng.pick(&[ReadOnly, Idempotent, NonIdempotent]);
    let relayed = RelayedCall { path: PathAndQuery::from_static(path), headers, idempotency };

    let request = "opaque".to_owned();
    let message = request.encode_to_vec();
    let call = async move { client.relay(&relayed, &message).await };

    Operation {
        needs_leader,
        is_relayed: true,
        forwards_token,
        ..operation("KV/Txn", idempotency, request, call)
    }
}

fn draw_administration(rng: &mut Rng, client: Client) -> Operation {
    let id = 7;
    let peer_ur_ls = vec!["url".to_owned()];

    match rng.below(10) {
        0 => {
            let call = async move { client.grant(Duration::from_millis(2_001)).await };
            operation("Lease/LeaseGrant", Idempotent, pb::LeaseGrantRequest { ttl: 3, id: 0 }, call)
        }
        1 => {
            let request = pb::CompactionRequest { revision: 7, physical: false };
            operation("KV/Compact", NonIdempotent, request, async move { client.compact(7).await })
        }
        2 => {
            let request = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
            let call = async move { client.add_learner(&["url"]).await };
            operation("Cluster/MemberAdd", NonIdempotent, request, call)
        }
        3 => {
            let call = async move { client.update_member(id, &["url"]).await };
            let request = pb::MemberUpdateRequest { id, peer_ur_ls };
            operation("Cluster/MemberUpdate", NonIdempotent, request, call)
        }
        4 => {
            let call = async move { client.promote_member(id).await };
            operation("Cluster/MemberPromote", NonIdempotent, pb::MemberPromoteRequest { id }, call)
        }
        5 => {
            let call = async move { client.remove_member(id).await };
            operation("Cluster/MemberRemove", NonIdempotent, pb::MemberRemoveRequest { id }, call)
        }
        6 => {
            let request = pb::MoveLeaderRequest { target_id: id };
            let call = async move { client.move_leader(id).await };
            operation("Maintenance/MoveLeader", Idempotent, request, call)
        }
        7 => operation(
            "Auth/AuthEnable",
            NonIdempotent,
            (),
            async move { client.enable_auth().await },
        ),
        8 => {
            let request = pb::MemberListRequest { linearizable: true };
            operation(
                "Cluster/MemberList",
                ReadOnly,
                request,
                async move { client.members().await },
            )
        }
        _ => {
            let call = async move { client.status().await };
            Operation { needs_leader: false, ..operation("Maintenance/Status", ReadOnly, (), call) }
        }
    }
}
