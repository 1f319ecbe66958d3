//! What can be said about a request without any state: whether it is valid, and how it is served.

use std::collections::BTreeSet;

use bytes::Bytes;
use norn_node::Error;
use norn_proto::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;
use pb::request_op::Request as TxnOp;

use crate::workload::rpc::Request;

/// The default of `--max-txn-ops`.
const TXN_OPS_MAX: usize = 128;

/// The state from which a request is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// That of its member, which may lag.
    Local,
    /// One that was the newest at some time during the call.
    Linearizable,
    /// That of its own entry.
    Logged,
}

pub(crate) fn consistency(request: &Request) -> Consistency {
    use Request::*;
    let is_local = match request {
        Range(r) | RangeStream(r) => r.serializable,
        Txn(r) => {
            let ops = r.success.iter().chain(&r.failure).map(|op| match &op.request {
                Some(TxnOp::RequestRange(range)) => Some(range.serializable),
                _ => None,
            });
            let Some(reads) = ops.collect::<Option<Vec<bool>>>() else {
                return Consistency::Logged;
            };
            !reads.contains(&false)
        }
        MemberList(r) => !r.linearizable,
        Watch(_) | LeaseLeases(_) | Status(_) | Defragment(_) | Hash(_) | HashKv(_)
        | Snapshot(_) | MoveLeader(_) => true,
        LeaseKeepAlive(_) | LeaseTimeToLive(_) => false,
        Downgrade(r) if r.action == DowngradeAction::Validate as i32 => false,
        _ => return Consistency::Logged,
    };
    if is_local { Consistency::Local } else { Consistency::Linearizable }
}

/// Whether a request needs space in any of its branches.
pub(crate) fn needs_space(request: &Request) -> bool {
    fn has_put(r: &pb::TxnRequest) -> bool {
        r.success.iter().chain(&r.failure).any(|op| match &op.request {
            Some(TxnOp::RequestPut(_)) => true,
            Some(TxnOp::RequestTxn(inner)) => has_put(inner),
            _ => false,
        })
    }
    matches!(request, Request::Put(_) | Request::LeaseGrant(_))
        || matches!(request, Request::Txn(r) if has_put(r))
}

pub(super) fn require(holds: bool, otherwise: Error) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(otherwise) }
}

pub(crate) fn validate(request: &Request) -> Result<(), Error> {
    match request {
        Request::Range(r) => validate_range(r),
        Request::RangeStream(r) => {
            validate_range(r)?;
            require(
                matches!((r.sort_order, r.sort_target), (0, _) | (1, 0)),
                Error::RangeStreamSort,
            )?;
            require(!has_filters(r), Error::RangeStreamFilter)
        }
        Request::Put(r) => validate_put(r),
        Request::DeleteRange(r) => require(!r.key.is_empty(), Error::EmptyKey),
        Request::Txn(r) => {
            validate_txn(r, TXN_OPS_MAX)?;
            written_keys(&r.success).and_then(|_| written_keys(&r.failure)).map(drop)
        }
        Request::Watch(r) => {
            require(r.start_revision >= 0, Error::Compacted)?;
            require(
                matches!(r.range_end[..], [] | [0]) || r.key < r.range_end,
                Error::WatchCanceled,
            )
        }
        Request::MemberAdd(r) => {
            let is_url = |url: &String| {
                let address = url.strip_prefix("http://").or(url.strip_prefix("https://"));
                address.is_some_and(|address| address.contains(':') && !address.contains('/'))
            };
            require(
                !r.peer_ur_ls.is_empty() && r.peer_ur_ls.iter().all(is_url),
                Error::MemberBadUrls,
            )
        }
        Request::Alarm(r) => require((0..3).contains(&r.action), Error::UnknownMethod),
        Request::Downgrade(r) => {
            require((0..3).contains(&r.action), Error::UnknownMethod)?;
            let is_cancel = r.action == DowngradeAction::Cancel as i32;
            require(
                is_cancel || minor_version(&r.version).is_some(),
                Error::WrongDowngradeVersionFormat,
            )
        }
        _ => Ok(()),
    }
}

/// The first two numbers of `X.Y` or `X.Y.Z`.
pub(crate) fn minor_version(text: &str) -> Option<(u64, u64)> {
    match text.split('.').map(|part| part.parse().ok()).collect::<Option<Vec<u64>>>()?[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

fn validate_range(r: &pb::RangeRequest) -> Result<(), Error> {
    require(!r.key.is_empty(), Error::EmptyKey)?;
    require(
        (0..3).contains(&r.sort_order) && (0..5).contains(&r.sort_target),
        Error::InvalidSortOption,
    )
}

fn validate_put(r: &pb::PutRequest) -> Result<(), Error> {
    require(!r.key.is_empty(), Error::EmptyKey)?;
    require(!r.ignore_value || r.value.is_empty(), Error::ValueProvided)?;
    require(!r.ignore_lease || r.lease == 0, Error::LeaseProvided)
}

fn validate_txn(r: &pb::TxnRequest, ops_max: usize) -> Result<(), Error> {
    let widest = r.compare.len().max(r.success.len()).max(r.failure.len());
    require(widest <= ops_max, Error::TooManyOps)?;
    require(r.compare.iter().all(|compare| !compare.key.is_empty()), Error::EmptyKey)?;
    r.success.iter().chain(&r.failure).try_for_each(|op| match &op.request {
        Some(TxnOp::RequestRange(r)) => validate_range(r),
        Some(TxnOp::RequestPut(r)) => validate_put(r),
        Some(TxnOp::RequestDeleteRange(r)) => require(!r.key.is_empty(), Error::EmptyKey),
        Some(TxnOp::RequestTxn(r)) => validate_txn(r, ops_max - widest),
        None => Err(Error::KeyNotFound),
    })
}

type Writes<'a> = (BTreeSet<&'a Bytes>, Vec<&'a pb::DeleteRangeRequest>);

/// The puts and deletes of a branch, unless it writes a key twice. etcd misses a put that only a
/// later nested transaction deletes, and one that a range without an end covers.
fn written_keys(branch: &[pb::RequestOp]) -> Result<Writes<'_>, Error> {
    let ops = || branch.iter().filter_map(|op| op.request.as_ref());
    let mut all: Writes<'_> = Default::default();
    all.1.extend(ops().filter_map(|op| match op {
        TxnOp::RequestDeleteRange(r) => Some(r),
        _ => None,
    }));
    fn put<'a>((puts, deletes): &mut Writes<'a>, key: &'a Bytes) -> Result<(), Error> {
        let covers = |r: &&pb::DeleteRangeRequest| match r.range_end.is_empty() {
            true => r.key == key,
            false => (&r.key..&r.range_end).contains(&key),
        };
        require(!deletes.iter().any(covers) && puts.insert(key), Error::DuplicateKey)
    }
    for op in ops() {
        if let TxnOp::RequestTxn(r) = op {
            let success = written_keys(&r.success)?;
            let failure = written_keys(&r.failure)?;
            success.0.union(&failure.0).try_for_each(|key| put(&mut all, key))?;
            all.1.extend(success.1.into_iter().chain(failure.1));
        }
    }
    for op in ops() {
        if let TxnOp::RequestPut(r) = op {
            put(&mut all, &r.key)?;
        }
    }
    Ok(all)
}

pub(super) fn has_filters(r: &pb::RangeRequest) -> bool {
    [r.min_mod_revision, r.max_mod_revision, r.min_create_revision, r.max_create_revision] != [0; 4]
}
