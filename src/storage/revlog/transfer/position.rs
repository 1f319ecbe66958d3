//! A position in a transfer, by which its receiver proves what it has.

/// An offset in the segments of a transfer, with the CRC-32C of all bytes before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferPosition {
    /// The number of bytes before it, in all segments.
    pub offset: u64,
    /// The CRC-32C of those bytes.
    pub checksum: u32,
}

impl TransferPosition {
    /// Makes a position from its fields.
    pub fn new(offset: u64, checksum: u32) -> TransferPosition {
        TransferPosition { offset, checksum }
    }

    pub(super) fn advance(&mut self, bytes: &[u8]) {
        self.offset += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }

    /// The bytes that end a request, if this is the end of the segments.
    pub fn trailer(self) -> [u8; 4] {
        self.checksum.to_be_bytes()
    }
}
