//! Counts the parts of a transaction before it is decoded. Two bytes on the wire become hundreds in
//! memory, so a request within the limit of bytes could take more than the member has.

use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

use crate::Error;

/// The comparisons and operations of a transaction, nested ones included. A higher `--max-txn-ops`
/// raises it.
const ITEMS_MAX: usize = 65_536;
/// A transaction has a list of comparisons, and two of operations.
const LISTS: usize = 3;
/// The least that an item takes on the wire.
const ITEM_BYTES_MIN: usize = 2;

/// The number of the field for comparisons in `TxnRequest`.
const COMPARE: u32 = 1;
/// The number of the field for a nested transaction, in `RequestOp` and in `ResponseOp`.
pub(super) const NESTED_TXN: u32 = 4;

pub(super) fn check_count(request: &[u8], ops_max: usize) -> Result<(), Error> {
    let mut left = ITEMS_MAX.max(ops_max.saturating_mul(LISTS));
    if request.len() / ITEM_BYTES_MIN <= left {
        return Ok(());
    }

    let mut transactions = vec![request];
    while let Some(txn) = transactions.pop() {
        for (list, item) in embedded_messages(txn) {
            left = left.checked_sub(1).ok_or(Error::TooManyOps)?;

            if list != COMPARE {
                let nested = embedded_messages(item).filter(|(field, _)| *field == NESTED_TXN);
                transactions.extend(nested.map(|(_, txn)| txn).filter(|txn| !txn.is_empty()));
            }
        }
    }
    Ok(())
}

/// The fields that have a length, up to the first that is malformed. Decoding stops there too.
fn embedded_messages(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (field, wire_type) = decode_key(&mut message).ok()?;

            if wire_type == WireType::LengthDelimited {
                let len = prost::decode_length_delimiter(&mut message).ok()?;
                return Some((field, message.split_off(..len)?));
            }
            skip_field(wire_type, field, &mut message, DecodeContext::default()).ok()?;
        }
    })
}

#[cfg(test)]
mod tests {
    use norn_proto::etcdserverpb::request_op::Request;
    use norn_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
    use prost::Message as _;

    use super::*;

    fn txn_of(request: Option<Request>, count: usize) -> TxnRequest {
        TxnRequest { failure: vec![RequestOp { request }; count], ..TxnRequest::default() }
    }

    fn check(txn: &TxnRequest, ops_max: usize) -> Result<(), Error> {
        check_count(&txn.encode_to_vec(), ops_max)
    }

    #[test]
    fn items_of_all_levels_count() {
        let nest = |inner, count| txn_of(Some(Request::RequestTxn(inner)), count);
        let put = PutRequest { value: vec![0x12; 1 << 20].into(), ..PutRequest::default() };

        assert_eq!(check(&txn_of(Some(Request::RequestPut(put)), 1), 128), Ok(()));
        assert_eq!(check(&txn_of(None, ITEMS_MAX + 1), 128), Err(Error::TooManyOps));
        assert_eq!(check(&txn_of(None, ITEMS_MAX + 1), ITEMS_MAX + 1), Ok(()));

        assert_eq!(check(&nest(txn_of(None, 255), 256), 128), Ok(()));
        assert_eq!(check(&nest(nest(txn_of(None, 41), 41), 41), 128), Err(Error::TooManyOps));
    }
}
