//! Inspects the entries of a salvaged WAL: which of them continue a state, and what they write.

use bytes::Bytes;
use norn_node::{AuthRequest, Command, CommandHeader};
use norn_proto::etcdserverpb::{self as pb, request_op::Request};
use norn_raft::{EntryKind, codec};
use norn_storage::wal::WalEntry;
use norn_storage::wal::salvage::SalvagedWal;

/// The entries that follow entry `index` without a gap. `term` is that entry's term, if known.
/// Returns nothing if the WAL has a different history.
pub(super) fn after(wal: &SalvagedWal, index: u64, term: Option<u64>) -> Vec<&WalEntry> {
    // A restore writes a snapshot record in term 1, for data that no entry has produced.
    let is_restored_later = wal.snapshots.iter().any(|at| at.term == 1 && at.index > index);
    let differs = wal.entries.get(&index).zip(term).is_some_and(|(own, term)| own.term != term);
    if is_restored_later || differs {
        return Vec::new();
    }
    (index + 1..).map_while(|index| wal.entries.get(&index)).collect()
}

/// Decodes the request in an entry. Returns `None` for an empty entry or a membership change.
pub(super) fn decode_request(entry: &WalEntry) -> Option<(CommandHeader, Command)> {
    let entry = codec::decode_entry(entry.data.clone()).ok()?;
    (entry.kind == EntryKind::Normal).then(|| Command::decode(entry.data).ok()).flatten()
}

/// Whether the entry enables authentication, or comes from an authenticated user.
pub(super) fn implies_auth(entry: &WalEntry) -> bool {
    decode_request(entry).is_some_and(|(header, command)| {
        !header.username.is_empty() || matches!(command, Command::Auth(AuthRequest::Enable(_)))
    })
}

/// A write requested by an entry. In a transaction it may depend on a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RequestedWrite {
    Put { key: Bytes },
    Delete { key: Bytes, range_end: Bytes },
    Revoke { lease: i64 },
}

pub(super) fn writes(entry: &WalEntry) -> Vec<RequestedWrite> {
    let mut writes = Vec::new();
    match decode_request(entry).map(|(_, command)| command) {
        Some(Command::Put(put)) => collect_writes(Request::RequestPut(put), &mut writes),
        Some(Command::DeleteRange(delete)) => {
            collect_writes(Request::RequestDeleteRange(delete), &mut writes);
        }
        Some(Command::Txn(txn)) => collect_writes(Request::RequestTxn(txn), &mut writes),
        Some(Command::LeaseRevoke(revoke)) => {
            writes.push(RequestedWrite::Revoke { lease: revoke.id });
        }
        _ => {}
    }
    writes
}

fn collect_writes(request: Request, writes: &mut Vec<RequestedWrite>) {
    match request {
        Request::RequestPut(put) => writes.push(RequestedWrite::Put { key: put.key }),
        Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, .. }) => {
            writes.push(RequestedWrite::Delete { key, range_end });
        }
        Request::RequestTxn(txn) => {
            for request in txn.success.into_iter().chain(txn.failure).filter_map(|op| op.request) {
                collect_writes(request, writes);
            }
        }
        Request::RequestRange(_) => {}
    }
}
