//! `--namespace`: clients see only the keys with one prefix. The prefix is added to keys in
//! requests and stripped from keys in responses.

use bytes::{BufMut, Bytes, BytesMut};
use norn_proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use norn_proto::{mvccpb, v3electionpb};

/// The range end that means all keys from the start key on.
const OPEN_END: &[u8] = b"\0";

#[derive(Clone, Debug, Default)]
pub struct Namespace(Bytes);

impl Namespace {
    pub fn new(prefix: &str) -> Namespace {
        Namespace(Bytes::copy_from_slice(prefix.as_bytes()))
    }

    pub fn is_all(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the prefix to a key.
    pub fn add(&self, key: &mut Bytes) {
        if !self.is_all() {
            let mut whole = BytesMut::with_capacity(self.0.len() + key.len());
            whole.put_slice(&self.0);
            whole.put_slice(key);
            *key = whole.freeze();
        }
    }

    /// Removes the prefix from a key.
    pub fn remove(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    /// Adds the prefix to a key, and to the end of its range if there is one.
    pub fn add_range(&self, key: &mut Bytes, end: &mut Bytes) {
        self.add(key);
        if self.is_all() || end.is_empty() {
            return;
        }
        if end == OPEN_END {
            *end = self.end();
        } else {
            self.add(end);
        }
    }

    /// The first key after all keys with this prefix.
    fn end(&self) -> Bytes {
        let mut end = self.0.to_vec();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                return end.into();
            }
        }
        Bytes::from_static(OPEN_END)
    }

    pub fn add_txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            self.add_range(&mut compare.key, &mut compare.range_end);
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => {
                    self.add_range(&mut range.key, &mut range.range_end);
                }
                Some(Request::RequestPut(put)) => self.add(&mut put.key),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.add_range(&mut delete.key, &mut delete.range_end);
                }
                Some(Request::RequestTxn(txn)) => self.add_txn(txn),
                None => {}
            }
        }
    }

    pub fn remove_pairs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut mvccpb::KeyValue>) {
        if !self.is_all() {
            pairs.into_iter().for_each(|pair| self.remove(&mut pair.key));
        }
    }

    pub fn remove_txn(&self, txn: &mut pb::TxnResponse) {
        for op in &mut txn.responses {
            match &mut op.response {
                Some(Response::ResponseRange(range)) => self.remove_pairs(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.remove_pairs(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => {
                    self.remove_pairs(&mut delete.prev_kvs);
                }
                Some(Response::ResponseTxn(txn)) => self.remove_txn(txn),
                None => {}
            }
        }
    }

    pub fn add_leader(&self, leader: &mut Option<v3electionpb::LeaderKey>) {
        if let Some(leader) = leader {
            self.add(&mut leader.name);
            self.add(&mut leader.key);
        }
    }

    pub fn remove_leader(&self, leader: &mut Option<v3electionpb::LeaderKey>) {
        if let Some(leader) = leader {
            self.remove(&mut leader.name);
            self.remove(&mut leader.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_inside() {
        let of = |prefix: &'static [u8], key: &'static [u8], end: &'static [u8]| {
            let (mut key, mut end) = (Bytes::from_static(key), Bytes::from_static(end));
            Namespace(Bytes::from_static(prefix)).add_range(&mut key, &mut end);
            (key.to_vec(), end.to_vec())
        };
        let pair = |key: &[u8], end: &[u8]| (key.to_vec(), end.to_vec());
        assert_eq!(of(b"a/", b"k", b""), pair(b"a/k", b""));
        assert_eq!(of(b"a/", b"k", b"l"), pair(b"a/k", b"a/l"));
        assert_eq!(of(b"a/", b"k", b"\0"), pair(b"a/k", b"a0"));
        assert_eq!(of(b"a\xff", b"", b"\0"), pair(b"a\xff", b"b"));
        assert_eq!(of(b"\xff", b"k", b"\0"), pair(b"\xffk", b"\0"));
        assert_eq!(of(b"", b"k", b"\0"), pair(b"k", b"\0"));
    }
}
