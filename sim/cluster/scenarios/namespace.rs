//! A client of a proxy with `--namespace` sees only the keys with its prefix, and never the prefix.

use std::rc::Rc;
use std::time::Duration;

use norn_node::Method;
use norn_proto::{etcdserverpb as pb, mvccpb, v3electionpb as election, v3lockpb as lock};
use norn_server::platform::runtime::simulated::{self as world, CrashKind};
use pb::request_op::Request;
use pb::response_op::Response;
use prost::Message;

use super::{REQUEST_TIMEOUT, Stop, check_part, has_default_limits, run_client, running_voters};
use crate::cluster::channel::{Channel, Rpc};
use crate::cluster::proxy;
use crate::cluster::state::{State, add_exact_machine};
use crate::run_plan::focus::Focus;
use crate::workload::wire::{compare_mod_revision, put};

const NAMESPACE: &str = "tenant/";
/// The keys just before and after the namespace.
const NEIGHBOURS: [&str; 2] = ["tenant.", "tenant0"];
/// Time for the proxy to listen.
const STARTUP_TIME: Duration = Duration::from_millis(100);
/// The lease outlasts the scenario.
const TTL_S: i64 = 5;

pub async fn use_namespace(state: &Rc<State>, client_host: usize) {
    let (options, members) = (&state.options, running_voters(state));
    // A proxy refuses certificates that name a user.
    let has_certificate = !options.setting.has_tls || options.setting.has_proxy;
    let is_wanted = options.has_part("namespace", 4, &[Focus::Requests])
        && has_default_limits(options)
        && has_certificate;
    let Some(member) = members.first().copied().filter(|_| is_wanted && options.quota_bytes == 0)
    else {
        return;
    };
    let host = add_exact_machine();
    proxy::start_with(state, host, member..member + 1, format!("--namespace={NAMESPACE}"));
    madsim::time::sleep(STARTUP_TIME).await;
    run_client(client_host, move || {
        check_part("A proxy confines its clients to its namespace.", async move {
            let direct = Channel::open(member, REQUEST_TIMEOUT).await?;
            let proxied = Channel::open(host, REQUEST_TIMEOUT).await?;
            use_keys(&direct, &proxied).await?;
            use_lease(&direct, &proxied).await
        })
    })
    .await;
    world::kill(host, CrashKind::Process, 0);
}

fn keys<'a>(kvs: impl IntoIterator<Item = &'a mvccpb::KeyValue>) -> Vec<&'a [u8]> {
    kvs.into_iter().map(|kv| &kv.key[..]).collect()
}

/// All keys from `key` on.
fn range_from(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), range_end: "\0".into(), ..Default::default() }
}

async fn write(channel: &Channel, key: &'static str, lease: i64) -> Result<pb::PutResponse, Stop> {
    // Values are unique in a run.
    let value = format!("namespace at {}", State::now_us()).into();
    let request = pb::PutRequest { prev_kv: true, ..put(&key.into(), &value, lease) };
    Ok(channel.request(Rpc::of(Method::Put), &request).await?)
}

async fn read(
    channel: &Channel,
    request: &pb::RangeRequest,
) -> Result<Vec<mvccpb::KeyValue>, Stop> {
    Ok(channel.request::<pb::RangeResponse>(Rpc::of(Method::Range), request).await?.kvs)
}

async fn use_keys(direct: &Channel, proxied: &Channel) -> Result<(), Stop> {
    for key in NEIGHBOURS {
        write(direct, key, 0).await?;
    }
    write(direct, "tenant/a", 0).await?;
    // The proxy caches these, so its own writes must invalidate them.
    let cached = pb::RangeRequest { serializable: true, ..range_from("\0") };
    for _ in 0..2 {
        require!(keys(&read(proxied, &cached).await?) == [b"a"]);
    }
    require!(keys(&write(proxied, "a", 0).await?.prev_kv) == [b"a"]);
    require!(read(proxied, &cached).await?.iter().map(|kv| kv.version).eq([2]));
    let op = |request| pb::RequestOp { request: Some(request) };
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: true };
    let nested = pb::TxnRequest {
        success: vec![op(Request::RequestDeleteRange(delete))],
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![compare_mod_revision(&"a".into(), 0)],
        success: Vec::new(),
        failure: vec![
            op(Request::RequestPut(put(&"b".into(), &"namespace".into(), 0))),
            op(Request::RequestRange(range_from("a"))),
            op(Request::RequestTxn(nested)),
        ],
    };
    let response: pb::TxnResponse = proxied.request(Rpc::of(Method::Txn), &txn).await?;
    require!(returned_keys(&response) == [b"a", b"b", b"a"]);
    require!(keys(&read(proxied, &cached).await?) == [b"b"]);
    let around = pb::RangeRequest { range_end: "tenant1".into(), ..range_from("tenant") };
    let stored = read(direct, &around).await?;
    require!(keys(&stored) == [NEIGHBOURS[0], "tenant/b", NEIGHBOURS[1]].map(str::as_bytes));
    let delete = pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: true };
    let deleted: pb::DeleteRangeResponse =
        proxied.request(Rpc::of(Method::DeleteRange), &delete).await?;
    require!(keys(&deleted.prev_kvs) == [b"b"] && read(proxied, &cached).await?.is_empty());
    Ok(())
}

fn returned_keys(txn: &pb::TxnResponse) -> Vec<&[u8]> {
    let each = txn.responses.iter().flat_map(|op| &op.response).map(|response| match response {
        Response::ResponseRange(range) => keys(&range.kvs),
        Response::ResponsePut(put) => keys(&put.prev_kv),
        Response::ResponseDeleteRange(delete) => keys(&delete.prev_kvs),
        Response::ResponseTxn(nested) => returned_keys(nested),
    });
    each.flatten().collect()
}

async fn use_lease(direct: &Channel, proxied: &Channel) -> Result<(), Stop> {
    let grant = pb::LeaseGrantRequest { ttl: TTL_S, id: 0 };
    let granted: pb::LeaseGrantResponse =
        proxied.request(Rpc::of(Method::LeaseGrant), &grant).await?;
    let (lease, mut watch) = (granted.id, proxied.watch());
    let create =
        pb::WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    watch.send(&pb::WatchRequest { request_union }.encode_to_vec().into());
    require!(watch.recv().await?.is_some_and(|response| response.created));
    write(direct, NEIGHBOURS[1], lease).await?;
    write(proxied, "c", lease).await?;
    let events = loop {
        match watch.recv().await? {
            Some(response) if response.events.is_empty() && !response.canceled => {}
            other => break other.unwrap_or_default().events,
        }
    };
    // A short token may have expired, or the revision may be compacted.
    require!(events.is_empty() || keys(events.iter().flat_map(|event| &event.kv)) == [b"c"]);
    let ask = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
    let info: pb::LeaseTimeToLiveResponse =
        proxied.request(Rpc::of(Method::LeaseTimeToLive), &ask).await?;
    require!(info.keys == ["c"]);
    let locked: lock::LockResponse =
        proxied.request(Rpc::LOCK, &lock::LockRequest { name: "l".into(), lease }).await?;
    require!(locked.key == format!("l/{lease:x}"));
    proxied.request::<()>(Rpc::UNLOCK, &lock::UnlockRequest { key: locked.key }).await?;
    let campaign = election::CampaignRequest { name: "e".into(), lease, value: "elected".into() };
    let won: election::CampaignResponse = proxied.request(Rpc::CAMPAIGN, &campaign).await?;
    require!(won.leader.as_ref().is_some_and(|it| it.name == "e" && it.key.starts_with(b"e/")));
    let proclaim =
        election::ProclaimRequest { leader: won.leader.clone(), value: "proclaimed".into() };
    proxied.request::<()>(Rpc::PROCLAIM, &proclaim).await?;
    let leader: election::LeaderResponse =
        proxied.request(Rpc::LEADER, &election::LeaderRequest { name: "e".into() }).await?;
    require!(leader.kv.is_some_and(|kv| kv.key.starts_with(b"e/") && kv.value == "proclaimed"));
    proxied.request::<()>(Rpc::RESIGN, &election::ResignRequest { leader: won.leader }).await?;
    require!(keys(&read(proxied, &range_from("\0")).await?) == [b"c"]);
    Ok(())
}
