//! The disk operations of a start that found the disk full. A member starts all the same, but in
//! another state, so they are inputs that a replay needs.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use bytes::Bytes;
use norn_storage::{Completion, Disk, DiskBatch, DiskError, DiskOp, DiskRead, FileName};

/// The file of a part with the numbers of those operations, one per line. Usually absent.
const FULL_DISK_FILE: &str = "full-disk";

/// The disk on which a node is opened. It numbers the operations.
pub struct StartupDisk<'a> {
    disk: &'a mut dyn Disk,
    executed: u64,
    /// The operations that have failed for lack of space, or that must.
    without_space: BTreeSet<u64>,
}

impl<'a> StartupDisk<'a> {
    /// Passes everything on, for [`Recorder::record_startup`](crate::Recorder::record_startup).
    pub fn new(disk: &'a mut dyn Disk) -> StartupDisk<'a> {
        StartupDisk { disk, executed: 0, without_space: BTreeSet::new() }
    }

    pub(crate) fn load(disk: &'a mut dyn Disk, part: &Path) -> io::Result<StartupDisk<'a>> {
        let text = match fs::read_to_string(part.join(FULL_DISK_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            result => result?,
        };
        let numbers = text.lines().map(|line| line.parse().map_err(io::Error::other));
        Ok(StartupDisk { without_space: numbers.collect::<io::Result<_>>()?, ..Self::new(disk) })
    }

    pub(crate) fn save(&self, part: &Path) -> io::Result<()> {
        if self.without_space.is_empty() {
            return Ok(());
        }
        let lines = self.without_space.iter().map(|number| format!("{number}\n"));
        fs::write(part.join(FULL_DISK_FILE), lines.collect::<String>())
    }
}

impl DiskRead for StartupDisk<'_> {
    fn list(&self, dir: &FileName) -> Result<Vec<String>, DiskError> {
        self.disk.list(dir)
    }

    fn len(&self, file: &FileName) -> Result<Option<u64>, DiskError> {
        self.disk.len(file)
    }

    fn read_at(&self, file: &FileName, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.disk.read_at(file, offset, len)
    }
}

impl Disk for StartupDisk<'_> {
    fn execute(&mut self, op: &DiskOp) -> Result<(), DiskError> {
        self.executed += 1;
        if self.without_space.contains(&self.executed) {
            let file = op.file().cloned().unwrap_or_else(|| FileName::new("member"));
            return Err(DiskError::NoSpace { file });
        }

        let result = self.disk.execute(op);
        if let Err(DiskError::NoSpace { .. }) = result {
            self.without_space.insert(self.executed);
        }
        result
    }

    fn submit(&mut self, batch: DiskBatch) {
        self.disk.submit(batch);
    }

    fn poll(&mut self) -> Option<Completion> {
        self.disk.poll()
    }
}

#[cfg(test)]
mod tests {
    use norn_storage::MemDisk;

    use super::*;

    #[test]
    fn replay_finds_no_space_where_the_start_found_none() {
        let file = FileName::new("file");
        let write =
            |len| DiskOp::Write { file: file.clone(), offset: 0, data: vec![1; len].into() };
        let ops = [DiskOp::Create { file: file.clone() }, write(100), write(5)];
        let run = |disk: &mut StartupDisk<'_>| ops.each_ref().map(|op| disk.execute(op).is_ok());
        let mut small = MemDisk::new();
        let part = tempfile::tempdir().unwrap();
        small.limit_bytes(Some(10));
        let mut recorded = StartupDisk::new(&mut small);
        assert_eq!(run(&mut recorded), [true, false, true]);
        recorded.save(part.path()).unwrap();

        let mut large = MemDisk::new();
        assert_eq!(
            run(&mut StartupDisk::load(&mut large, part.path()).unwrap()),
            [true, false, true]
        );
    }
}
