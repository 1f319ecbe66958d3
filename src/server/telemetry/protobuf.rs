//! Finds fields in an encoded protobuf message without decoding it.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The length-delimited fields of a message, with their numbers, up to the first malformed one.
pub(crate) fn nested_fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (number, wire_type) = decode_key(&mut message).ok()?;
            if wire_type == WireType::LengthDelimited {
                let len = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
                let (field, rest) = message.split_at_checked(len)?;
                message = rest;
                return Some((number, field));
            }
            skip_field(wire_type, number, &mut message, DecodeContext::default()).ok()?;
        }
    })
}

/// The first length-delimited field with this number.
pub(crate) fn nested_field(message: &[u8], number: u32) -> Option<&[u8]> {
    let (_, field) = nested_fields(message).find(|(found, _)| *found == number)?;
    Some(field)
}
