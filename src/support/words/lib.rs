//! What the sans-IO crates share to turn values into bytes: varints for stored data, SplitMix64,
//! and the encoding of a member's state in recordings.
//!
//! That encoding is postcard's. It is not for stored data: adding, removing or reordering a field
//! or a variant changes it. See `norn_flight::VERSION`.

mod image;
mod primitives;

use bytes::{Buf as _, Bytes};
use serde::de::DeserializeOwned;
use serde::{Deserialize as _, Deserializer, Serialize};

pub use image::Image;
pub use primitives::{
    VARINT_BYTES_MAX, VarintError, mix64, put_varint, read_varint, splitmix64, varint_len,
};

/// Stands between the name of a tool's output and the random part of its temporary name. A start
/// recognizes an unfinished restore by it, and etcd removes `db.tmp*`.
pub const TEMPORARY_INFIX: &str = ".tmp.norn-";

/// The bytes are not the encoding of the expected type.
pub type DecodeError =
    postcard::DeserializerError<postcard::UnexpectedEnd, std::convert::Infallible>;

/// Appends the encoding of a value.
pub fn encode(value: &(impl Serialize + ?Sized), out: &mut Vec<u8>) {
    postcard::to_extend(value, out).expect("every length is known");
}

/// Decodes a value from the front of `from`.
///
/// # Errors
/// The bytes are not a valid encoding of this type.
pub fn decode<T: DeserializeOwned>(from: &mut Bytes) -> Result<T, DecodeError> {
    let (value, rest) = postcard::take_from_bytes(from)?;

    from.advance(from.len() - rest.len());
    Ok(value)
}

/// A string constant in a recorded type. serde would borrow a plain `&str` from its input, so such
/// a field has this type and is decoded by [`leak_str`].
pub type StaticStr = &'static str;

/// Decodes a string, and leaks it. A recording has only a handful, which describe failed actions.
///
/// # Errors
/// The input is not a string.
pub fn leak_str<'de, D: Deserializer<'de>>(deserializer: D) -> Result<StaticStr, D::Error> {
    Ok(String::deserialize(deserializer)?.leak())
}
