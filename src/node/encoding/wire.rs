//! Direct protobuf encoding: responses are written straight into their buffer without building
//! messages first, and stored `KeyValue` bytes are copied as they are.

use bytes::Bytes;
use norn_words::put_varint;
pub(crate) use norn_words::varint_len;
use serde::{Deserialize, Serialize};

/// The header of every reply: cluster, member, revision and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub cluster_id: u64,
    pub member_id: u64,
    pub revision: i64,
    pub raft_term: u64,
}

/// Length of a field that is a message of this many bytes. The field's number must be at most 15.
pub(crate) fn field_bytes(message: u64) -> u64 {
    1 + varint_len(message) as u64 + message
}

/// Bytes reserved for a header, which has at most 43, and the few numbers that follow it in most
/// responses.
const HEADER_CAPACITY: usize = 64;

// Protobuf's wire types.
const VARINT: u8 = 0;
const LENGTH_DELIMITED: u8 = 2;

/// Builds the transport's prefix for a message of this length.
pub(crate) type LengthPrefixFn = fn(usize) -> [u8; 5];

/// An encoded message under construction.
#[derive(Debug, Default)]
pub struct Writer {
    out: Vec<u8>,
}

impl Writer {
    pub fn with_capacity(bytes: usize) -> Writer {
        Writer { out: Vec::with_capacity(bytes) }
    }

    /// Starts a message of exactly this many bytes, after its prefix if it has one.
    pub(crate) fn with_prefix(head: Option<LengthPrefixFn>, bytes: usize) -> Writer {
        let Some(head) = head.map(|head| head(bytes)) else { return Writer::with_capacity(bytes) };
        let mut writer = Writer::with_capacity(head.len() + bytes);
        writer.raw(&head);
        writer
    }

    /// Makes room for this many more bytes, and for the few numbers that may follow them.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.out.reserve(bytes + HEADER_CAPACITY);
    }

    pub fn finish(self) -> Bytes {
        Bytes::from(self.out)
    }

    pub fn is_empty(&self) -> bool {
        self.out.is_empty()
    }

    pub fn len(&self) -> usize {
        self.out.len()
    }

    /// Writes a number. 0 is left out, as in proto3.
    pub(crate) fn uint(&mut self, field: u32, value: u64) {
        if value != 0 {
            self.tag(field, VARINT);
            self.varint(value);
        }
    }

    pub fn int(&mut self, field: u32, value: i64) {
        self.uint(field, value.cast_unsigned());
    }

    pub fn bool(&mut self, field: u32, value: bool) {
        self.uint(field, u64::from(value));
    }

    /// Writes bytes. An empty value is left out, as in proto3.
    pub fn bytes(&mut self, field: u32, value: &[u8]) {
        if !value.is_empty() {
            self.message(field, value);
        }
    }

    /// Writes an encoded message, even an empty one, which marks the field as present.
    pub fn message(&mut self, field: u32, encoded: &[u8]) {
        self.tag(field, LENGTH_DELIMITED);
        self.varint(encoded.len() as u64);
        self.out.extend_from_slice(encoded);
    }

    /// Writes the tag and length of a message that the caller writes next.
    pub(crate) fn begin_message(&mut self, field: u32, bytes: u64) {
        self.tag(field, LENGTH_DELIMITED);
        self.varint(bytes);
    }

    /// Writes bytes that are encoded already.
    pub fn raw(&mut self, encoded: &[u8]) {
        self.out.extend_from_slice(encoded);
    }

    /// Writes a nested message in place. Its length is written afterwards, and only messages of 128
    /// bytes and more are moved for that.
    pub(crate) fn nested(&mut self, field: u32, build: impl FnOnce(&mut Writer)) {
        self.tag(field, LENGTH_DELIMITED);
        let len_offset = self.out.len();
        self.out.push(0);
        build(self);

        let len = self.out.len() - len_offset - 1;
        if len < 0x80 {
            self.out[len_offset] = len as u8;
            return;
        }

        let mut prefix = Vec::with_capacity(10);
        put_varint(&mut prefix, len as u64);
        self.out.splice(len_offset..=len_offset, prefix);
    }

    pub fn header(&mut self, header: &Header) {
        self.out.reserve(HEADER_CAPACITY);
        let before = self.len();
        self.nested(1, |writer| {
            writer.uint(1, header.cluster_id);
            writer.uint(2, header.member_id);
            writer.int(3, header.revision);
            writer.uint(4, header.raft_term);
        });

        let bytes = self.len() - before;
        debug_assert!(bytes <= HEADER_CAPACITY, "a header of {bytes} bytes");
    }

    fn tag(&mut self, field: u32, wire_type: u8) {
        self.varint(u64::from(field) << 3 | u64::from(wire_type));
    }

    fn varint(&mut self, value: u64) {
        put_varint(&mut self.out, value);
    }
}

#[cfg(test)]
mod tests {
    use norn_proto::etcdserverpb as pb;
    use prost::Message;

    use super::*;

    #[test]
    fn writer_output_matches_prost() {
        for len in [0, 1, 200, 40_000] {
            let header = pb::ResponseHeader {
                cluster_id: u64::MAX,
                member_id: 7,
                revision: -3,
                raft_term: len as u64,
            };
            let kv = norn_proto::mvccpb::KeyValue {
                key: vec![b'k'; 3].into(),
                value: vec![b'v'; len].into(),
                ..Default::default()
            };
            let want = pb::RangeResponse {
                header: Some(header),
                kvs: vec![kv.clone(), kv.clone()],
                more: true,
                count: len as i64,
            };

            let mut writer = Writer::default();
            writer.header(&Header {
                cluster_id: u64::MAX,
                member_id: 7,
                revision: -3,
                raft_term: len as u64,
            });
            writer.message(2, &kv.encode_to_vec());
            writer.message(2, &kv.encode_to_vec());
            writer.bool(3, true);
            writer.int(4, len as i64);

            assert_eq!(writer.finish(), want.encode_to_vec());
        }
    }
}
