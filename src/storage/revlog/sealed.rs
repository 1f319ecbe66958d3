//! Sealed files: a magic, a length and a checksum, followed by the body.

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::disk::{DiskOp, DiskRead, FileName};

use super::RevLogError;

pub(super) const HEADER_BYTES: usize = 24;

/// Header of a sealed file with this body.
fn header<'a>(magic: [u8; 8], parts: impl Iterator<Item = &'a Bytes>) -> Bytes {
    let mut len = 0;
    let mut crc = 0;
    for part in parts {
        len += part.len() as u64;
        crc = crc32c::crc32c_append(crc, part);
    }
    encode_header(magic, len, crc)
}

/// Header of a sealed file whose body has this length and checksum.
fn encode_header(magic: [u8; 8], len: u64, crc: u32) -> Bytes {
    let mut header = BytesMut::with_capacity(HEADER_BYTES);
    header.put_slice(&magic);
    header.put_u64_le(len);
    header.put_u32_le(crc);
    header.put_u32_le(crc32c::crc32c(&header));

    assert_eq!(header.len(), HEADER_BYTES, "length of the header of a sealed file");
    header.freeze()
}

/// Emits the creation and the sync of a sealed file whose body consists of `parts`. Returns the
/// length of the file.
pub(super) fn write(
    file: &FileName,
    magic: [u8; 8],
    parts: Vec<Bytes>,
    ops: &mut Vec<DiskOp>,
) -> u64 {
    let header = header(magic, parts.iter());

    ops.push(DiskOp::Create { file: file.clone() });
    let mut offset = 0;
    for data in std::iter::once(header).chain(parts) {
        let len = data.len() as u64;
        ops.push(DiskOp::Write { file: file.clone(), offset, data });
        offset += len;
    }

    ops.push(DiskOp::Sync { file: file.clone() });
    ops.push(DiskOp::Close { file: file.clone() });
    offset
}

/// Writes a sealed file incrementally, with the header last.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SealedWriter {
    file: FileName,
    /// Length of the body so far.
    bytes: u64,
    crc: u32,
}

impl SealedWriter {
    /// Emits the creation of the file.
    pub(super) fn create(file: FileName, ops: &mut Vec<DiskOp>) -> SealedWriter {
        ops.push(DiskOp::Create { file: file.clone() });
        SealedWriter { file, bytes: 0, crc: 0 }
    }

    /// Emits the write of the next chunk.
    pub(super) fn write(&mut self, data: Bytes, ops: &mut Vec<DiskOp>) {
        let offset = HEADER_BYTES as u64 + self.bytes;
        self.bytes += data.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, &data);
        ops.push(DiskOp::Write { file: self.file.clone(), offset, data });
    }

    /// Emits the header, which makes the file valid, and the sync. Returns the file's name and
    /// length.
    pub(super) fn finish(self, magic: [u8; 8], ops: &mut Vec<DiskOp>) -> (FileName, u64) {
        let data = encode_header(magic, self.bytes, self.crc);
        ops.push(DiskOp::Write { file: self.file.clone(), offset: 0, data });
        ops.push(DiskOp::Sync { file: self.file.clone() });
        ops.push(DiskOp::Close { file: self.file.clone() });
        (self.file, self.bytes + HEADER_BYTES as u64)
    }

    /// Closes the unfinished file. Returns its name, so that the caller can remove it.
    pub(super) fn abort(self, ops: &mut Vec<DiskOp>) -> FileName {
        ops.push(DiskOp::Close { file: self.file.clone() });
        self.file
    }
}

/// The body of a sealed file.
pub(super) fn read(
    disk: &dyn DiskRead,
    file: &FileName,
    magic: [u8; 8],
) -> Result<Bytes, RevLogError> {
    let mut body = Bytes::new();
    // Without a limit on the chunk size, the body arrives as one chunk.
    visit_body(disk, file, magic, usize::MAX, &mut |whole| body = whole)?;
    Ok(body)
}

/// Checks a sealed file, reading `chunk_bytes` at a time. The chunks go to `visit` unverified.
pub(super) fn visit_body(
    disk: &dyn DiskRead,
    file: &FileName,
    magic: [u8; 8],
    chunk_bytes: usize,
    visit: &mut dyn FnMut(Bytes),
) -> Result<(), RevLogError> {
    let corrupt = |offset, what| RevLogError::Corrupt { file: file.clone(), offset, what };
    let Some(len) = disk.len(file)? else {
        return Err(RevLogError::Missing { file: file.clone() });
    };

    let header = disk.read_at(file, 0, HEADER_BYTES)?;
    if header.len() < HEADER_BYTES {
        return Err(corrupt(0, "the file is too short"));
    }
    let word = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
    if header[..8] != magic || word(20) != crc32c::crc32c(&header[..20]) {
        return Err(corrupt(0, "damaged header"));
    }

    let body_len = u64::from(word(8)) | u64::from(word(12)) << 32;
    let mut at = HEADER_BYTES as u64;
    let mut crc = 0;
    if len.checked_sub(at) != Some(body_len) {
        return Err(corrupt(8, "the file does not have its length"));
    }

    while at < len {
        let left = usize::try_from(len - at).map_err(|_| corrupt(0, "the file is too long"))?;
        let wanted = left.min(chunk_bytes);
        let chunk = disk.read_at(file, at, wanted)?;
        if chunk.len() < wanted {
            return Err(corrupt(8, "the file does not have its length"));
        }
        at += chunk.len() as u64;
        crc = crc32c::crc32c_append(crc, &chunk);
        visit(chunk);
    }

    if crc != word(16) {
        return Err(corrupt(HEADER_BYTES as u64, "checksum mismatch"));
    }
    Ok(())
}
