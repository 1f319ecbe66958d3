//! `--namespace`: clients see only the keys with one prefix. The prefix is added to keys in
//! requests and stripped from keys in responses.

use bytes::{BufMut, Bytes, BytesMut};
use norn_proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response};
use norn_proto::{mvccpb, v3electionpb};

/// The range end that means all keys from the start key on.
const OPEN_END: &[u8] = b"\0";

#[derive(Clone, Debug, Default)]
pub(crate) struct Namespace(Bytes);

impl Namespace {
    pub(crate) fn new(prefix: &str) -> Namespace {
        Namespace(Bytes::copy_from_slice(prefix.as_bytes()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the prefix to a key. An empty key stays empty, so that the member rejects it.
    pub(crate) fn prefix_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            self.prefix_name(key);
        }
    }

    /// Adds the prefix to the name of a lock or an election, which may be empty.
    pub(crate) fn prefix_name(&self, key: &mut Bytes) {
        if !self.is_empty() {
            let mut whole = BytesMut::with_capacity(self.0.len() + key.len());
            whole.put_slice(&self.0);
            whole.put_slice(key);
            *key = whole.freeze();
        }
    }

    /// Removes the prefix from a key.
    pub(crate) fn strip_key(&self, key: &mut Bytes) {
        if key.starts_with(&self.0) {
            *key = key.slice(self.0.len()..);
        }
    }

    /// Removes the keys that are outside the namespace, and the prefix from the others.
    pub(crate) fn filter_keys(&self, keys: &mut Vec<Bytes>) {
        keys.retain(|key| key.len() > self.0.len() && key.starts_with(&self.0));
        for key in keys {
            self.strip_key(key);
        }
    }

    /// Adds the prefix to a key, and to the end of its range if there is one.
    pub(crate) fn prefix_range(&self, key: &mut Bytes, end: &mut Bytes) {
        self.prefix_key(key);
        if self.is_empty() || end.is_empty() {
            return;
        }
        if end == OPEN_END {
            *end = self.prefix_end();
        } else {
            self.prefix_key(end);
        }
    }

    /// The first key after all keys with this prefix.
    fn prefix_end(&self) -> Bytes {
        let mut end = self.0.to_vec();
        while let Some(last) = end.pop() {
            if last < 0xff {
                end.push(last + 1);
                return end.into();
            }
        }
        Bytes::from_static(OPEN_END)
    }

    pub(crate) fn prefix_txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            self.prefix_range(&mut compare.key, &mut compare.range_end);
        }
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestRange(range)) => {
                    self.prefix_range(&mut range.key, &mut range.range_end);
                }
                Some(Request::RequestPut(put)) => self.prefix_key(&mut put.key),
                Some(Request::RequestDeleteRange(delete)) => {
                    self.prefix_range(&mut delete.key, &mut delete.range_end);
                }
                Some(Request::RequestTxn(txn)) => self.prefix_txn(txn),
                None => {}
            }
        }
    }

    pub(crate) fn strip_kvs<'a>(&self, pairs: impl IntoIterator<Item = &'a mut mvccpb::KeyValue>) {
        if !self.is_empty() {
            for pair in pairs {
                self.strip_key(&mut pair.key);
            }
        }
    }

    pub(crate) fn strip_txn(&self, txn: &mut pb::TxnResponse) {
        for op in &mut txn.responses {
            match &mut op.response {
                Some(Response::ResponseRange(range)) => self.strip_kvs(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.strip_kvs(&mut put.prev_kv),
                Some(Response::ResponseDeleteRange(delete)) => {
                    self.strip_kvs(&mut delete.prev_kvs);
                }
                Some(Response::ResponseTxn(txn)) => self.strip_txn(txn),
                None => {}
            }
        }
    }

    pub(crate) fn prefix_leader_key(&self, leader: &mut Option<v3electionpb::LeaderKey>) {
        if let Some(leader) = leader {
            self.prefix_name(&mut leader.name);
            self.prefix_key(&mut leader.key);
        }
    }

    pub(crate) fn strip_leader_key(&self, leader: &mut Option<v3electionpb::LeaderKey>) {
        if let Some(leader) = leader {
            self.strip_key(&mut leader.name);
            self.strip_key(&mut leader.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_within_the_namespace() {
        let of = |prefix: &'static [u8], key: &'static [u8], end: &'static [u8]| {
            let mut key = Bytes::from_static(key);
            let mut end = Bytes::from_static(end);
            Namespace(Bytes::from_static(prefix)).prefix_range(&mut key, &mut end);
            (key.to_vec(), end.to_vec())
        };
        let pair = |key: &[u8], end: &[u8]| (key.to_vec(), end.to_vec());
        assert_eq!(of(b"a/", b"k", b""), pair(b"a/k", b""));
        assert_eq!(of(b"a/", b"k", b"l"), pair(b"a/k", b"a/l"));
        assert_eq!(of(b"a/", b"k", b"\0"), pair(b"a/k", b"a0"));
        assert_eq!(of(b"a\xff", b"k", b"\0"), pair(b"a\xffk", b"b"));
        assert_eq!(of(b"a/", b"", b"l"), pair(b"", b"a/l"));
        assert_eq!(of(b"\xff", b"k", b"\0"), pair(b"\xffk", b"\0"));
        assert_eq!(of(b"", b"k", b"\0"), pair(b"k", b"\0"));
    }
}
