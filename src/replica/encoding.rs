//! The encoding of a service's values: MessagePack, with the names of fields and variants.
//!
//! MessagePack has one `nil` for `None` and `()`, and nothing for `Some`. So each `Some` around a
//! `nil` is written as the byte that MessagePack leaves unused. Types choose their human-readable
//! form, because serde demands that inside a tagged enum or a flattened struct.

mod decoder;
mod encoder;
mod input;
mod tokens;

use std::fmt::Display;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::decoder::Decoder;
use self::encoder::Encoder;
pub use self::encoder::Out;
pub(crate) use self::encoder::Sink;
use self::input::Lender;
pub use self::input::Pieces;
pub(crate) use self::input::Source;
use self::tokens::Tokens;
pub(crate) use self::tokens::variant_name;

/// The deepest nesting of a request or a result. Every container, variant and `Some` counts.
const VALUE_DEPTH_MAX: usize = 256;
/// The same for a state, which a host saves and restores on a large stack.
const STATE_DEPTH_MAX: usize = 2048;
/// Most requests and results fit into a buffer of this size, which then never grows.
const USUAL_VALUE_BYTES: usize = 64;

/// Why a value cannot be encoded.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EncodeError(String);

/// Why a value cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(String);

impl serde::ser::Error for EncodeError {
    fn custom<T: Display>(message: T) -> EncodeError {
        EncodeError(message.to_string())
    }
}

impl serde::de::Error for DecodeError {
    fn custom<T: Display>(message: T) -> DecodeError {
        DecodeError(message.to_string())
    }
}

/// Encodes a request or a result.
///
/// # Errors
/// The value nests too deeply, or its `Serialize` has failed.
pub fn encode_value(value: &impl Serialize) -> Result<Vec<u8>, EncodeError> {
    let mut bytes = Vec::with_capacity(USUAL_VALUE_BYTES);
    let mut out = Out::whole(&mut bytes);
    value.serialize(&mut Encoder::new(Some(&mut out), VALUE_DEPTH_MAX).without_digest())?;

    Ok(bytes)
}

/// The digest does not depend on the order within a map or a sequence, because serde writes a hash
/// set like a list. Stored data contains digests, so they must never change.
pub(crate) fn encode_with_digest(value: &impl Serialize) -> Result<(Vec<u8>, u64), EncodeError> {
    let mut bytes = Vec::with_capacity(USUAL_VALUE_BYTES);
    let mut out = Out::whole(&mut bytes);
    let digest = value.serialize(&mut Encoder::new(Some(&mut out), VALUE_DEPTH_MAX))?;

    Ok((bytes, digest))
}

/// Appends a state to `out`, if there is one. Returns its digest.
pub(crate) fn encode_state(
    state: &impl Serialize,
    out: Option<&mut Out>,
) -> Result<u64, EncodeError> {
    state.serialize(&mut Encoder::new(out, STATE_DEPTH_MAX))
}

/// Decodes the result of [`encode_value`].
///
/// # Errors
/// The bytes are those of another type, have a field that `T` lacks, or nest too deeply.
pub fn decode_value<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let mut decoder = Decoder::new(Tokens(bytes), VALUE_DEPTH_MAX);
    let value = decoder.decode()?;

    if !decoder.is_at_end() {
        return Err(DecodeError("further bytes follow the value".to_owned()));
    }

    // serde reads a tagged enum or a flattened struct from a buffer, and skips its unknown fields.
    if decoder.may_have_buffered() {
        let again = encode_value(&value).map_err(|error| DecodeError(error.0))?;
        tokens::check_has_all_fields(&again, bytes)?;
    }
    Ok(value)
}

/// Reads up to the state's end. The caller must compare its digest with the one that was saved.
pub(crate) fn decode_state<T: DeserializeOwned>(pieces: &mut Pieces) -> Result<T, DecodeError> {
    let lent = &bumpalo::Bump::new();

    Decoder::new(Lender { pieces, lent }, STATE_DEPTH_MAX).decode()
}

pub(crate) fn hash(seed: u64, bytes: &[u8]) -> u64 {
    twox_hash::XxHash64::oneshot(seed, bytes)
}

fn describe_depth(depth_max: usize) -> String {
    format!("the value nests deeper than the limit of {depth_max} levels")
}

#[cfg(test)]
mod tests;
