//! Converts protobuf requests to MVCC types, and MVCC results to encoded responses. Requests are
//! validated here and not again later.

use bytes::Bytes;
use norn_mvcc as mvcc;
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as OpRequest;
use prost::Message;

use crate::Error;
use crate::encoding::wire::{Header, LengthPrefixFn, Writer, field_bytes};

pub(crate) fn range_request(message: &pb::RangeRequest) -> Result<mvcc::RangeRequest, Error> {
    if message.key.is_empty() {
        return Err(Error::EmptyKey);
    }

    let sort_order = match pb::range_request::SortOrder::try_from(message.sort_order) {
        Ok(pb::range_request::SortOrder::None) => mvcc::SortOrder::None,
        Ok(pb::range_request::SortOrder::Ascend) => mvcc::SortOrder::Ascend,
        Ok(pb::range_request::SortOrder::Descend) => mvcc::SortOrder::Descend,
        Err(_) => return Err(Error::InvalidSortOption),
    };
    let sort_target = match pb::range_request::SortTarget::try_from(message.sort_target) {
        Ok(pb::range_request::SortTarget::Key) => mvcc::SortTarget::Key,
        Ok(pb::range_request::SortTarget::Version) => mvcc::SortTarget::Version,
        Ok(pb::range_request::SortTarget::Create) => mvcc::SortTarget::Create,
        Ok(pb::range_request::SortTarget::Mod) => mvcc::SortTarget::Mod,
        Ok(pb::range_request::SortTarget::Value) => mvcc::SortTarget::Value,
        Err(_) => return Err(Error::InvalidSortOption),
    };

    Ok(mvcc::RangeRequest {
        range: mvcc::KeyRange::new(message.key.clone(), message.range_end.clone()),
        revision: message.revision,
        limit: message.limit,
        sort_order,
        sort_target,
        keys_only: message.keys_only,
        count_only: message.count_only,
        mod_revision: mvcc::Bounds { min: message.min_mod_revision, max: message.max_mod_revision },
        create_revision: mvcc::Bounds {
            min: message.min_create_revision,
            max: message.max_create_revision,
        },
    })
}

pub(crate) fn put_request(message: &pb::PutRequest) -> mvcc::PutRequest {
    mvcc::PutRequest {
        key: message.key.clone(),
        value: message.value.clone(),
        lease: message.lease,
        prev_kv: message.prev_kv,
        ignore_value: message.ignore_value,
        ignore_lease: message.ignore_lease,
    }
}

pub(crate) fn delete_request(message: &pb::DeleteRangeRequest) -> mvcc::DeleteRequest {
    mvcc::DeleteRequest {
        range: mvcc::KeyRange::new(message.key.clone(), message.range_end.clone()),
        prev_kv: message.prev_kv,
    }
}

/// Converts a transaction, whose depth the decoder has limited.
pub(crate) fn txn_request(message: &pb::TxnRequest) -> mvcc::TxnRequest {
    mvcc::TxnRequest {
        compare: message.compare.iter().map(compare).collect(),
        success: message.success.iter().map(txn_op).collect(),
        failure: message.failure.iter().map(txn_op).collect(),
    }
}

fn txn_op(op: &pb::RequestOp) -> mvcc::Op {
    match &op.request {
        // etcd reports an empty operation with this error.
        None => mvcc::Op::Bad(mvcc::CheckError::KeyNotFound),
        // An invalid range is reported in operation order, so that an earlier error takes
        // precedence.
        Some(OpRequest::RequestRange(range)) => match range_request(range) {
            Ok(range) => mvcc::Op::Range(range),
            Err(Error::InvalidSortOption) => mvcc::Op::Bad(mvcc::CheckError::InvalidSortOption),
            Err(_) => mvcc::Op::Bad(mvcc::CheckError::EmptyKey),
        },
        Some(OpRequest::RequestPut(put)) => mvcc::Op::Put(put_request(put)),
        Some(OpRequest::RequestDeleteRange(delete)) => mvcc::Op::Delete(delete_request(delete)),
        Some(OpRequest::RequestTxn(txn)) => mvcc::Op::Txn(txn_request(txn)),
    }
}

fn compare(message: &pb::Compare) -> mvcc::Compare {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};

    let op = match CompareResult::try_from(message.result) {
        Ok(CompareResult::Equal) => mvcc::CompareOp::Equal,
        Ok(CompareResult::Greater) => mvcc::CompareOp::Greater,
        Ok(CompareResult::Less) => mvcc::CompareOp::Less,
        Ok(CompareResult::NotEqual) => mvcc::CompareOp::NotEqual,
        Err(_) => mvcc::CompareOp::Unknown,
    };

    // Only the union member that matches the target is read. Any other counts as absent.
    let target = match (CompareTarget::try_from(message.target), &message.target_union) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(version))) => {
            mvcc::CompareTarget::Version(*version)
        }
        (Ok(CompareTarget::Version), _) => mvcc::CompareTarget::Version(0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(revision))) => {
            mvcc::CompareTarget::Create(*revision)
        }
        (Ok(CompareTarget::Create), _) => mvcc::CompareTarget::Create(0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(revision))) => {
            mvcc::CompareTarget::Mod(*revision)
        }
        (Ok(CompareTarget::Mod), _) => mvcc::CompareTarget::Mod(0),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(lease))) => {
            mvcc::CompareTarget::Lease(*lease)
        }
        (Ok(CompareTarget::Lease), _) => mvcc::CompareTarget::Lease(0),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(value))) => {
            mvcc::CompareTarget::Value(value.clone())
        }
        (Ok(CompareTarget::Value), _) => mvcc::CompareTarget::Value(Bytes::new()),
        (Err(_), _) => mvcc::CompareTarget::Unknown,
    };

    let range = mvcc::KeyRange::new(message.key.clone(), message.range_end.clone());
    mvcc::Compare { range, op, target }
}

impl From<mvcc::CheckError> for Error {
    fn from(error: mvcc::CheckError) -> Error {
        match error {
            mvcc::CheckError::EmptyKey => Error::EmptyKey,
            mvcc::CheckError::KeyNotFound => Error::KeyNotFound,
            mvcc::CheckError::TooManyOps => Error::TooManyOps,
            mvcc::CheckError::DuplicateKey => Error::DuplicateKey,
            mvcc::CheckError::ValueProvided => Error::ValueProvided,
            mvcc::CheckError::LeaseProvided => Error::LeaseProvided,
            mvcc::CheckError::InvalidSortOption => Error::InvalidSortOption,
        }
    }
}

impl Error {
    pub(crate) fn from_infallible(error: mvcc::Error<std::convert::Infallible>) -> Error {
        error.into()
    }
}

impl<V: std::fmt::Display> From<mvcc::Error<V>> for Error {
    fn from(error: mvcc::Error<V>) -> Error {
        match error {
            mvcc::Error::Compacted => Error::Compacted,
            mvcc::Error::Future => Error::FutureRevision,
            mvcc::Error::Values(error) => Error::Storage(error.to_string()),
            mvcc::Error::Corrupt(error) => Error::Storage(error.to_string()),
        }
    }
}

impl<V: std::fmt::Display> From<mvcc::ApplyError<V>> for Error {
    fn from(error: mvcc::ApplyError<V>) -> Error {
        match error {
            mvcc::ApplyError::KeyNotFound => Error::KeyNotFound,
            mvcc::ApplyError::LeaseNotFound => Error::LeaseNotFound,
            mvcc::ApplyError::Read(error) => error.into(),
        }
    }
}

/// The header of a response inside a transaction, which has only a revision.
pub(crate) fn revision_only_header(revision: i64) -> Header {
    Header { revision, ..Header::default() }
}

pub(crate) fn range_reply(header: &Header, result: &mvcc::RangeResult) -> Bytes {
    let bytes: usize = result.kvs.iter().map(|kv| kv.len() + 8).sum();
    let mut writer = Writer::with_capacity(bytes + 64);
    write_range_response(&mut writer, header, result);
    writer.finish()
}

/// Writes the fields that follow the keys of a `RangeResponse`.
pub(crate) fn write_range_suffix(writer: &mut Writer, more: bool, count: i64) {
    writer.bool(3, more);
    writer.int(4, count);
}

fn write_range_response(writer: &mut Writer, header: &Header, result: &mvcc::RangeResult) {
    writer.header(header);
    for kv in &result.kvs {
        writer.message(2, kv);
    }
    write_range_suffix(writer, result.more, result.count);
}

/// A chunk of a RangeStream, except the last: only keys and values, one message deeper than in a
/// `RangeResponse`.
pub(crate) fn range_chunk(kvs: &[Bytes], head: Option<LengthPrefixFn>) -> Bytes {
    let bytes = kvs.iter().map(|kv| field_bytes(kv.len() as u64)).sum();
    let mut writer = Writer::with_prefix(head, field_bytes(bytes) as usize);
    let before = writer.len();

    writer.begin_message(1, bytes);
    for kv in kvs {
        writer.message(2, kv);
    }

    debug_assert_eq!((writer.len() - before) as u64, field_bytes(bytes), "the length of a chunk");
    writer.finish()
}

/// The last chunk of a RangeStream, which alone has the header and the count. `head` builds the
/// transport's length prefix.
pub(crate) fn range_last_chunk(
    header: &Header,
    result: &mvcc::RangeResult,
    head: Option<LengthPrefixFn>,
) -> Bytes {
    let inner = range_reply(header, result);
    let mut writer = Writer::with_prefix(head, field_bytes(inner.len() as u64) as usize);
    writer.message(1, &inner);
    writer.finish()
}

pub(crate) fn put_reply(header: &Header, result: &mvcc::PutResult) -> Bytes {
    let prev = result.prev_kv.as_ref().map_or(0, Bytes::len);
    let mut writer = Writer::with_capacity(prev + 64);
    write_put_response(&mut writer, header, result);
    writer.finish()
}

fn write_put_response(writer: &mut Writer, header: &Header, result: &mvcc::PutResult) {
    writer.header(header);
    if let Some(prev) = &result.prev_kv {
        writer.message(2, prev);
    }
}

pub(crate) fn delete_reply(header: &Header, result: &mvcc::DeleteResult) -> Bytes {
    let mut writer = Writer::with_capacity(64);
    write_delete_response(&mut writer, header, result);
    writer.finish()
}

fn write_delete_response(writer: &mut Writer, header: &Header, result: &mvcc::DeleteResult) {
    writer.header(header);
    writer.int(2, result.deleted);
    for kv in &result.prev_kvs {
        writer.message(3, kv);
    }
}

pub(crate) fn txn_reply(header: &Header, result: &mvcc::TxnResult) -> Bytes {
    let mut writer = Writer::with_capacity(64 + 64 * result.responses.len());
    write_txn_response(&mut writer, header, result);
    writer.finish()
}

/// Encodes the fields of a `TxnResponse` that precede its responses.
pub(crate) fn txn_prefix(header: &Header, succeeded: bool) -> Bytes {
    let mut writer = Writer::default();
    writer.header(header);
    writer.bool(2, succeeded);
    writer.finish()
}

/// Writes a `TxnResponse`. The numbers are the protobuf fields of it and of `ResponseOp`.
fn write_txn_response(writer: &mut Writer, header: &Header, result: &mvcc::TxnResult) {
    writer.header(header);
    writer.bool(2, result.succeeded);

    for response in &result.responses {
        writer.nested(3, |writer| match response {
            mvcc::OpResult::Range(range) => {
                writer.nested(1, |writer| {
                    write_range_response(writer, &revision_only_header(range.revision), range);
                });
            }
            mvcc::OpResult::Put(put) => {
                writer.nested(2, |writer| {
                    write_put_response(writer, &revision_only_header(put.revision), put);
                });
            }
            mvcc::OpResult::Delete(delete) => {
                writer.nested(3, |writer| {
                    write_delete_response(writer, &revision_only_header(delete.revision), delete);
                });
            }
            mvcc::OpResult::Txn(nested) => {
                // As in etcd, a nested transaction's header is empty.
                writer.nested(4, |writer| {
                    write_txn_response(writer, &revision_only_header(0), nested);
                });
            }
        });
    }
}

/// A reply that has only a header.
pub(crate) fn header_reply(header: &Header) -> Bytes {
    let mut writer = Writer::with_capacity(48);
    writer.header(header);
    writer.finish()
}

pub(crate) fn decode<M: Message + Default>(body: Bytes) -> Result<M, Error> {
    M::decode(body).map_err(|error| Error::Malformed(error.to_string()))
}
