//! The file that names a member and its group. It is written before the WAL, and gets its name
//! afterwards. So a directory that has it and no WAL is damaged.

use norn_storage::{Disk, DiskError, DiskOp, DiskRead, FileName};
use serde::{Deserialize, Serialize};

use super::protocol::{Group, Peer};
use crate::error::{Error, RestoreError};
use crate::recovery;

const FILE: &str = "member";
const PREPARED_FILE: &str = "member.next";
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
        let has_files = recovery::check_is_empty(disk).is_err();

        let file = match disk.len(&FileName::new(PREPARED_FILE))? {
            _ if Identity::exists(disk)? => FileName::new(FILE),
            _ if !has_files => return Err(Error::NoMember),
            Some(_) => FileName::new(PREPARED_FILE),
            None => return Err(Error::Identity { file: FILE, source: FileError::Missing.into() }),
        };

        let content = disk.read_at(&file, 0, usize::MAX)?;
        Identity::decode(&content).map_err(|source| Error::Identity { file: FILE, source })
    }

    pub(super) fn exists(disk: &impl DiskRead) -> Result<bool, DiskError> {
        Ok(disk.len(&FileName::new(FILE))?.is_some())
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

    /// Writes the file under its temporary name.
    pub(super) fn prepare(&self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let mut content = postcard::to_vec(&(FORMAT, self)).expect("plain data is encodable");
        content.extend(crc32c::crc32c(&content).to_le_bytes());

        let file = FileName::new(PREPARED_FILE);
        let ops = [
            DiskOp::Create { file: file.clone() },
            DiskOp::Write { file: file.clone(), offset: 0, data: content.into() },
            DiskOp::Sync { file: file.clone() },
            DiskOp::Close { file },
            DiskOp::SyncDir { dir: FileName::new("") },
        ];
        ops.iter().try_for_each(|op| disk.execute(op))
    }

    /// Gives a prepared file its name, once the WAL exists.
    pub(super) fn complete(disk: &mut impl Disk) -> Result<(), DiskError> {
        if !Identity::exists(disk)? {
            let (from, to) = (FileName::new(PREPARED_FILE), FileName::new(FILE));
            disk.execute(&DiskOp::Rename { from, to })?;
        }

        disk.execute(&DiskOp::SyncDir { dir: FileName::new("") })
    }
}
