//! What the model decided for each write request in the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use norn_node::{Command, Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::view::Rejection;

/// The log index of a request, and its result.
pub(crate) type Decision = (u64, Result<(), Error>);

/// Decisions by method and encoded request, oldest first. Clients may send equal requests.
#[derive(Default)]
pub(crate) struct Decisions(BTreeMap<Bytes, Vec<(Method, Decision)>>);

impl Decisions {
    pub(super) fn record(&mut self, command: &Command, decision: Decision) {
        let (method, body) = match command {
            Command::Put(r) => (Method::Put, r.encode_to_vec()),
            Command::DeleteRange(r) => (Method::DeleteRange, r.encode_to_vec()),
            Command::Txn(r) => (Method::Txn, r.encode_to_vec()),
            Command::Compaction(r) => (Method::Compact, r.encode_to_vec()),
            Command::LeaseGrant(r) => (Method::LeaseGrant, r.encode_to_vec()),
            Command::LeaseRevoke(r) => (Method::LeaseRevoke, r.encode_to_vec()),
            _ => return,
        };
        self.0.entry(key(method, &body)).or_default().push((method, decision));
    }

    pub(crate) fn of(&self, method: Method, body: &[u8]) -> impl Iterator<Item = &Decision> {
        let all = self.0.get(&key(method, body)).into_iter().flatten();
        all.filter(move |(of, _)| *of == method).map(|(_, decision)| decision)
    }
}

/// What a request has in common with its entry. The proposer raises a TTL to its minimum.
fn key(method: Method, body: &[u8]) -> Bytes {
    if method != Method::LeaseGrant {
        return Bytes::copy_from_slice(body);
    }
    let grant = pb::LeaseGrantRequest::decode(body).expect("the simulator encoded it");
    pb::LeaseGrantRequest { ttl: 0, ..grant }.encode_to_vec().into()
}

impl Rejection {
    pub(super) fn error(self) -> Error {
        match self {
            Rejection::LeaseNotFound => Error::LeaseNotFound,
            Rejection::KeyNotFound => Error::KeyNotFound,
            Rejection::Compacted => Error::Compacted,
            Rejection::Future => Error::FutureRevision,
        }
    }
}
