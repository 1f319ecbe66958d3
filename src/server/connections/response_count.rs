//! Reads the key count of an encoded response without decoding its keys.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The field `count` of a `RangeResponse`.
pub(crate) fn range_count(response: &[u8]) -> i64 {
    integer_field(response, 4).unwrap_or(0)
}

/// The field `deleted` of a `DeleteRangeResponse`.
pub(crate) fn deleted_count(response: &[u8]) -> i64 {
    integer_field(response, 2).unwrap_or(0)
}

/// Whether a `TxnResponse` has `succeeded`.
pub(crate) fn has_succeeded(response: &[u8]) -> bool {
    integer_field(response, 2).is_some_and(|value| value != 0)
}

fn integer_field(mut message: &[u8], number: u32) -> Option<i64> {
    loop {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        if (tag, wire_type) == (number, WireType::Varint) {
            return decode_varint(&mut message).ok().map(u64::cast_signed);
        }
        skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
    }
}
