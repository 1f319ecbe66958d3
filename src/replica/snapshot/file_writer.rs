//! Writes a snapshot's file piece by piece, in the format of `norn_storage::snap_file`.
//!
//! The checksum and the two lengths come first, and are known last. So their varints are padded to
//! a fixed width, which protobuf allows, and are written at the end.

use bytes::Bytes;
use norn_raft::{Snapshot, codec};
use norn_storage::DiskOp;

use crate::snapshot_files::{self as files, CRC_TAG, DATA_TAG, SNAPSHOT_TAG, SYNC_INTERVAL_BYTES};

/// Enough for a file of 512 TiB.
const VARINT_BYTES: usize = 7;
const FIELD_BYTES: u64 = 1 + VARINT_BYTES as u64;
const HEAD_BYTES: u64 = 3 * FIELD_BYTES;

#[derive(Default)]
pub(crate) struct FileWriter {
    data_bytes: u64,
    data_crc: u32,
}

/// A file that is complete after its last operations, and still has its temporary name.
pub(crate) struct UnsyncedFile {
    pub(crate) bytes: u64,
    pub(crate) ops: Vec<DiskOp>,
}

impl FileWriter {
    pub(crate) fn create(ops: &mut Vec<DiskOp>) -> FileWriter {
        ops.push(DiskOp::Create { file: files::being_saved() });

        FileWriter::default()
    }

    /// The file of a state that is in memory as a whole.
    pub(crate) fn whole(snapshot: &Snapshot, data: Bytes) -> UnsyncedFile {
        let mut ops = Vec::new();
        let mut writer = FileWriter::create(&mut ops);

        writer.append(data, &mut ops);
        UnsyncedFile { bytes: writer.finish(snapshot, &mut ops), ops }
    }

    pub(crate) fn append(&mut self, mut data: Bytes, ops: &mut Vec<DiskOp>) {
        let file = files::being_saved();
        self.data_crc = crc32c::crc32c_append(self.data_crc, &data);

        while !data.is_empty() {
            let until_sync = SYNC_INTERVAL_BYTES - self.data_bytes % SYNC_INTERVAL_BYTES;
            let piece = data.split_to(data.len().min(until_sync as usize));

            let offset = HEAD_BYTES + self.data_bytes;
            self.data_bytes += piece.len() as u64;
            ops.push(DiskOp::Write { file: file.clone(), offset, data: piece });

            if self.data_bytes.is_multiple_of(SYNC_INTERVAL_BYTES) {
                ops.push(DiskOp::Sync { file: file.clone() });
            }
        }
    }

    /// Emits what surrounds the data, and returns the file's length. `snapshot` has no data.
    pub(crate) fn finish(self, snapshot: &Snapshot, ops: &mut Vec<DiskOp>) -> u64 {
        let FileWriter { data_bytes, data_crc } = self;
        let data_field = padded_field(DATA_TAG, data_bytes);
        let metadata = codec::encode_snapshot(snapshot);

        let crc = crc32c::crc32c(&data_field);
        let crc = crc32c::crc32c_combine(crc, data_crc, data_bytes as usize);
        let crc = crc32c::crc32c_append(crc, &metadata);

        let snapshot_bytes = FIELD_BYTES + data_bytes + metadata.len() as u64;
        let snapshot_field = padded_field(SNAPSHOT_TAG, snapshot_bytes);
        let head = [padded_field(CRC_TAG, crc.into()), snapshot_field, data_field].concat();

        for (offset, data) in [(HEAD_BYTES + data_bytes, metadata), (0, head.into())] {
            ops.push(DiskOp::Write { file: files::being_saved(), offset, data });
        }
        2 * FIELD_BYTES + snapshot_bytes
    }
}

fn padded_field(tag: u8, value: u64) -> [u8; FIELD_BYTES as usize] {
    std::array::from_fn(|at| match at {
        0 => tag,
        VARINT_BYTES => (value >> (7 * (at - 1))) as u8,
        _ => (value >> (7 * (at - 1))) as u8 | 0x80,
    })
}
