//! Media faults of the simulated disk: bit rot, unreadable sectors and misdirected writes.

use crate::disk::{DiskError, DiskOp, FileName};

use super::{MemDisk, injected_error, pages::Pages, tree::FileTree};

const SECTOR: u64 = 512;

/// A planned misdirected write.
#[derive(Clone, Debug)]
pub struct MisdirectedWrite {
    /// Number of the write, among those to files below `dir`. 1 is the next one.
    pub nth: u64,
    /// Only writes to files under this directory are counted.
    pub dir: FileName,
    /// The file that receives the write instead. If it is gone, the write hits a wrong sector of
    /// its own file.
    pub to: FileName,
    /// The target sector, modulo the file's number of sectors.
    pub sector: u64,
}

#[derive(Default)]
pub(super) struct MediaFaults {
    reads: u64,
    fail_read_at: Option<u64>,
    unreadable: Option<FileName>,
    planned_misdirect: Option<MisdirectedWrite>,
    misdirect_report: Option<String>,
}

impl MediaFaults {
    /// Clears all planned and active faults. The report of a misdirected write is kept.
    pub(super) fn clear(&mut self) {
        *self = MediaFaults {
            reads: self.reads,
            misdirect_report: self.misdirect_report.take(),
            ..MediaFaults::default()
        };
    }

    /// Counts a read of `file`, and fails it if the file is unreadable.
    pub(super) fn read(&mut self, file: &FileName) -> Result<(), DiskError> {
        self.reads += 1;
        if self.fail_read_at == Some(self.reads) {
            self.unreadable = Some(file.clone());
        }

        if self.unreadable.as_ref() == Some(file) {
            Err(injected_error(file, "read"))
        } else {
            Ok(())
        }
    }

    /// Counts `op` towards the planned misdirected write. If that write is due, records a report
    /// and returns the operation to run instead.
    pub(super) fn misdirect(&mut self, op: &DiskOp, tree: &FileTree) -> Option<DiskOp> {
        let DiskOp::Write { file, offset, data } = op else { return None };
        let plan = self.planned_misdirect.as_mut()?;
        let below_dir = file.as_str().strip_prefix(plan.dir.as_str())?;
        if !below_dir.starts_with('/') {
            return None;
        }

        plan.nth -= 1;
        if plan.nth > 0 {
            return None;
        }

        // The write lands in another file, or at least in another sector of its own file.
        let plan = self.planned_misdirect.take()?;
        let to = if tree.bytes(&plan.to).is_some() { plan.to } else { file.clone() };
        let sectors = tree.bytes(&to).map_or(0, Pages::len).div_ceil(SECTOR).max(1);
        let mut sector = plan.sector % sectors;
        if to == *file && sector == offset / SECTOR {
            sector += 1;
        }

        let at = sector * SECTOR + offset % SECTOR;
        let len = data.len();
        self.misdirect_report =
            Some(format!("{len} bytes for {file} at {offset} went to {to} at {at}"));
        Some(DiskOp::Write { file: to, offset: at, data: data.clone() })
    }
}

impl MemDisk {
    /// Flips a bit on the medium, synced or not. Returns false if the file is not that long.
    pub fn flip_bit(&self, file: &FileName, offset: u64, bit: u8) -> bool {
        self.state().tree.flip_bit(file, offset, bit)
    }

    /// Zeroes the sector that holds `offset` on the medium. Returns false if that changes nothing.
    pub fn zero_sector(&self, file: &FileName, offset: u64) -> bool {
        let start = offset / SECTOR * SECTOR;
        let tree = &mut self.state().tree;
        let bytes = tree.bytes(file).map(|pages| pages.read(start, SECTOR as usize));

        let mut is_changed = false;
        for (at, byte) in (start..).zip(bytes.unwrap_or_default()) {
            for bit in (0..8).filter(|bit| byte >> bit & 1 == 1) {
                is_changed |= tree.flip_bit(file, at, bit);
            }
        }
        is_changed
    }

    /// Fails the n-th read from now (1 is the next one), and all later reads of that file, until
    /// the next crash or kill.
    pub fn fail_read(&self, nth: u64) {
        let damage = &mut self.state().damage;
        damage.fail_read_at = Some(damage.reads + nth);
    }

    /// The file whose reads are failing.
    pub fn unreadable(&self) -> Option<FileName> {
        self.state().damage.unreadable.clone()
    }

    /// Misdirects one write, which still reports success. Its intended location keeps the old
    /// bytes.
    pub fn misdirect_write(&self, stray: MisdirectedWrite) {
        assert!(stray.nth > 0, "writes are counted from one");
        self.state().damage.planned_misdirect = Some(stray);
    }

    /// Takes the description of the misdirected write, once it has happened.
    pub fn take_misdirect_report(&self) -> Option<String> {
        self.state().damage.misdirect_report.take()
    }

    /// Clears read faults and any planned misdirected write.
    pub fn clear_media_faults(&self) {
        self.state().damage.clear();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::disk::{Disk, DiskRead};

    fn disk() -> (MemDisk, FileName, FileName) {
        let mut disk = MemDisk::new();
        let a = FileName::new("d/a");
        let b = FileName::new("b");

        disk.execute(&DiskOp::MakeDir { dir: FileName::new("d") }).unwrap();
        for file in [&a, &b] {
            disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
            let data = Bytes::from(vec![b'.'; 2 * SECTOR as usize]);
            disk.execute(&DiskOp::Write { file: file.clone(), offset: 0, data }).unwrap();
        }

        (disk, a, b)
    }

    #[test]
    fn file_stays_unreadable_until_restart() {
        let (mut disk, a, b) = disk();
        disk.fail_read(2);

        assert!(disk.read_at(&a, 0, 1).is_ok());
        let error = disk.read_at(&a, 0, 1).unwrap_err();
        assert_eq!(error.to_string(), "read d/a: injected");
        assert!(disk.read_at(&a, 7, 1).is_err());
        assert!(disk.read_at(&b, 0, 1).is_ok());
        assert_eq!(disk.unreadable(), Some(a.clone()));

        disk.kill(1);
        assert!(disk.read_at(&a, 0, 1).is_ok());
    }

    #[test]
    fn exactly_one_write_is_misdirected() {
        let (mut disk, a, b) = disk();
        let dir = FileName::new("d");
        disk.misdirect_write(MisdirectedWrite { nth: 2, dir, to: b.clone(), sector: 3 });

        let write = |file: &FileName, data: &'static [u8]| {
            let data = Bytes::from_static(data);
            DiskOp::Write { file: file.clone(), offset: 2, data }
        };
        for op in [write(&b, b"0"), write(&a, b"1"), write(&a, b"2"), write(&a, b"3")] {
            disk.execute(&op).unwrap();
        }

        let went = "1 bytes for d/a at 2 went to b at 514";
        assert_eq!(disk.take_misdirect_report().as_deref(), Some(went));
        assert_eq!(&disk.read_at(&a, 2, 1).unwrap()[..], b"3");
        assert_eq!(&disk.read_at(&b, 514, 1).unwrap()[..], b"2");
        assert_eq!(&disk.read_at(&b, 2, 1).unwrap()[..], b"0");
    }
}
