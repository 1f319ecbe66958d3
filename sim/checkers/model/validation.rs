//! The properties of a request that depend on no state: whether it is valid, and how it is served.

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
    /// The member's own state, which may lag.
    Local,
    /// A state that was the newest at some time during the call.
    Linearizable,
    /// The state at the request's own log entry.
    Logged,
}

/// The state from which a request is served. A transaction needs the log unless it has only ranges,
/// and is local if all of those are serializable.
pub(crate) fn consistency(request: &Request) -> Consistency {
    use Request::*;
    let is_local = match request {
        Range(request) | RangeStream(request) => request.serializable,
        Txn(request) => {
            let ops = request.success.iter().chain(&request.failure).map(|op| match &op.request {
                Some(TxnOp::RequestRange(range)) => Some(range.serializable),
                _ => None,
            });
            let Some(reads) = ops.collect::<Option<Vec<bool>>>() else {
                return Consistency::Logged;
            };
            !reads.contains(&false)
        }
        MemberList(request) => !request.linearizable,
        Watch(_) | LeaseLeases(_) | Status(_) | Defragment(_) | Hash(_) | HashKv(_)
        | Snapshot(_) | MoveLeader(_) => true,
        LeaseKeepAlive(_) | LeaseTimeToLive(_) => false,
        Downgrade(request) if request.action == DowngradeAction::Validate as i32 => false,
        _ => return Consistency::Logged,
    };
    if is_local { Consistency::Local } else { Consistency::Linearizable }
}

/// Whether a request needs space in any of its branches.
pub(crate) fn needs_space(request: &Request) -> bool {
    fn has_put(request: &pb::TxnRequest) -> bool {
        request.success.iter().chain(&request.failure).any(|op| match &op.request {
            Some(TxnOp::RequestPut(_)) => true,
            Some(TxnOp::RequestTxn(inner)) => has_put(inner),
            _ => false,
        })
    }

    matches!(request, Request::Put(_) | Request::LeaseGrant(_))
        || matches!(request, Request::Txn(request) if has_put(request))
}

pub(super) fn require(holds: bool, otherwise: Error) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(otherwise) }
}

/// Returns the error of a request that is invalid in every state.
pub(crate) fn validate(request: &Request) -> Result<(), Error> {
    match request {
        Request::Range(request) => validate_range(request),
        Request::RangeStream(request) => {
            validate_range(request)?;

            // A stream has no sort order (0), or ascends (1) by key (0).
            let is_by_key = matches!((request.sort_order, request.sort_target), (0, _) | (1, 0));
            require(is_by_key, Error::RangeStreamSort)?;
            require(!has_filters(request), Error::RangeStreamFilter)
        }
        Request::Put(request) => validate_put(request),
        Request::DeleteRange(request) => require(!request.key.is_empty(), Error::EmptyKey),
        Request::Txn(request) => {
            validate_txn(request, TXN_OPS_MAX)?;
            written_keys(&request.success)?;
            written_keys(&request.failure)?;
            Ok(())
        }
        Request::Watch(request) => {
            require(request.start_revision >= 0, Error::Compacted)?;

            let is_range =
                matches!(request.range_end[..], [] | [0]) || request.key < request.range_end;
            require(is_range, Error::WatchCanceled)
        }
        Request::MemberAdd(request) => {
            let urls = &request.peer_ur_ls;
            let has_valid_urls = !urls.is_empty() && urls.iter().all(|url| is_peer_url(url));
            require(has_valid_urls, Error::MemberBadUrls)
        }
        // The valid actions are Get (0), Activate (1) and Deactivate (2).
        Request::Alarm(request) => require((0..3).contains(&request.action), Error::UnknownMethod),
        // The valid actions are Validate (0), Enable (1) and Cancel (2).
        Request::Downgrade(request) => {
            require((0..3).contains(&request.action), Error::UnknownMethod)?;

            let is_cancel = request.action == DowngradeAction::Cancel as i32;
            let has_version = minor_version(&request.version).is_some();
            require(is_cancel || has_version, Error::WrongDowngradeVersionFormat)
        }
        _ => Ok(()),
    }
}

fn is_peer_url(url: &str) -> bool {
    let address = url.strip_prefix("http://").or(url.strip_prefix("https://"));

    address.is_some_and(|address| address.contains(':') && !address.contains('/'))
}

/// The first two numbers of `X.Y` or `X.Y.Z`.
pub(crate) fn minor_version(text: &str) -> Option<(u64, u64)> {
    let numbers: Vec<u64> = text.split('.').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    match numbers[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

/// Requires a key, one of the API's three sort orders, and one of its five sort targets.
fn validate_range(request: &pb::RangeRequest) -> Result<(), Error> {
    require(!request.key.is_empty(), Error::EmptyKey)?;
    require(
        (0..3).contains(&request.sort_order) && (0..5).contains(&request.sort_target),
        Error::InvalidSortOption,
    )
}

fn validate_put(request: &pb::PutRequest) -> Result<(), Error> {
    require(!request.key.is_empty(), Error::EmptyKey)?;
    require(!request.ignore_value || request.value.is_empty(), Error::ValueProvided)?;
    require(!request.ignore_lease || request.lease == 0, Error::LeaseProvided)
}

/// Checks the number of operations and each operation by itself. Nested transactions may use what
/// the longest list of this level leaves of `ops_max`.
fn validate_txn(request: &pb::TxnRequest, ops_max: usize) -> Result<(), Error> {
    let widest = request.compare.len().max(request.success.len()).max(request.failure.len());
    require(widest <= ops_max, Error::TooManyOps)?;
    require(request.compare.iter().all(|compare| !compare.key.is_empty()), Error::EmptyKey)?;

    request.success.iter().chain(&request.failure).try_for_each(|op| match &op.request {
        Some(TxnOp::RequestRange(request)) => validate_range(request),
        Some(TxnOp::RequestPut(request)) => validate_put(request),
        Some(TxnOp::RequestDeleteRange(request)) => {
            require(!request.key.is_empty(), Error::EmptyKey)
        }
        Some(TxnOp::RequestTxn(request)) => validate_txn(request, ops_max - widest),
        None => Err(Error::KeyNotFound),
    })
}

#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Vec<&'a pb::DeleteRangeRequest>,
}

impl<'a> Writes<'a> {
    /// Adds a put. Fails if its key is already written.
    fn add_put(&mut self, key: &'a Bytes) -> Result<(), Error> {
        let is_deleted = self.deletes.iter().any(|delete| {
            if delete.range_end.is_empty() {
                delete.key == key
            } else {
                (&delete.key..&delete.range_end).contains(&key)
            }
        });
        require(!is_deleted, Error::DuplicateKey)?;

        let is_new = self.puts.insert(key);
        require(is_new, Error::DuplicateKey)
    }
}

/// The puts and deletes of a branch, or an error if it writes a key twice. Like etcd, this check
/// misses a put whose key is deleted only by a later nested transaction, or by a range without an
/// end.
fn written_keys(branch: &[pb::RequestOp]) -> Result<Writes<'_>, Error> {
    let ops = || branch.iter().filter_map(|op| op.request.as_ref());
    let mut writes = Writes::default();
    for op in ops() {
        if let TxnOp::RequestDeleteRange(delete) = op {
            writes.deletes.push(delete);
        }
    }

    for op in ops() {
        if let TxnOp::RequestTxn(request) = op {
            let success = written_keys(&request.success)?;
            let failure = written_keys(&request.failure)?;
            // Only one of the branches runs, so both may put the same key.
            for key in success.puts.union(&failure.puts) {
                writes.add_put(key)?;
            }
            writes.deletes.extend(success.deletes);
            writes.deletes.extend(failure.deletes);
        }
    }

    for op in ops() {
        if let TxnOp::RequestPut(request) = op {
            writes.add_put(&request.key)?;
        }
    }
    Ok(writes)
}

/// Whether a range has a bound on revisions. A bound of 0 is not set.
pub(super) fn has_filters(request: &pb::RangeRequest) -> bool {
    [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ] != [0; 4]
}
