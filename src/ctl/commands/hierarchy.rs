//! Keys as paths with `/` as the separator, for the commands that group them.

use norn_proto::etcdserverpb as pb;

use crate::print::prefix_end;

/// A key, or a directory: all keys with a prefix that ends in the separator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub name: &'a [u8],
    pub is_directory: bool,
}

impl<'a> Entry<'a> {
    /// The entry that holds `key`, at most `depth` levels below its first `prefix_len` bytes.
    pub(crate) fn of(key: &'a [u8], prefix_len: usize, depth: usize) -> Entry<'a> {
        // A separator right after the prefix starts a name, and does not end one.
        match (prefix_len + 1..key.len()).filter(|at| key[*at] == b'/').nth(depth - 1) {
            Some(at) => Entry { name: &key[..=at], is_directory: true },
            None => Entry { name: key, is_directory: false },
        }
    }

    /// The first possible key after all keys of this entry.
    pub(crate) fn successor(self) -> Vec<u8> {
        if self.is_directory { prefix_end(self.name) } else { [self.name, &[0]].concat() }
    }
}

/// A request for all keys with this prefix, which may be empty.
pub(super) fn prefix_range(prefix: &[u8]) -> pb::RangeRequest {
    let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
    pb::RangeRequest { key: key.into(), range_end: prefix_end(prefix).into(), ..Default::default() }
}

/// Serves a request with a limit from keys and the lengths of their values.
#[cfg(test)]
pub(super) fn fake_range(
    store: &std::collections::BTreeMap<Vec<u8>, usize>,
    request: &pb::RangeRequest,
) -> pb::RangeResponse {
    let end = &request.range_end[..];
    let keys = store.range(request.key.to_vec()..);
    let keys = keys.take_while(|(key, _)| end == [0] || key.as_slice() < end);
    let count = keys.clone().count() as i64;
    let kvs = keys.take(request.limit as usize).map(|(key, len)| norn_proto::mvccpb::KeyValue {
        key: key.clone().into(),
        value: vec![0; *len].into(),
        ..Default::default()
    });
    let header = Some(pb::ResponseHeader { revision: 7, ..Default::default() });
    pb::RangeResponse { header, kvs: kvs.collect(), more: count > request.limit, count }
}
