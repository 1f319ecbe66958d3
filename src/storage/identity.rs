//! The `identity` file of a revision log: its member, its cluster, and the newest synced record of
//! its WAL. With it, startup detects a WAL that is missing, truncated, outdated or another
//! member's.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `NORNIDN1` |
//! | 8 | 8 | member id |
//! | 16 | 8 | cluster id |
//! | 24 | 8 | sequence of the WAL segment |
//! | 32 | 8 | offset of the record in it |
//! | 40 | 4 | running checksum of the record |
//! | 44 | 4 | CRC-32C of bytes 0..44 |
//!
//! The file is overwritten in place and needs no sync. Every version names a record that was
//! synced, so an older version only makes the check at startup weaker.

use bytes::{Buf, BufMut, BytesMut};
use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::disk::{DiskError, DiskOp, DiskRead, FileName};
use crate::wal::WalMark;

/// Name of the file in the directory of the revision log.
pub const FILE: &str = "identity";

const MAGIC: [u8; 8] = *b"NORNIDN1";
const BYTES: usize = 48;

/// Content of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Identity {
    /// The member that owns the revision log.
    pub member_id: u64,
    /// That member's cluster.
    pub cluster_id: u64,
    /// A WAL record that is known to be synced.
    pub synced: WalMark,
}

impl Identity {
    /// Creates the contents of an identity file.
    pub fn new(member_id: u64, cluster_id: u64, synced: WalMark) -> Identity {
        Identity { member_id, cluster_id, synced }
    }

    /// Reads the file in `dir`. `None`: it is absent or damaged.
    pub fn read(disk: &dyn DiskRead, dir: &FileName) -> Result<Option<Identity>, DiskError> {
        let file = dir.join(FILE);
        if disk.len(&file)? != Some(BYTES as u64) {
            return Ok(None);
        }

        let bytes = match disk.read_at(&file, 0, BYTES) {
            Err(error) if error.is_media_error() => return Ok(None),
            read => read?,
        };
        if bytes.len() != BYTES {
            return Ok(None);
        }
        let Some(mut body) = bytes.strip_prefix(&MAGIC) else { return Ok(None) };

        let member_id = body.get_u64_le();
        let cluster_id = body.get_u64_le();
        let sequence = body.get_u64_le();
        let offset = body.get_u64_le();
        let crc = body.get_u32_le();
        if body.get_u32_le() != crc32c::crc32c(&bytes[..BYTES - 4]) {
            sometimes!("the identity file has a wrong CRC");
            return Ok(None);
        }

        let synced = WalMark { sequence, offset, crc };
        Ok(Some(Identity { member_id, cluster_id, synced }))
    }

    /// Emits the creation of the file in `dir`, durably.
    pub fn create(&self, dir: &FileName, ops: &mut Vec<DiskOp>) {
        ops.push(DiskOp::Create { file: dir.join(FILE) });
        ops.push(self.update(dir));
        ops.push(DiskOp::Sync { file: dir.join(FILE) });
        ops.push(DiskOp::SyncDir { dir: dir.clone() });
    }

    /// The write that updates an existing file in `dir`.
    pub fn update(&self, dir: &FileName) -> DiskOp {
        let mut bytes = BytesMut::with_capacity(BYTES);
        bytes.put_slice(&MAGIC);
        for number in [self.member_id, self.cluster_id, self.synced.sequence, self.synced.offset] {
            bytes.put_u64_le(number);
        }
        bytes.put_u32_le(self.synced.crc);
        bytes.put_u32_le(crc32c::crc32c(&bytes));
        DiskOp::Write { file: dir.join(FILE), offset: 0, data: bytes.freeze() }
    }
}
