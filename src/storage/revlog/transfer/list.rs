//! The name of a transfer, and the list of its segments.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::disk::{DiskRead, FileName};
use crate::revlog::RevLogError;
use crate::revlog::recover::corrupt;
use crate::revlog::segment::{SEGMENT_HEADER_BYTES, SegmentName};

const MAGIC: [u8; 8] = *b"NORNSEG1";
/// Bytes of the magic, the index and the nonce.
const HEADER_BYTES: usize = 24;
const CHECKSUM_BYTES: usize = 4;

/// Identifies a transfer of segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct TransferId {
    /// The applied index of the log that is sent.
    pub index: u64,
    /// A random number. Two leaders may send different logs with the same index.
    pub nonce: u64,
}

impl TransferId {
    /// Makes an ID from its fields.
    pub fn new(index: u64, nonce: u64) -> TransferId {
        TransferId { index, nonce }
    }

    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<TransferId> {
        let (index, nonce) = text.split_once('-')?;
        let index = u64::from_str_radix(index, 16).ok()?;
        let nonce = u64::from_str_radix(nonce, 16).ok()?;

        let id = TransferId { index, nonce };
        (id.to_string() == text).then_some(id)
    }

    /// The directory for the segments. It is a sibling of `log_dir`, which it will replace.
    pub fn dir(self, log_dir: &FileName) -> FileName {
        FileName::new(format!("{log_dir}.received-{self}"))
    }

    /// The inverse of [`TransferId::dir`], for the name of an entry beside `log_dir`.
    pub fn of_dir(log_dir: &FileName, name: &str) -> Option<TransferId> {
        let id = name.strip_prefix(log_dir.base())?.strip_prefix(".received-")?;

        TransferId::parse(id)
    }
}

impl fmt::Display for TransferId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.index, self.nonce)
    }
}

/// The segments of a transfer. The sender transmits this list before them, and the receiver stores
/// it once they are all durable.
///
/// | offset | bytes | field |
/// |---|---|---|
/// | 0 | 8 | magic `NORNSEG1` |
/// | 8 | 8 | applied index |
/// | 16 | 8 | nonce |
/// | 24 | 8 n | length of each segment |
/// | 24 + 8 n | 4 | CRC-32C of all bytes before |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentList {
    pub(super) id: TransferId,
    pub(super) lengths: Vec<u64>,
}

impl SegmentList {
    /// The most bytes that an encoded list may have. That suffices for 8 TiB of default segments.
    pub const ENCODED_BYTES_MAX: usize = 1 << 20;

    /// The transfer that the list belongs to.
    pub fn id(&self) -> TransferId {
        self.id
    }

    /// The sum of the segments' lengths.
    pub fn total_bytes(&self) -> u64 {
        self.lengths.iter().sum()
    }

    /// The name and the length of each segment, in the order in which they are sent.
    pub fn files(&self, log_dir: &FileName) -> Vec<(FileName, u64)> {
        let dir = self.id.dir(log_dir);
        let files = (0..).map(|number| SegmentName::appended(number).file(&dir));

        files.zip(self.lengths.iter().copied()).collect()
    }

    /// The list as it is sent and stored.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_slice(&MAGIC);
        out.put_u64_le(self.id.index);
        out.put_u64_le(self.id.nonce);
        for len in &self.lengths {
            out.put_u64_le(*len);
        }

        out.put_u32_le(crc32c::crc32c(&out));
        out.freeze()
    }

    /// Decodes a list. `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<SegmentList> {
        let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if body.len() <= HEADER_BYTES || crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
            return None;
        }

        let mut rest = body.strip_prefix(&MAGIC)?;
        let index = rest.get_u64_le();
        let nonce = rest.get_u64_le();

        let mut lengths = Vec::new();
        while rest.has_remaining() {
            let len = rest.try_get_u64_le().ok()?;
            // An offset in a segment has 32 bits.
            if len <= SEGMENT_HEADER_BYTES || len > u64::from(u32::MAX) {
                return None;
            }
            lengths.push(len);
        }

        Some(SegmentList { id: TransferId { index, nonce }, lengths })
    }

    /// Reads a stored list. `None`: the file is something else, such as a bbolt database.
    pub fn read(disk: &dyn DiskRead, file: &FileName) -> Result<Option<SegmentList>, RevLogError> {
        if disk.read_at(file, 0, MAGIC.len())? != MAGIC[..] {
            return Ok(None);
        }

        let bytes = disk.read_at(file, 0, SegmentList::ENCODED_BYTES_MAX)?;
        match SegmentList::decode(&bytes) {
            Some(list) => Ok(Some(list)),
            None => Err(corrupt(file, 0, "damaged list of segments")),
        }
    }
}
