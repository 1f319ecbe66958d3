//! Empties the directory of a member that was removed and added again, so that it joins anew.
//!
//! The files are collected in `member/removed`, which then moves into quarantine. A start that
//! finds this directory completes the move before it reads anything else.

use norn_knobs::sometimes;
use norn_storage::{Disk, DiskError, DiskOp, FileName, quarantine};

use super::dir_entries::{IMAGE_PREFIX, is_directory, is_wal_file};
use crate::config::Config;

fn collecting_dir(config: &Config) -> FileName {
    config.rev_dir.parent().join("removed")
}

/// Records that the next start must move the member's files into quarantine.
///
/// # Errors
/// The disk fails.
pub fn mark_as_removed(disk: &mut dyn Disk, config: &Config) -> Result<(), DiskError> {
    let dir = collecting_dir(config);

    disk.execute(&DiskOp::MakeDir { dir: dir.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir: dir.parent() })
}

/// Moves the files of a member that [is marked](mark_as_removed) into quarantine for good, and
/// returns where they are. If the cluster was forced, they may hold writes that it lacks.
///
/// # Errors
/// The disk fails, or has no space for a WAL that is on another file system.
pub fn quarantine_if_removed(
    disk: &mut dyn Disk,
    config: &Config,
) -> Result<Option<FileName>, DiskError> {
    let collected = collecting_dir(config);

    // The inspection reports a directory that cannot be accessed.
    if !is_directory(disk, &collected).unwrap_or(false) {
        return Ok(None);
    }
    sometimes!("a start moves the files of a removed member into quarantine");

    let member = collected.parent();
    let staying = [&collected, &config.quarantine_dir(), &config.wal_dir].map(|dir| dir.clone());
    let is_of_directory =
        |name: &str| name == ".lock" || name == "lost+found" || name.starts_with(IMAGE_PREFIX);

    for name in disk.list(&member)? {
        let from = member.join(&name);
        if !staying.contains(&from) && !is_of_directory(&name) {
            disk.execute(&DiskOp::Rename { from, to: collected.join(&name) })?;
        }
    }
    move_wal(disk, &config.wal_dir, &collected.join("wal"))?;

    disk.execute(&DiskOp::SyncDir { dir: collected.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir: member })?;

    let name = |number| format!("removed-{number}-member");
    quarantine::keep(disk, &config.quarantine_dir(), &collected, name).map(Some)
}

/// Moves the files of the WAL, and leaves those of others.
fn move_wal(disk: &mut dyn Disk, from: &FileName, to: &FileName) -> Result<(), DiskError> {
    disk.execute(&DiskOp::MakeDir { dir: to.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir: to.parent() })?;

    for name in disk.list(from)? {
        let file = from.join(&name);
        if !is_wal_file(&name) {
            continue;
        }

        // A spare segment holds no entry.
        if name.ends_with(".tmp") {
            disk.execute(&DiskOp::Remove { file })?;
        } else if disk.execute(&DiskOp::Rename { from: file.clone(), to: to.join(&name) }).is_ok() {
            disk.execute(&DiskOp::SyncDir { dir: to.clone() })?;
        } else {
            // The WAL may be on another file system.
            quarantine::copy(disk, &file, 0, &to.join(&name))?;
            disk.execute(&DiskOp::Remove { file })?;
        }

        disk.execute(&DiskOp::SyncDir { dir: from.clone() })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use norn_storage::{DiskRead as _, MemDisk};

    use super::*;

    const FILES: [&str; 5] =
        ["lineage.json", "rev/checkpoint", "snap/peer-keys.json", "wal/1.wal", "wal/2.wal"];

    /// A disk that fails after `ops_left` operations.
    struct Interrupted<'a> {
        disk: &'a mut MemDisk,
        ops_left: usize,
    }

    impl norn_storage::DiskRead for Interrupted<'_> {
        fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
            self.disk.list(dir)
        }

        fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
            self.disk.len(file)
        }

        fn read_at(&self, file: &FileName, at: u64, len: usize) -> Result<bytes::Bytes, DiskError> {
            self.disk.read_at(file, at, len)
        }
    }

    impl Disk for Interrupted<'_> {
        fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
            let stopped = DiskError::NoSpace { file: FileName::new("") };
            self.ops_left = self.ops_left.checked_sub(1).ok_or(stopped)?;

            self.disk.execute(op)
        }

        fn submit(&mut self, _: norn_storage::DiskBatch) {
            unreachable!("a start submits no batch");
        }

        fn poll(&mut self) -> Option<norn_storage::Completion> {
            None
        }
    }

    fn marked_member(config: &Config) -> MemDisk {
        let mut disk = MemDisk::new();

        for name in FILES {
            let file = FileName::new(format!("member/{name}"));
            disk.execute(&DiskOp::MakeDir { dir: file.parent() }).unwrap();
            disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
            disk.execute(&DiskOp::Write { file, offset: 0, data: name.into() }).unwrap();
        }

        mark_as_removed(&mut disk, config).unwrap();
        disk
    }

    #[test]
    fn move_that_is_interrupted_at_any_step_is_completed_by_the_next_start() {
        let config = Config::offline();

        for ops_left in 0.. {
            let mut disk = marked_member(&config);
            let first =
                quarantine_if_removed(&mut Interrupted { disk: &mut disk, ops_left }, &config);
            quarantine_if_removed(&mut disk, &config).unwrap();

            for name in FILES {
                let kept = FileName::new(format!("member/quarantine/removed-1-member/{name}"));
                assert_eq!(disk.read_at(&kept, 0, 100).unwrap(), name, "after {ops_left} steps");
                assert_eq!(disk.len(&FileName::new(format!("member/{name}"))), Ok(None));
            }
            if first.is_ok() {
                break;
            }
        }
    }
}
