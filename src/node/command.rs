//! Commands: the payload of normal log entries. The format is etcd's `InternalRaftRequest`, but
//! only the header and one request are built, never the whole forty-field message.

pub(crate) mod cost;
pub(crate) mod v2_request;

use bytes::{Buf, Bytes};
use norn_proto::{etcdserverpb as pb, membershippb};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::auth::{AuthCall, AuthRequest, Caller};
use crate::command::v2_request::V2Request;
use crate::encoding::nested_txn::{self, LOGGED_TXN_DEPTH_MAX, TxnDecodeError};

/// Header of a command: the requesting user, and the request id by which a member finds the call
/// that waits for this entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandHeader {
    pub id: u64,
    pub username: String,
    pub auth_revision: u64,
}

impl CommandHeader {
    pub(crate) fn new(id: u64, caller: Caller) -> CommandHeader {
        CommandHeader { id, username: caller.name, auth_revision: caller.revision }
    }
}

/// A replicated request.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant)]
pub enum Command {
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compaction(pb::CompactionRequest),
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    Alarm(pb::AlarmRequest),
    LeaseCheckpoint(pb::LeaseCheckpointRequest),
    Auth(AuthRequest),
    ClusterVersionSet(membershippb::ClusterVersionSetRequest),
    ClusterMemberAttrSet(membershippb::ClusterMemberAttrSetRequest),
    DowngradeInfoSet(membershippb::DowngradeInfoSetRequest),
    /// A request for etcd's own tests, which changes nothing.
    DowngradeVersionTest,
}

/// The bytes are not a request, or not one that this version knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandError {
    Malformed(String),
    Empty,
    /// A transaction is nested more deeply than etcd 3.7 can decode.
    TxnTooDeep,
}

impl std::fmt::Display for CommandError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CommandError::Malformed(reason) => write!(f, "not a raft request: {reason}"),
            CommandError::Empty => f.write_str("raft request without content"),
            CommandError::TxnTooDeep => write!(
                f,
                "its transaction is nested more than {LOGGED_TXN_DEPTH_MAX} deep. Lower \
                 --max-txn-ops on the etcd members, save a snapshot from one that has applied \
                 the entry, and restore the cluster from it"
            ),
        }
    }
}

impl std::error::Error for CommandError {}

impl From<TxnDecodeError> for CommandError {
    fn from(error: TxnDecodeError) -> CommandError {
        match error {
            TxnDecodeError::Malformed(error) => CommandError::Malformed(error.to_string()),
            TxnDecodeError::TooDeep => CommandError::TxnTooDeep,
        }
    }
}

/// The field number of the header in etcd's `InternalRaftRequest`.
const HEADER: u32 = 100;
/// The field number of a transaction there.
const TXN: u32 = 6;

/// The operation names in etcd's metrics.
pub const OPS: [&str; 16] = [
    "Range",
    "Put",
    "DeleteRange",
    "Txn",
    "Compaction",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseCheckpoint",
    "Alarm",
    "AuthStatus",
    "Auth",
    "ClusterVersionSet",
    "ClusterMemberAttrSet",
    "DowngradeInfoSet",
    "DowngradeVersionTest",
    "unknown",
];

impl Command {
    /// Index of the command in [`OPS`].
    pub(crate) fn op_index(&self) -> usize {
        match self {
            Command::Range(_) => 0,
            Command::Put(_) => 1,
            Command::DeleteRange(_) => 2,
            Command::Txn(_) => 3,
            Command::Compaction(_) => 4,
            Command::LeaseGrant(_) => 5,
            Command::LeaseRevoke(_) => 6,
            Command::LeaseCheckpoint(_) => 7,
            Command::Alarm(_) => 8,
            Command::Auth(AuthRequest::Status(_)) => 9,
            Command::Auth(_) => 10,
            Command::ClusterVersionSet(_) => 11,
            Command::ClusterMemberAttrSet(_) => 12,
            Command::DowngradeInfoSet(_) => 13,
            Command::DowngradeVersionTest => 14,
        }
    }

    /// Encodes the command. Fields are in ascending order, as etcd writes them, so the header may
    /// come before or after the request.
    pub fn encode(&self, header: &CommandHeader) -> Bytes {
        let (field, len) = self.field_and_len();
        let mut out = Vec::with_capacity(len + header.username.len() + 48);

        if field < HEADER {
            self.put_body(field, len, &mut out);
        }

        let CommandHeader { id, username, auth_revision } = header.clone();
        let header = pb::RequestHeader { id, username, auth_revision };
        prost::encoding::message::encode(HEADER, &header, &mut out);

        if field > HEADER {
            self.put_body(field, len, &mut out);
        }

        Bytes::from(out)
    }

    /// Decodes the payload of an entry. Unknown fields are skipped.
    pub fn decode(mut data: Bytes) -> Result<(CommandHeader, Command), CommandError> {
        let mut header = CommandHeader::default();
        let mut command = None;
        let mut old_id = 0;
        let malformed = |error: prost::DecodeError| CommandError::Malformed(error.to_string());

        while data.has_remaining() {
            let (field, wire) = decode_key(&mut data).map_err(malformed)?;
            if (field, wire) == (1, WireType::Varint) {
                old_id = decode_varint(&mut data).map_err(malformed)?;
                continue;
            }
            if wire != WireType::LengthDelimited {
                skip_field(wire, field, &mut data, DecodeContext::default()).map_err(malformed)?;
                continue;
            }

            let len = decode_varint(&mut data).map_err(malformed)?;
            if len > data.remaining() as u64 {
                return Err(CommandError::Malformed("length beyond the end".into()));
            }
            let body = data.split_to(len as usize);
            if field == HEADER {
                let pb::RequestHeader { id, username, auth_revision, .. } =
                    pb::RequestHeader::decode(body).map_err(malformed)?;
                header = CommandHeader { id, username, auth_revision };
            } else if field == TXN {
                command = Some(Command::Txn(nested_txn::decode(body, LOGGED_TXN_DEPTH_MAX)?));
            } else if let Some(decoded) = Command::decode_body(field, body).map_err(malformed)? {
                command = Some(decoded);
            }
        }

        // An id in field 1, outside the header, takes precedence.
        if old_id != 0 {
            header.id = old_id;
        }
        Ok((header, command.ok_or(CommandError::Empty)?))
    }

    /// Decodes the request in this field of `InternalRaftRequest`. `None` for an unknown field.
    fn decode_body(field: u32, body: Bytes) -> Result<Option<Command>, prost::DecodeError> {
        Ok(Some(match field {
            3 => Command::Range(Message::decode(body)?),
            4 => Command::Put(Message::decode(body)?),
            5 => Command::DeleteRange(Message::decode(body)?),
            7 => Command::Compaction(Message::decode(body)?),
            8 => Command::LeaseGrant(Message::decode(body)?),
            9 => Command::LeaseRevoke(Message::decode(body)?),
            10 => Command::Alarm(Message::decode(body)?),
            11 => Command::LeaseCheckpoint(Message::decode(body)?),
            1300 => Command::ClusterVersionSet(Message::decode(body)?),
            1301 => Command::ClusterMemberAttrSet(Message::decode(body)?),
            1302 => Command::DowngradeInfoSet(Message::decode(body)?),
            9900 => Command::DowngradeVersionTest,
            _ => match AuthCall::from_field(field) {
                Some(call) => Command::Auth(AuthRequest::decode(call, body)?),
                None => return Ok(None),
            },
        }))
    }

    /// The request's field number in `InternalRaftRequest`, and its encoded length.
    fn field_and_len(&self) -> (u32, usize) {
        match self {
            Command::Range(request) => (3, request.encoded_len()),
            Command::Put(request) => (4, request.encoded_len()),
            Command::DeleteRange(request) => (5, request.encoded_len()),
            Command::Txn(request) => (TXN, request.encoded_len()),
            Command::Compaction(request) => (7, request.encoded_len()),
            Command::LeaseGrant(request) => (8, request.encoded_len()),
            Command::LeaseRevoke(request) => (9, request.encoded_len()),
            Command::Alarm(request) => (10, request.encoded_len()),
            Command::LeaseCheckpoint(request) => (11, request.encoded_len()),
            Command::Auth(request) => (request.call() as u32, request.encoded_len()),
            Command::ClusterVersionSet(request) => (1300, request.encoded_len()),
            Command::ClusterMemberAttrSet(request) => (1301, request.encoded_len()),
            Command::DowngradeInfoSet(request) => (1302, request.encoded_len()),
            Command::DowngradeVersionTest => (9900, 0),
        }
    }

    fn put_body(&self, field: u32, len: usize, out: &mut Vec<u8>) {
        put_field(field, len, out);
        let before = out.len();
        match self {
            Command::Range(request) => request.encode_raw(out),
            Command::Put(request) => request.encode_raw(out),
            Command::DeleteRange(request) => request.encode_raw(out),
            Command::Txn(request) => request.encode_raw(out),
            Command::Compaction(request) => request.encode_raw(out),
            Command::LeaseGrant(request) => request.encode_raw(out),
            Command::LeaseRevoke(request) => request.encode_raw(out),
            Command::Alarm(request) => request.encode_raw(out),
            Command::LeaseCheckpoint(request) => request.encode_raw(out),
            Command::ClusterVersionSet(request) => request.encode_raw(out),
            Command::ClusterMemberAttrSet(request) => request.encode_raw(out),
            Command::DowngradeInfoSet(request) => request.encode_raw(out),
            Command::Auth(request) => request.encode_raw(out),
            Command::DowngradeVersionTest => {}
        }
        debug_assert_eq!(out.len() - before, len, "the length of a request");
    }
}

/// Appends the tag and length of a message field. The caller appends the content.
fn put_field(field: u32, len: usize, out: &mut Vec<u8>) {
    prost::encoding::encode_key(field, WireType::LengthDelimited, out);
    prost::encoding::encode_varint(len as u64, out);
}

/// The member id, name and client URLs that an entry publishes. `None` for other entries.
pub(crate) fn published_attributes(data: &Bytes) -> Option<(u64, String, Vec<String>)> {
    match V2Request::read(data) {
        Some(V2Request::Attributes { member, attributes }) => {
            Some((member, attributes.name, attributes.client_urls.unwrap_or_default()))
        }
        Some(_) => None,
        None => match Command::decode(data.clone()) {
            Ok((_, Command::ClusterMemberAttrSet(set))) => {
                let attributes = set.member_attributes.unwrap_or_default();
                Some((set.member_id, attributes.name, attributes.client_urls))
            }
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_matches_the_generated_message() {
        let put = pb::PutRequest {
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(b"v"),
            lease: 5,
            ..Default::default()
        };
        let set = membershippb::ClusterVersionSetRequest { ver: "3.7.0".into() };
        let header = CommandHeader { id: 1 << 50, username: String::new(), auth_revision: 3 };
        let head = Some(pb::RequestHeader { id: 1 << 50, auth_revision: 3, ..Default::default() });
        let cases = [
            (
                Command::Put(put.clone()),
                pb::InternalRaftRequest {
                    header: head.clone(),
                    put: Some(put),
                    ..Default::default()
                },
            ),
            (
                Command::ClusterVersionSet(set.clone()),
                pb::InternalRaftRequest {
                    header: head,
                    cluster_version_set: Some(set),
                    ..Default::default()
                },
            ),
        ];

        for (command, message) in cases {
            let bytes = command.encode(&header);
            assert_eq!(bytes, message.encode_to_vec());
            assert_eq!(Command::decode(bytes), Ok((header.clone(), command)));
        }
    }

    #[test]
    fn a_logged_transaction_is_decoded_up_to_the_depth_that_etcd_decodes() {
        let embed = |field, message: Vec<u8>| {
            let mut outer = Vec::new();
            prost::encoding::bytes::encode(field, &message, &mut outer);
            outer
        };
        let error_at = move |depth| {
            let txn = (0..depth).fold(Vec::new(), |inner, _| embed(2, embed(4, inner)));
            Command::decode(embed(TXN, txn).into()).err()
        };

        let thread = std::thread::Builder::new().stack_size(crate::APPLY_STACK_BYTES);
        let errors = thread.spawn(move || [5_000, 5_001].map(error_at)).unwrap().join().unwrap();
        assert_eq!(errors, [None, Some(CommandError::TxnTooDeep)]);
    }

    #[test]
    fn invalid_command_is_rejected() {
        assert_eq!(Command::decode(Bytes::new()), Err(CommandError::Empty));
        let truncated = Bytes::from_static(&[0x22, 0x7f, 0x0a]);
        assert!(matches!(Command::decode(truncated), Err(CommandError::Malformed(_))));
    }
}
