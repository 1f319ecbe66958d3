//! Keeps a received database from being replaced.
//!
//! Two leaders may send a snapshot of the same index, and so of the same name. The files differ if
//! one leader has removed more compacted revisions. The node reads a database by its name, in
//! steps, so a replacement would make it install a mixture of both.

use std::cell::RefCell;
use std::collections::BTreeMap;

use norn_knobs::sometimes;
use norn_storage::{DiskRead, FileName};

/// The names that this process gives to databases, and whether each file has its name yet.
#[derive(Default)]
pub(crate) struct DatabaseClaims(RefCell<BTreeMap<FileName, bool>>);

#[derive(Debug, thiserror::Error)]
#[error("another database of this index has been received, and is still in use")]
pub(crate) struct DatabaseInUse;

impl DatabaseClaims {
    /// Claims a name before a database gets it. The claim lasts until the node removes the file.
    pub(crate) fn claim(&self, disk: &impl DiskRead, name: &FileName) -> Result<(), DatabaseInUse> {
        let mut claims = self.0.borrow_mut();
        let is_removed = |name: &FileName| matches!(disk.len(name), Ok(None));
        claims.retain(|name, is_stored| !(*is_stored && is_removed(name)));

        if claims.contains_key(name) {
            sometimes!("a second database arrives under a name that is in use");
            return Err(DatabaseInUse);
        }

        claims.insert(name.clone(), false);
        Ok(())
    }

    /// Reports whether the claimed database was stored. If it was not, the node never learns of it,
    /// so the claim ends here.
    pub(crate) fn complete(&self, name: &FileName, is_stored: bool) {
        let mut claims = self.0.borrow_mut();
        if is_stored {
            claims.insert(name.clone(), true);
        } else {
            claims.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_storage::{Disk, DiskOp, MemDisk};

    use super::*;

    #[test]
    fn name_is_taken_from_its_claim_until_its_file_is_removed() {
        let claims = DatabaseClaims::default();
        let mut disk = MemDisk::new();
        let file = FileName::new("1.snap.db");

        claims.claim(&disk, &file).unwrap();
        claims.claim(&disk, &file).unwrap_err();
        claims.claim(&disk, &FileName::new("2.snap.db")).unwrap();
        claims.complete(&file, false);

        // An earlier process has left this file, which may be damaged.
        disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
        claims.claim(&disk, &file).unwrap();
        claims.complete(&file, true);
        claims.claim(&disk, &file).unwrap_err();
        disk.execute(&DiskOp::Remove { file: file.clone() }).unwrap();
        claims.claim(&disk, &file).unwrap();
    }
}
