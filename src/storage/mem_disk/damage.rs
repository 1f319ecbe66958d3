//! Damage of the simulated disk: bits that flip at rest, sectors that cannot be read, and a write
//! that lands in the wrong place.

use crate::disk::{DiskError, DiskOp, FileName};

use super::{MemDisk, io, pages::Pages, tree::Tree};

const SECTOR: u64 = 512;

/// A write that will land in the wrong place.
#[derive(Clone, Debug)]
pub struct Stray {
    /// Number of the write, among those to files below `dir`. 1 is the next one.
    pub nth: u64,
    pub dir: FileName,
    /// File that gets the write instead, and the sector in it, modulo the number of sectors there.
    /// If this file is gone, the write stays in its own file, in the wrong sector.
    pub to: FileName,
    pub sector: u64,
}

#[derive(Default)]
pub(super) struct Damage {
    reads: u64,
    fail_read_at: Option<u64>,
    unreadable: Option<FileName>,
    stray: Option<Stray>,
    strayed: Option<String>,
}

impl Damage {
    /// Drops all faults, planned or present. The report of a write that went astray stays.
    pub(super) fn forget(&mut self) {
        *self = Damage { reads: self.reads, strayed: self.strayed.take(), ..Damage::default() };
    }

    pub(super) fn read(&mut self, file: &FileName) -> Result<(), DiskError> {
        self.reads += 1;
        if self.fail_read_at == Some(self.reads) {
            self.unreadable = Some(file.clone());
        }
        if self.unreadable.as_ref() == Some(file) { Err(io(file, "read")) } else { Ok(()) }
    }

    /// The operation that the disk runs instead, if this is the write that goes astray.
    pub(super) fn misdirect(&mut self, op: &DiskOp, tree: &Tree) -> Option<DiskOp> {
        let DiskOp::Write { file, offset, data } = op else { return None };
        let stray = self.stray.as_mut().filter(|stray| {
            file.as_str().strip_prefix(stray.dir.as_str()).is_some_and(|rest| rest.starts_with('/'))
        })?;
        stray.nth -= 1;
        if stray.nth > 0 {
            return None;
        }
        let stray = self.stray.take()?;
        let to = if tree.bytes(&stray.to).is_some() { stray.to } else { file.clone() };
        let sectors = tree.bytes(&to).map_or(0, Pages::len).div_ceil(SECTOR).max(1);
        let mut sector = stray.sector % sectors;
        if to == *file && sector == offset / SECTOR {
            sector += 1;
        }
        let at = sector * SECTOR + offset % SECTOR;
        let len = data.len();
        self.strayed = Some(format!("{len} bytes for {file} at {offset} went to {to} at {at}"));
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

    /// Lets the n-th read from now fail (1 is the next one), and from then on every read of the
    /// same file, until the disk crashes or is killed.
    pub fn fail_read(&self, nth: u64) {
        let damage = &mut self.state().damage;
        damage.fail_read_at = Some(damage.reads + nth);
    }

    /// The file of which a read has failed, and fails from then on.
    pub fn unreadable(&self) -> Option<FileName> {
        self.state().damage.unreadable.clone()
    }

    /// Lets one write land in the wrong place, and count as done. Its right place keeps the old
    /// bytes.
    pub fn stray(&self, stray: Stray) {
        assert!(stray.nth > 0, "writes are counted from one");
        self.state().damage.stray = Some(stray);
    }

    /// Description of the write that went astray. Returned only once.
    pub fn take_strayed(&self) -> Option<String> {
        self.state().damage.strayed.take()
    }

    /// Repairs the disk: everything can be read again, and no write will go astray.
    pub fn mend(&self) {
        self.state().damage.forget();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::disk::{Disk, DiskRead};

    fn disk() -> (MemDisk, FileName, FileName) {
        let mut disk = MemDisk::new();
        let (a, b) = (FileName::new("d/a"), FileName::new("b"));
        disk.execute(&DiskOp::MakeDir { dir: FileName::new("d") }).unwrap();
        for file in [&a, &b] {
            disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
            let data = Bytes::from(vec![b'.'; 2 * SECTOR as usize]);
            disk.execute(&DiskOp::Write { file: file.clone(), offset: 0, data }).unwrap();
        }
        (disk, a, b)
    }

    #[test]
    fn a_file_stays_unreadable_until_the_disk_is_another() {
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
    fn one_write_goes_astray() {
        let (mut disk, a, b) = disk();
        let dir = FileName::new("d");
        disk.stray(Stray { nth: 2, dir, to: b.clone(), sector: 3 });
        let write = |file: &FileName, data: &'static [u8]| {
            let data = Bytes::from_static(data);
            DiskOp::Write { file: file.clone(), offset: 2, data }
        };
        for op in [write(&b, b"0"), write(&a, b"1"), write(&a, b"2"), write(&a, b"3")] {
            disk.execute(&op).unwrap();
        }
        let went = "1 bytes for d/a at 2 went to b at 514";
        assert_eq!(disk.take_strayed().as_deref(), Some(went));
        assert_eq!(&disk.read_at(&a, 2, 1).unwrap()[..], b"3");
        assert_eq!(&disk.read_at(&b, 514, 1).unwrap()[..], b"2");
        assert_eq!(&disk.read_at(&b, 2, 1).unwrap()[..], b"0");
    }
}
