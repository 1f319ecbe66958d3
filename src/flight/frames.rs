//! The file format of a recording: a header with the format version, followed by frames with a
//! length and a checksum.

use bytes::{Buf as _, Bytes};

use crate::VERSION;

const MAGIC: &[u8; 8] = b"NORNFLY\n";
/// Size of a frame header: the length and the checksum.
pub(crate) const HEADER_BYTES: usize = 8;

/// Encodes the file header.
pub(crate) fn encode_file_header(build: &str) -> Vec<u8> {
    let mut head = MAGIC.to_vec();
    head.extend_from_slice(&VERSION.to_le_bytes());
    norn_words::encode(build, &mut head);
    head
}

/// Why a file of a recording cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("not a flight recorder file")]
    NotARecording,
    #[error(
        "recorded by {build}, in format {version}; this program reads format {VERSION}. Replay it \
         with norn-sim of that build"
    )]
    OtherVersion { build: String, version: u32 },
    #[error("damaged, or recorded by another build: {0}")]
    Invalid(#[from] norn_words::DecodeError),
}

/// Consumes the file header. Returns the build that recorded the file.
pub(crate) fn decode_file_header(from: &mut Bytes) -> Result<String, FormatError> {
    if from.len() < MAGIC.len() + 4 || from.split_to(MAGIC.len())[..] != MAGIC[..] {
        return Err(FormatError::NotARecording);
    }

    let version = from.get_u32_le();
    let build = norn_words::decode(from)?;
    if version != VERSION {
        return Err(FormatError::OtherVersion { build, version });
    }
    Ok(build)
}

/// Starts a frame. Returns the offset of its payload.
pub(crate) fn begin(out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(&[0; HEADER_BYTES]);
    out.len()
}

/// Completes the frame whose payload starts at `from`.
pub(crate) fn end(out: &mut [u8], from: usize) {
    let len = u32::try_from(out.len() - from).expect("a turn is smaller than 4 GB");
    let sum = crc32c::crc32c(&out[from..]);
    let head = u64::from(len) | u64::from(sum) << 32;
    out[from - HEADER_BYTES..from].copy_from_slice(&head.to_le_bytes());
}

/// Appends an empty frame, which marks the recording as complete.
pub(crate) fn append_end_marker(out: &mut Vec<u8>) {
    let from = begin(out);
    end(out, from);
}

/// Returns the next frame's payload, or `None` at the end of the file or at a torn frame.
pub(crate) fn next(from: &mut Bytes) -> Option<Bytes> {
    let number = |at: usize| Some(u32::from_le_bytes(from.get(at..at + 4)?.try_into().ok()?));
    let len = number(0)? as usize;
    let sum = number(4)?;
    let content = from.get(HEADER_BYTES..HEADER_BYTES.checked_add(len)?)?;
    if crc32c::crc32c(content) != sum {
        return None;
    }
    let _ = from.split_to(HEADER_BYTES);
    Some(from.split_to(len))
}
