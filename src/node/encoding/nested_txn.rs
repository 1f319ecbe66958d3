//! Decodes transactions that are nested as deeply as etcd allows.
//!
//! prost stops at 100 levels of messages, which are 49 of transactions, and its limit can only be
//! removed altogether. So the levels are separated here, and prost decodes the fields of each.

use bytes::{Buf as _, Bytes};
use norn_proto::etcdserverpb::request_op::Request;
use norn_proto::etcdserverpb::response_op::Response;
use norn_proto::etcdserverpb::{RequestOp, ResponseOp, TxnRequest, TxnResponse};
use prost::encoding::{DecodeContext, WireType, decode_key};
use prost::{DecodeError, Message};

use super::txn_items::{self, NESTED_TXN};
use crate::Error;

/// Depth up to which transactions may be nested. Deeper ones are refused before anything recurses
/// into them. etcd's default limit on operations allows as many levels.
pub const TXN_DEPTH_MAX: usize = 128;

/// Decodes a client's transaction, after counting its parts. `ops_max` is `--max-txn-ops`, or 0.
///
/// # Errors
/// It is malformed, has too many parts, or is nested too deeply.
pub fn decode_txn_request(body: Bytes, ops_max: usize) -> Result<TxnRequest, Error> {
    txn_items::check_count(&body, ops_max)?;
    decode(body)
}

/// Decodes the response to a transaction.
///
/// # Errors
/// It is malformed, or is nested too deeply.
pub fn decode_txn_response(body: Bytes) -> Result<TxnResponse, Error> {
    decode(body)
}

/// A message with lists of operations, each of which may be such a message again.
pub(crate) trait Nesting: Message + Default {
    type Op: Message + Default;

    /// The list of operations in this field, if it has one.
    fn ops(&mut self, field: u32) -> Option<&mut Vec<Self::Op>>;

    /// Changes the transaction in `op`, which replaces an operation of another kind.
    fn with_nested<R>(op: &mut Self::Op, change: impl FnOnce(&mut Self) -> R) -> R;
}

pub(crate) fn decode<T: Nesting>(body: Bytes) -> Result<T, Error> {
    let mut txn = T::default();
    merge_txn(&mut txn, body, 0)?;
    Ok(txn)
}

fn merge_txn<T: Nesting>(txn: &mut T, mut body: Bytes, depth: usize) -> Result<(), Error> {
    if depth > TXN_DEPTH_MAX {
        return Err(Error::TooManyOps);
    }

    while body.has_remaining() {
        let (field, wire_type) = decode_key(&mut body).map_err(malformed)?;

        match txn.ops(field) {
            Some(ops) => ops.push(decode_op::<T>(take_message(wire_type, &mut body)?, depth)?),
            None => merge_field(txn, field, wire_type, &mut body)?,
        }
    }
    Ok(())
}

fn decode_op<T: Nesting>(mut body: Bytes, depth: usize) -> Result<T::Op, Error> {
    let mut op = T::Op::default();

    while body.has_remaining() {
        let (field, wire_type) = decode_key(&mut body).map_err(malformed)?;

        if field == NESTED_TXN {
            let nested = take_message(wire_type, &mut body)?;
            T::with_nested(&mut op, |txn| merge_txn(txn, nested, depth + 1))?;
        } else {
            merge_field(&mut op, field, wire_type, &mut body)?;
        }
    }
    Ok(op)
}

fn merge_field(
    message: &mut impl Message,
    field: u32,
    wire_type: WireType,
    body: &mut Bytes,
) -> Result<(), Error> {
    message.merge_field(field, wire_type, body, DecodeContext::default()).map_err(malformed)
}

/// Removes an embedded message from the start of `body`, without decoding it.
fn take_message(wire_type: WireType, body: &mut Bytes) -> Result<Bytes, Error> {
    let mut message = Bytes::new();
    prost::encoding::bytes::merge(wire_type, &mut message, body, DecodeContext::default())
        .map_err(malformed)?;
    Ok(message)
}

fn malformed(error: DecodeError) -> Error {
    Error::Malformed(error.to_string())
}

impl Nesting for TxnRequest {
    type Op = RequestOp;

    fn ops(&mut self, field: u32) -> Option<&mut Vec<RequestOp>> {
        match field {
            2 => Some(&mut self.success),
            3 => Some(&mut self.failure),
            _ => None,
        }
    }

    fn with_nested<R>(op: &mut RequestOp, change: impl FnOnce(&mut TxnRequest) -> R) -> R {
        let mut txn = match op.request.take() {
            Some(Request::RequestTxn(txn)) => txn,
            _ => TxnRequest::default(),
        };

        let result = change(&mut txn);
        op.request = Some(Request::RequestTxn(txn));
        result
    }
}

impl Nesting for TxnResponse {
    type Op = ResponseOp;

    fn ops(&mut self, field: u32) -> Option<&mut Vec<ResponseOp>> {
        (field == 3).then_some(&mut self.responses)
    }

    fn with_nested<R>(op: &mut ResponseOp, change: impl FnOnce(&mut TxnResponse) -> R) -> R {
        let mut txn = match op.response.take() {
            Some(Response::ResponseTxn(txn)) => txn,
            _ => TxnResponse::default(),
        };

        let result = change(&mut txn);
        op.response = Some(Response::ResponseTxn(txn));
        result
    }
}

#[cfg(test)]
mod tests {
    use norn_proto::etcdserverpb::{Compare, PutRequest};

    use super::*;

    fn nested(depth: usize) -> TxnRequest {
        let op = |request| RequestOp { request: Some(request) };
        let put = op(Request::RequestPut(PutRequest { key: "k".into(), ..Default::default() }));

        (0..depth).fold(TxnRequest::default(), |inner, _| TxnRequest {
            compare: vec![Compare { key: "c".into(), ..Default::default() }],
            success: vec![op(Request::RequestTxn(inner))],
            failure: vec![put.clone()],
        })
    }

    #[test]
    fn transactions_are_decoded_up_to_the_limit_of_depth() {
        let decode_at = |depth| decode_txn_request(nested(depth).encode_to_vec().into(), 0);

        assert_eq!(decode_at(TXN_DEPTH_MAX), Ok(nested(TXN_DEPTH_MAX)));
        assert_eq!(decode_at(TXN_DEPTH_MAX + 1), Err(Error::TooManyOps));
    }

    #[test]
    fn every_changed_byte_is_read_as_prost_reads_it() {
        let valid = nested(3).encode_to_vec();

        for (at, byte) in (0..valid.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut changed = valid.clone();
            changed[at] = byte;

            let expected = TxnRequest::decode(&changed[..]).ok();
            assert_eq!(decode(changed.into()).ok(), expected, "{byte} at {at}");
        }
    }
}
