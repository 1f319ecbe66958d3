//! The SETTINGS frame (RFC, section 6.5).

use crate::reason::{Http2Error, Reason};
use crate::window;

/// Maximum size of the HPACK dynamic table, in bytes.
pub const HEADER_TABLE_SIZE: u16 = 1;
/// Whether server push is allowed.
pub const ENABLE_PUSH: u16 = 2;
/// Maximum number of concurrent streams.
pub const MAX_CONCURRENT_STREAMS: u16 = 3;
/// Initial flow-control window of streams, in bytes.
pub const INITIAL_WINDOW_SIZE: u16 = 4;
/// Maximum size of a frame payload, in bytes.
pub const MAX_FRAME_SIZE: u16 = 5;
/// Maximum size of a header list, in bytes.
pub const MAX_HEADER_LIST_SIZE: u16 = 6;

const SETTING_BYTES: usize = 6;
const FRAME_SIZES: std::ops::RangeInclusive<u32> = 1 << 14..=(1 << 24) - 1;

/// Parses a SETTINGS payload into identifiers and values.
///
/// # Errors
/// The frame has the wrong size, or a value is out of range.
pub fn read(payload: &[u8]) -> Result<impl Iterator<Item = (u16, u32)>, Http2Error> {
    let (settings, rest) = payload.as_chunks::<SETTING_BYTES>();
    if !rest.is_empty() {
        return Err(Http2Error::Connection(Reason::FrameSizeError));
    }

    let settings = settings
        .iter()
        .map(|[a, b, value @ ..]| (u16::from_be_bytes([*a, *b]), u32::from_be_bytes(*value)));
    for (setting, value) in settings.clone() {
        let reason = match setting {
            ENABLE_PUSH if value > 1 => Reason::ProtocolError,
            INITIAL_WINDOW_SIZE if value > window::BYTES_MAX => Reason::FlowControlError,
            MAX_FRAME_SIZE if !FRAME_SIZES.contains(&value) => Reason::ProtocolError,
            _ => continue,
        };
        return Err(Http2Error::Connection(reason));
    }
    Ok(settings)
}

/// Encodes identifiers and values as a SETTINGS payload.
pub fn write(settings: &[(u16, u32)]) -> Vec<u8> {
    let encode =
        |(setting, value): &(u16, u32)| [&setting.to_be_bytes()[..], &value.to_be_bytes()].concat();
    settings.iter().flat_map(encode).collect()
}
