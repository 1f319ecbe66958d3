//! The file that names a member and its group. It is durable before the WAL exists.

use norn_storage::{Disk, DiskError, DiskOp, DiskRead, FileName};
use serde::{Deserialize, Serialize};

use super::protocol::{Group, Peer};
use crate::error::{Error, RestoreError};
use crate::recovery;

const FILE: &str = "member";
/// The version of this file, of the log's entries and of the snapshots' content.
const FORMAT: u8 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    pub member: Peer,
    pub group: Group,
}

#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("it is missing")]
    Missing,
    #[error("it is damaged")]
    Damaged,
    #[error("it has the format {0} of a later version")]
    Later(u8),
}

impl Identity {
    /// The only member of a new group.
    pub fn of_new_group(member: Peer, group_id: u64) -> Identity {
        Identity { group: Group { id: group_id, first_member: member.clone() }, member }
    }

    /// # Errors
    /// The disk has no member, or the file is damaged.
    pub fn read(disk: &impl DiskRead) -> Result<Identity, Error> {
        let file = FileName::new(FILE);
        if disk.len(&file)?.is_none() {
            let missing = Error::Identity { file: FILE, source: FileError::Missing.into() };
            let is_empty = recovery::check_is_empty(disk).is_ok();

            return Err(if is_empty { Error::NoMember } else { missing });
        }

        let content = disk.read_at(&file, 0, usize::MAX)?;
        Identity::decode(&content).map_err(|source| Error::Identity { file: FILE, source })
    }

    fn decode(content: &[u8]) -> Result<Identity, RestoreError> {
        let (body, crc) = content.split_last_chunk().ok_or(FileError::Damaged)?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
            return Err(FileError::Damaged.into());
        }

        match postcard::take_from_bytes(body)? {
            (FORMAT, rest) => Ok(postcard::from_bytes(rest)?),
            (format, _) => Err(FileError::Later(format).into()),
        }
    }

    pub(super) fn write(&self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let mut content = postcard::to_vec(&(FORMAT, self)).expect("plain data is encodable");
        content.extend(crc32c::crc32c(&content).to_le_bytes());

        let file = FileName::new("member.next");
        let ops = [
            DiskOp::Create { file: file.clone() },
            DiskOp::Write { file: file.clone(), offset: 0, data: content.into() },
            DiskOp::Sync { file: file.clone() },
            DiskOp::Close { file: file.clone() },
            DiskOp::Rename { from: file, to: FileName::new(FILE) },
            DiskOp::SyncDir { dir: FileName::new("") },
        ];
        ops.iter().try_for_each(|op| disk.execute(op))
    }
}
