//! Restores a state from a snapshot's file piece by piece, so that the file is never in memory
//! beside it.

use bytes::Bytes;
use norn_raft::{Snapshot, codec};
use norn_storage::snap_file::SnapError;
use norn_storage::{DiskError, DiskRead, FileName};
use norn_words::read_varint;

use crate::encoding::{Pieces, Source};
use crate::error::Error;
use crate::snapshot_files::{CRC_TAG, DATA_TAG, SNAPSHOT_TAG};

/// Three tags, each with the longest varint.
const HEAD_BYTES_MAX: usize = 33;
/// Far more than the members of any group take.
const METADATA_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Restored<M> {
    pub(crate) state: M,
    /// The snapshot without its data.
    pub(crate) snapshot: Snapshot,
    pub(crate) file_bytes: u64,
}

struct Head {
    crc: u64,
    /// Where the bytes that the checksum covers begin, and where the state does.
    snapshot_at: usize,
    data_at: usize,
    data_bytes: usize,
}

struct FileSource<'a> {
    disk: &'a dyn DiskRead,
    file: &'a FileName,
    piece_bytes: usize,
    /// The end of the bytes that are consumed, and their checksum.
    offset: u64,
    crc: u32,
    error: Option<DiskError>,
}

/// Reads the file twice, because a state machine may abort on bytes that it has never written.
pub(crate) fn restore<M>(
    disk: &dyn DiskRead,
    file: &FileName,
    piece_bytes: usize,
    restore: impl FnOnce(&mut Pieces) -> Result<M, Error>,
) -> Result<Restored<M>, Error> {
    read(disk, file, piece_bytes, |_| Ok(()))?;

    read(disk, file, piece_bytes, restore)
}

/// A wrong checksum overrules the result of `restore`.
fn read<M>(
    disk: &dyn DiskRead,
    file: &FileName,
    piece_bytes: usize,
    restore: impl FnOnce(&mut Pieces) -> Result<M, Error>,
) -> Result<Restored<M>, Error> {
    let corrupt = |what| SnapError::Corrupt { file: file.clone(), what };

    let first_bytes = disk.read_at(file, 0, HEAD_BYTES_MAX)?;
    let file_bytes = disk.len(file)?.unwrap_or_default();
    let head =
        Head::parse(&first_bytes, file_bytes).ok_or_else(|| corrupt("not a snapshot file"))?;

    let crc = crc32c::crc32c(&first_bytes[head.snapshot_at..head.data_at]);
    let offset = head.data_at as u64;
    let mut source = FileSource { disk, file, piece_bytes, offset, crc, error: None };

    let mut pieces = Pieces::new(&mut source, head.data_bytes);
    let state = restore(&mut pieces);
    pieces.finish();

    source.error.map_or(Ok(()), Err)?;
    let metadata = disk.read_at(file, source.offset, METADATA_BYTES_MAX)?;
    if u64::from(crc32c::crc32c_append(source.crc, &metadata)) != head.crc {
        return Err(corrupt("checksum mismatch").into());
    }

    Ok(Restored { state: state?, snapshot: codec::decode_snapshot(metadata)?, file_bytes })
}

impl Head {
    fn parse(bytes: &[u8], file_bytes: u64) -> Option<Head> {
        let read_field = |at: usize, tag: u8| {
            let (value, len) = read_varint(bytes[at..].strip_prefix(&[tag])?).ok()?;
            Some((value, at + 1 + len))
        };

        let (crc, at) = read_field(0, CRC_TAG)?;
        let (snapshot_bytes, snapshot_at) = read_field(at, SNAPSHOT_TAG)?;
        // An empty state may lack its field.
        let (data_bytes, data_at) = read_field(snapshot_at, DATA_TAG).unwrap_or((0, snapshot_at));

        let is_complete = file_bytes.checked_sub(snapshot_at as u64) == Some(snapshot_bytes);
        let data_bytes =
            usize::try_from(data_bytes).ok().filter(|_| data_bytes < snapshot_bytes)?;
        is_complete.then_some(Head { crc, snapshot_at, data_at, data_bytes })
    }
}

impl Source for FileSource<'_> {
    fn advance(&mut self, consumed: &[u8], len: usize) -> Bytes {
        self.crc = crc32c::crc32c_append(self.crc, consumed);
        self.offset += consumed.len() as u64;

        if len == 0 {
            return Bytes::new();
        }

        let piece = self.disk.read_at(self.file, self.offset, len.max(self.piece_bytes));
        piece.map_err(|error| self.error = Some(error)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use norn_raft::{Index, Term};
    use norn_storage::{Disk as _, DiskOp, MemDisk, snap_file};
    use proptest::prelude::*;

    use super::*;
    use crate::snapshot::file_writer::FileWriter;
    use crate::snapshot_files as files;

    fn snapshot() -> Snapshot {
        Snapshot { index: Index(300), term: Term(2), ..Snapshot::default() }
    }

    fn disk_with(content: Bytes) -> MemDisk {
        let mut disk = MemDisk::new();
        let file = files::being_saved();

        disk.execute(&DiskOp::MakeDir { dir: files::dir() }).unwrap();
        disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
        disk.execute(&DiskOp::Write { file, offset: 0, data: content }).unwrap();
        disk
    }

    /// Reads the data in steps, and panics like a type that does not know it.
    fn read(content: Bytes, piece_bytes: usize, expected: &[u8]) -> Result<Snapshot, Error> {
        let restored = restore(&disk_with(content), &files::being_saved(), piece_bytes, |pieces| {
            for part in expected.chunks(7) {
                assert_eq!(pieces.take(part.len()).unwrap(), part);
            }
            Ok(())
        });

        restored.map(|restored| restored.snapshot)
    }

    fn write(data: &[u8]) -> Bytes {
        let mut disk = disk_with(Bytes::new());
        let file = FileWriter::whole(&snapshot(), data.to_vec().into());
        file.ops.iter().for_each(|op| disk.execute(op).unwrap());

        let content = disk.read_at(&files::being_saved(), 0, usize::MAX).unwrap();
        assert_eq!(content.len() as u64, file.bytes);
        content
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        /// The twin is `snap_file`, which has the whole file in memory.
        #[test]
        fn pieces_have_the_format_of_a_whole_file(data: Vec<u8>, piece_bytes in 1..40_usize) {
            let with_data = Snapshot { data: data.clone().into(), ..snapshot() };

            let encoded = snap_file::decode(&files::being_saved(), &write(&data)).unwrap();
            prop_assert_eq!(&codec::decode_snapshot(encoded).unwrap(), &with_data);

            for content in [write(&data), snap_file::encode(&codec::encode_snapshot(&with_data))] {
                prop_assert_eq!(read(content, piece_bytes, &data).unwrap(), snapshot());
            }
        }

        #[test]
        fn any_damage_is_that_of_the_file(data: Vec<u8>, at: prop::sample::Index, bit in 0..8_u8) {
            let mut flipped = write(&data).to_vec();
            let shortened = flipped[..at.index(flipped.len())].to_vec();
            *at.get_mut(&mut flipped) ^= 1_u8 << bit;

            for content in [flipped, shortened] {
                let result = read(content.into(), 16, &data);
                prop_assert!(matches!(result, Err(Error::SnapshotFile(_))), "{result:?}");
            }
        }
    }
}
