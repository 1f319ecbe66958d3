//! File corruption, for both tiers.
//!
//! The last writes of the WAL are spared: corruption there is indistinguishable from a write torn
//! by a power loss, and `docs/internals/data-safety.md` lists it as undetectable.

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_node::{Config, Node, Time};
use norn_storage::wal::{RecordKind, Wal};
use norn_storage::{Disk, DiskOp, DiskRead, FileName, MemDisk, identity};

use crate::machine::member_files::sealed_files;

const WAL: &str = "member/wal";
const STORE: &str = "member/rev";
const QUARANTINE: &str = "member/quarantine";
const SECTOR_BYTES: u64 = 512;

/// The corruption that was injected.
pub(crate) struct InjectedDamage {
    pub(crate) text: String,
    /// Whether the member may have lost acknowledged Raft state, and so may refuse to start. It
    /// must repair any other damage by itself.
    pub(crate) is_in_wal: bool,
}

/// Damages a disk. `None`: there is nothing to damage in the way that `draw` chooses.
pub(crate) fn inflict(disk: &MemDisk, draw: u64) -> Option<InjectedDamage> {
    let mut rng = Rng::new(draw);
    let kind = rng.below(10);
    if kind < 2 {
        return zero_synced_wal_sector(disk, &mut rng);
    }
    if kind == 2 {
        return remove_store(disk);
    }

    let files = sealed_files(disk);
    let file = files.get(rng.below(files.len().max(1) as u64) as usize)?.clone();
    let len = disk.len(&file).ok()?.filter(|len| *len > 0)?;
    let offset = rng.below(len);
    let bit = rng.below(8) as u8;
    let is_in_wal = file.parent().as_str() == WAL;

    let text = match kind {
        3 => {
            execute(disk, [DiskOp::Remove { file: file.clone() }])?;
            format!("removed {file}")
        }
        4 => {
            execute(disk, [DiskOp::SetLen { file: file.clone(), len: offset }])?;
            format!("cut {file} at byte {offset}")
        }
        5 | 6 => {
            if !disk.zero_sector(&file, offset) {
                return None;
            }
            format!("zeroed the sector with byte {offset} of {file}")
        }
        _ => {
            if !disk.flip_bit(&file, offset, bit) {
                return None;
            }
            format!("flipped bit {bit} of byte {offset} of {file}")
        }
    };
    Some(InjectedDamage { text, is_in_wal })
}

pub(crate) fn remove_store(disk: &MemDisk) -> Option<InjectedDamage> {
    let files = disk.list(&FileName::new(STORE)).ok()?;
    let removals =
        files.iter().map(|name| DiskOp::Remove { file: FileName::new(STORE).join(name) });
    // The identity file stays: it shows that Norn has run here.
    let is_identity = |op: &DiskOp| op.file().is_some_and(|file| file.base() == identity::FILE);
    execute(disk, removals.filter(|op| !is_identity(op)))?;
    Some(InjectedDamage { text: format!("removed the files of {STORE}"), is_in_wal: false })
}

/// Runs operations on the disk of a member that does not run. A failure leaves some of them done.
fn execute(disk: &MemDisk, ops: impl IntoIterator<Item = DiskOp>) -> Option<()> {
    let mut disk = disk.clone();
    let mut is_changed = false;
    for op in ops {
        is_changed |= disk.execute(&op).is_ok();
    }
    is_changed.then_some(())
}

/// Whether [`inflict`] changes only file contents, and so can be used while the member runs.
pub(crate) fn keeps_files(draw: u64) -> bool {
    !(2..=4).contains(&Rng::new(draw).below(10))
}

/// Zeroes a sector of the newest segment that several later writes follow.
fn zero_synced_wal_sector(disk: &MemDisk, rng: &mut Rng) -> Option<InjectedDamage> {
    // Offsets of the records that follow an entry and a state: each begins another write.
    let mut writes = Vec::new();
    let mut before = [RecordKind::Crc; 2];
    Wal::records(&disk.snapshot_image(), &FileName::new(WAL), &mut |record| {
        if record.kind == RecordKind::Crc {
            writes.clear();
        } else if before == [RecordKind::Entry, RecordKind::State] {
            writes.push((record.file, record.offset));
        }
        before = [before[1], record.kind];
        Ok(())
    })
    .ok()?;

    // The first record after a hole only provides the checksum for the next one.
    let (file, end) = writes.iter().nth_back(3)?;
    let sectors = end / SECTOR_BYTES;
    let offset = rng.below(sectors.max(1)) * SECTOR_BYTES;
    if sectors == 0 || !disk.zero_sector(file, offset) {
        return None;
    }

    let text = format!("zeroed the sector at byte {offset} of {file}");
    Some(InjectedDamage { text, is_in_wal: true })
}

/// Starts a member on a copy of its disk without the WAL, as after a wrong `--wal-dir`.
pub(crate) fn check_start_without_wal(disk: &MemDisk, config: &Config) -> CheckResult {
    let mut copy = disk.snapshot_image();
    if copy.len(&FileName::new(STORE).join(identity::FILE)).ok().flatten().is_none() {
        return Ok(());
    }

    let config = Config { wal_dir: FileName::new("elsewhere"), ..config.clone() };
    let reader = copy.reader();
    let before = copy.ops();
    let is_refused = Node::open(&mut copy, reader, config, Time::from_ms(1)).is_err();
    if is_refused && copy.ops() == before {
        return Ok(());
    }

    let detail = format!("refused: {is_refused}; {} disk operations", copy.ops() - before);
    Err(Failure::new("A start without the WAL is refused, and leaves the disk unchanged.", detail))
}

/// The file that a quarantined copy was made of, and the offset at which the copy begins in it.
fn original_of(copy: &FileName) -> Option<(FileName, u64)> {
    if let Some((prefixed_name, offset)) = copy.base().split_once(".from-byte-") {
        let (_, name) = prefixed_name.split_once('-')?;
        return Some((FileName::new(STORE).join(name), offset.parse().unwrap_or(0)));
    }

    let name = copy.as_str().strip_suffix(".broken")?;
    Some((FileName::new(name), 0))
}

/// Checks that the copies which a start has made of torn files have their original content.
pub(crate) fn check_quarantine(before: &MemDisk, after: &MemDisk) -> CheckResult {
    let read = |disk: &MemDisk, file: &FileName, offset| {
        let len = disk.len(file).ok().flatten().unwrap_or(0).saturating_sub(offset);
        disk.read_at(file, offset, len as usize).unwrap_or_default()
    };
    let new_files = |dir: &str| {
        let dir = FileName::new(dir);
        let old = before.list(&dir).unwrap_or_default();
        let new = after.list(&dir);
        let names = new.unwrap_or_default().into_iter().filter(|name| !old.contains(name));
        names.map(|name| dir.join(&name)).collect::<Vec<_>>()
    };

    for copy in [new_files(QUARANTINE), new_files(WAL)].concat() {
        let Some((file, offset)) = original_of(&copy) else { continue };

        // The start may have made the original itself, or only renamed an earlier copy.
        let existed = before.len(&file).is_ok_and(|len| len.is_some());
        if existed && read(after, &copy, 0) != read(before, &file, offset) {
            let detail = format!("{copy} differs from {file}");
            return Err(Failure::new("A quarantined file has its original content.", detail));
        }
    }
    Ok(())
}
