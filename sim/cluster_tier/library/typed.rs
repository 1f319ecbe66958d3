//! Runs operations through the builders of `norn-client`, and converts their results back, so that
//! the model checks both.

use bytes::Bytes;
use norn_client::{Client, Compare, CompareBuilder, Error, Keys, Operation, SortBy};
use norn_proto::{etcdserverpb as pb, mvccpb};
use pb::compare::{CompareResult, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;
use prost::Message as _;

use crate::event_log::history::OpRequest;
use crate::workload;

/// Keys per page of a paginated range.
const PAGE_KEYS: i64 = 3;

/// Returns the encoded response, or `None` if the builders cannot express the operation.
pub(super) async fn run(client: &Client, ask: &OpRequest) -> Option<Result<Bytes, Error>> {
    let (method, body) = workload::encode(ask);
    let encoded = match method {
        norn_node::Method::Range => {
            let request = pb::RangeRequest::decode(body).ok()?;
            read(range(client, &request)?, ask).await.map(|r| range_response(r).encode_to_vec())
        }
        norn_node::Method::Put => put(client, &pb::PutRequest::decode(body).ok()?)
            .await
            .map(|r| put_response(r).encode_to_vec()),
        norn_node::Method::DeleteRange => {
            delete(client, &pb::DeleteRangeRequest::decode(body).ok()?)
                .await
                .map(|r| delete_response(r).encode_to_vec())
        }
        norn_node::Method::Txn => txn(client, &pb::TxnRequest::decode(body).ok()?)?
            .await
            .map(|r| txn_response(r).encode_to_vec()),
        _ => return None,
    };
    Some(encoded.map(Bytes::from))
}

/// Reads all keys of an old revision a second time, in pages.
async fn read(
    range: norn_client::Range,
    ask: &OpRequest,
) -> Result<norn_client::RangeResponse, Error> {
    let mut response = range.clone().await?;
    if matches!(ask, OpRequest::Range { revision: 1.., .. })
        && response.kvs.len() as i64 <= 10 * PAGE_KEYS
    {
        let mut pages = range.pages(PAGE_KEYS);
        let mut kvs = Vec::new();
        while let Some(page) = pages.next().await {
            let Ok(page) = page else { return Ok(response) };
            kvs.extend(page);
        }
        response.kvs = kvs;
    }
    Ok(response)
}

fn keys(key: &Bytes, end: &Bytes) -> Keys {
    match &end[..] {
        [] => key.into(),
        [0] => (key..).into(),
        _ => (key..end).into(),
    }
}

/// Applies a builder's option if the request has it.
fn when<B>(has: bool, builder: B, option: impl FnOnce(B) -> B) -> B {
    if has { option(builder) } else { builder }
}

fn range(client: &Client, r: &pb::RangeRequest) -> Option<norn_client::Range> {
    let bounds =
        [r.min_mod_revision, r.max_mod_revision, r.min_create_revision, r.max_create_revision];
    let mut range = client.range(keys(&r.key, &r.range_end)).limit(r.limit).at_revision(r.revision);
    range = when(r.serializable, range, norn_client::Range::serializable);
    range = when(r.keys_only, range, norn_client::Range::keys_only);
    range = when(r.count_only, range, norn_client::Range::count_only);
    let by = match r.sort_target() {
        SortTarget::Key => SortBy::Key,
        SortTarget::Version => SortBy::Version,
        SortTarget::Create => SortBy::CreateRevision,
        SortTarget::Mod => SortBy::ModRevision,
        SortTarget::Value => SortBy::Value,
    };
    match r.sort_order() {
        _ if bounds != [0; 4] => None,
        SortOrder::None => (by == SortBy::Key).then_some(range),
        SortOrder::Ascend => Some(range.ascending(by)),
        SortOrder::Descend => Some(range.descending(by)),
    }
}

fn put(client: &Client, r: &pb::PutRequest) -> norn_client::Put {
    let put =
        when(r.prev_kv, client.put(&r.key, &r.value).lease(r.lease), norn_client::Put::prev_kv);
    when(
        r.ignore_lease,
        when(r.ignore_value, put, norn_client::Put::keep_value),
        norn_client::Put::keep_lease,
    )
}

fn delete(client: &Client, r: &pb::DeleteRangeRequest) -> norn_client::Delete {
    when(r.prev_kv, client.delete(keys(&r.key, &r.range_end)), norn_client::Delete::prev_kv)
}

fn txn(client: &Client, r: &pb::TxnRequest) -> Option<norn_client::Txn> {
    let operation = |op: &pb::RequestOp| {
        Some(match op.request.as_ref()? {
            Request::RequestRange(r) => Operation::from(range(client, r)?),
            Request::RequestPut(r) => put(client, r).into(),
            Request::RequestDeleteRange(r) => delete(client, r).into(),
            Request::RequestTxn(r) => txn(client, r)?.into(),
        })
    };
    let built = r.compare.iter().try_fold(client.txn(), |txn, c| Some(txn.when(compare(c)?)))?;
    let built = r.success.iter().try_fold(built, |txn, op| Some(txn.then(operation(op)?)))?;
    r.failure.iter().try_fold(built, |txn, op| Some(txn.or_else(operation(op)?)))
}

fn compare(c: &pb::Compare) -> Option<Compare> {
    fn finish<V>(builder: CompareBuilder<V>, result: CompareResult, operand: V) -> Compare {
        match result {
            CompareResult::Equal => builder.is(operand),
            CompareResult::NotEqual => builder.is_not(operand),
            CompareResult::Greater => builder.above(operand),
            CompareResult::Less => builder.below(operand),
        }
    }
    let keys = keys(&c.key, &c.range_end);
    Some(match c.target_union.clone()? {
        TargetUnion::Value(value) => finish(Compare::value(keys), c.result(), value),
        TargetUnion::Version(number) => finish(Compare::version(keys), c.result(), number),
        TargetUnion::CreateRevision(number) => {
            finish(Compare::create_revision(keys), c.result(), number)
        }
        TargetUnion::ModRevision(number) => finish(Compare::mod_revision(keys), c.result(), number),
        TargetUnion::Lease(number) => finish(Compare::lease(keys), c.result(), number),
    })
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

pub(super) fn key_value(kv: norn_client::KeyValue) -> mvccpb::KeyValue {
    let norn_client::KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
    mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }
}

fn range_response(r: norn_client::RangeResponse) -> pb::RangeResponse {
    let kvs = r.kvs.into_iter().map(key_value).collect();
    pb::RangeResponse { header: header(r.revision), kvs, more: r.has_more, count: r.count }
}

fn put_response(r: norn_client::PutResponse) -> pb::PutResponse {
    pb::PutResponse { header: header(r.revision), prev_kv: r.previous.map(key_value) }
}

fn delete_response(r: norn_client::DeleteResponse) -> pb::DeleteRangeResponse {
    let prev_kvs = r.previous.into_iter().map(key_value).collect();
    pb::DeleteRangeResponse { header: header(r.revision), deleted: r.count, prev_kvs }
}

fn txn_response(r: norn_client::TxnResponse) -> pb::TxnResponse {
    let convert = |response| pb::ResponseOp {
        response: Some(match response {
            norn_client::OpResponse::Found(r) => Response::ResponseRange(range_response(r)),
            norn_client::OpResponse::Written(r) => Response::ResponsePut(put_response(r)),
            norn_client::OpResponse::Deleted(r) => {
                Response::ResponseDeleteRange(delete_response(r))
            }
            norn_client::OpResponse::Outcome(r) => Response::ResponseTxn(txn_response(r)),
        }),
    };
    pb::TxnResponse {
        header: header(r.revision),
        succeeded: r.succeeded,
        responses: r.responses.into_iter().map(convert).collect(),
    }
}
