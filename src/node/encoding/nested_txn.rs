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

/// Depth up to which a client may nest transactions. Deeper ones are refused before anything
/// recurses into them. etcd's default limit on operations allows as many levels.
pub const TXN_DEPTH_MAX: usize = 128;
/// Depth up to which a transaction in the log is applied. etcd proposes deeper ones than Norn if
/// its `--max-txn-ops` is raised. Its decoder stops at 10,000 messages, and each level takes two.
pub(crate) const LOGGED_TXN_DEPTH_MAX: usize = 5_000;
/// The stack that a thread needs to decode, apply and drop any entry of the log. Each level of a
/// transaction takes a part, whose size depends on the compiler, so this has a wide margin.
pub const APPLY_STACK_BYTES: usize = 32 << 20;

/// Why bytes were not decoded as a transaction.
#[derive(Debug, PartialEq)]
pub(crate) enum TxnDecodeError {
    Malformed(DecodeError),
    TooDeep,
}

impl From<DecodeError> for TxnDecodeError {
    fn from(error: DecodeError) -> TxnDecodeError {
        TxnDecodeError::Malformed(error)
    }
}

impl From<TxnDecodeError> for Error {
    fn from(error: TxnDecodeError) -> Error {
        match error {
            TxnDecodeError::Malformed(error) => Error::Malformed(error.to_string()),
            TxnDecodeError::TooDeep => Error::TooManyOps,
        }
    }
}

/// Decodes a client's transaction, after counting its parts. `ops_max` is `--max-txn-ops`, or 0.
///
/// # Errors
/// It is malformed, has too many parts, or is nested too deeply.
pub fn decode_txn_request(body: Bytes, ops_max: usize) -> Result<TxnRequest, Error> {
    txn_items::check_count(&body, ops_max)?;
    Ok(decode(body, TXN_DEPTH_MAX)?)
}

/// Decodes the response to a transaction.
///
/// # Errors
/// It is malformed, or is nested too deeply.
pub fn decode_txn_response(body: Bytes) -> Result<TxnResponse, Error> {
    Ok(decode(body, TXN_DEPTH_MAX)?)
}

/// A message with lists of operations, each of which may be such a message again.
pub(crate) trait Nesting: Message + Default {
    type Op: Message + Default;

    /// The list of operations in this field, if it has one.
    fn ops(&mut self, field: u32) -> Option<&mut Vec<Self::Op>>;

    /// Changes the transaction in `op`, which replaces an operation of another kind.
    fn with_nested<R>(op: &mut Self::Op, change: impl FnOnce(&mut Self) -> R) -> R;
}

pub(crate) fn decode<T: Nesting>(body: Bytes, depth_max: usize) -> Result<T, TxnDecodeError> {
    let mut txn = T::default();
    merge_txn(&mut txn, body, depth_max)?;
    Ok(txn)
}

fn merge_txn<T: Nesting>(
    txn: &mut T,
    mut body: Bytes,
    levels_left: usize,
) -> Result<(), TxnDecodeError> {
    while body.has_remaining() {
        let (field, wire_type) = decode_key(&mut body)?;

        match txn.ops(field) {
            Some(ops) => {
                ops.push(decode_op::<T>(take_message(wire_type, &mut body)?, levels_left)?);
            }
            None => txn.merge_field(field, wire_type, &mut body, DecodeContext::default())?,
        }
    }
    Ok(())
}

fn decode_op<T: Nesting>(mut body: Bytes, levels_left: usize) -> Result<T::Op, TxnDecodeError> {
    let mut op = T::Op::default();

    while body.has_remaining() {
        let (field, wire_type) = decode_key(&mut body)?;

        if field == NESTED_TXN {
            let nested = take_message(wire_type, &mut body)?;
            let levels_left = levels_left.checked_sub(1).ok_or(TxnDecodeError::TooDeep)?;
            T::with_nested(&mut op, |txn| merge_txn(txn, nested, levels_left))?;
        } else {
            op.merge_field(field, wire_type, &mut body, DecodeContext::default())?;
        }
    }
    Ok(op)
}

/// Removes an embedded message from the start of `body`, without decoding it.
fn take_message(wire_type: WireType, body: &mut Bytes) -> Result<Bytes, DecodeError> {
    let mut message = Bytes::new();
    prost::encoding::bytes::merge(wire_type, &mut message, body, DecodeContext::default())?;
    Ok(message)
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
            assert_eq!(decode(changed.into(), TXN_DEPTH_MAX).ok(), expected, "{byte} at {at}");
        }
    }
}
