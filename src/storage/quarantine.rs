//! Quarantine: files that are truncated or replaced are kept for the operator, within a bound.
//!
//! Entries of a quarantine directory are named `<number>-<original name>`, and the numbers ascend.
//! A store that may have the last copy of some writes is named `<reason>-<number>-<name>` or
//! `<number>-replaced-rev`, and only the operator removes it.
//! Copies of WAL segments stay beside the WAL, which may be on another file system. They end in
//! `.broken`, as in etcd.

use norn_knobs::Knob;

use crate::disk::{Disk, DiskError, DiskOp, DiskRead, FileName};

/// Maximum size of the earlier entries kept when a new one is added: half the default quota. The
/// newest entry is kept whatever its size.
pub(crate) const BYTES_MAX: u64 = 1 << 30;
/// Maximum number of entries. Most are the few unsynced bytes left by a power failure.
pub(crate) const ENTRIES_MAX: usize = 32;
/// Maximum number of WAL segment copies. Each has up to 64 MB, on a disk that may be small.
pub(crate) const WAL_COPIES_MAX: usize = 4;

/// The name of a store that a snapshot has replaced, which no limit applies to.
pub const REPLACED_STORE: &str = "replaced-rev";

const COPY_CHUNK_BYTES: Knob<usize> = Knob::new(1 << 20, 500..=4_000);

/// Returns the name in `dir` for a file or directory called `name`. Emits the creation of `dir`,
/// and the removal of the oldest entries beyond the limits.
pub fn reserve(
    disk: &dyn DiskRead,
    dir: &FileName,
    name: &str,
    ops: &mut Vec<DiskOp>,
) -> Result<FileName, DiskError> {
    let parse_entry = |name: String| {
        let (digits, _) = name.split_once('-')?;
        let number: u32 = digits.parse().ok()?;
        Some((number, name))
    };
    let mut entries: Vec<_> = disk.list(dir)?.into_iter().filter_map(parse_entry).collect();
    entries.sort_unstable();

    ops.push(DiskOp::MakeDir { dir: dir.clone() });
    ops.push(DiskOp::SyncDir { dir: dir.parent() });

    // From the newest entry backwards, everything beyond a limit is removed.
    let mut bytes = 0;
    let limited = entries.iter().filter(|(_, name)| !name.ends_with(REPLACED_STORE));
    for (newer_entries, (_, name)) in limited.rev().enumerate() {
        let mut removals = Vec::new();
        bytes += emit_removal(disk, &dir.join(name), &mut removals)?;
        if bytes > BYTES_MAX || newer_entries + 1 >= ENTRIES_MAX {
            ops.append(&mut removals);
        }
    }

    let number = entries.last().map_or(1, |(number, _)| u64::from(*number) + 1);
    Ok(dir.join(&format!("{number:06}-{name}")))
}

/// Moves a file or directory into the quarantine `dir`, durably. Returns its new name.
pub fn move_into(
    disk: &mut dyn Disk,
    dir: &FileName,
    file: &FileName,
) -> Result<FileName, DiskError> {
    move_into_as(disk, dir, file, file.base())
}

/// Like [`move_into`], with another `name` after the number.
pub fn move_into_as(
    disk: &mut dyn Disk,
    dir: &FileName,
    file: &FileName,
    name: &str,
) -> Result<FileName, DiskError> {
    let mut ops = Vec::new();
    let to = reserve(disk, dir, name, &mut ops)?;
    ops.iter().try_for_each(|op| disk.execute(op))?;

    rename(disk, file, to)
}

/// Like [`move_into`], for data that no limit applies to. It gets the `name` of the first free
/// number, which must not begin with a digit.
pub fn keep(
    disk: &mut dyn Disk,
    dir: &FileName,
    store: &FileName,
    name: fn(u64) -> String,
) -> Result<FileName, DiskError> {
    let taken = disk.list(dir)?;
    let name = (1..).map(name).find(|name| !taken.contains(name)).expect("a directory is finite");

    disk.execute(&DiskOp::MakeDir { dir: dir.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir: dir.parent() })?;
    rename(disk, store, dir.join(&name))
}

fn rename(disk: &mut dyn Disk, from: &FileName, to: FileName) -> Result<FileName, DiskError> {
    disk.execute(&DiskOp::Rename { from: from.clone(), to: to.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir: to.parent() })?;
    disk.execute(&DiskOp::SyncDir { dir: from.parent() })?;
    Ok(to)
}

/// Returns the name for a copy of a WAL segment. Emits the renaming of an earlier copy of the same
/// segment, and the removal of the oldest copies beyond the limit.
pub fn reserve_wal_copy(
    disk: &dyn DiskRead,
    segment: &FileName,
    ops: &mut Vec<DiskOp>,
) -> Result<FileName, DiskError> {
    let dir = segment.parent();
    let newest = format!("{}.broken", segment.base());
    // Byte order sorts the copies by segment, and a segment's numbered copies before its newest.
    let mut copies = disk.list(&dir)?;
    copies.retain(|name| name.contains(".wal.") && name.ends_with(".broken"));

    let number = |name: &String| {
        let digits =
            name.strip_prefix(segment.base())?.strip_prefix('.')?.strip_suffix(".broken")?;
        digits.parse::<u32>().ok()
    };
    let next = copies.iter().filter_map(number).max().map_or(1, |last| u64::from(last) + 1);

    let excess = (copies.len() + 1).saturating_sub(WAL_COPIES_MAX);
    for name in copies.drain(..excess) {
        ops.push(DiskOp::Remove { file: dir.join(&name) });
    }

    if copies.contains(&newest) {
        let to = FileName::new(format!("{segment}.{next:06}.broken"));
        ops.push(DiskOp::Rename { from: dir.join(&newest), to });
    }
    Ok(dir.join(&newest))
}

/// Copies a file from `offset` on, durably. A copy that does not fit is removed again.
pub fn copy(
    disk: &mut dyn Disk,
    from: &FileName,
    offset: u64,
    to: &FileName,
) -> Result<(), DiskError> {
    let copied = copy_bytes(disk, from, offset, to);
    if let Err(DiskError::NoSpace { .. }) = copied {
        disk.execute(&DiskOp::Remove { file: to.clone() })?;
    }
    copied
}

/// Copies `from`, beginning at byte `start`, into the new file `to`, and syncs the copy.
fn copy_bytes(
    disk: &mut dyn Disk,
    from: &FileName,
    start: u64,
    to: &FileName,
) -> Result<(), DiskError> {
    disk.execute(&DiskOp::Create { file: to.clone() })?;

    let mut offset = 0;
    loop {
        let data = disk.read_at(from, start + offset, COPY_CHUNK_BYTES.get())?;
        if data.is_empty() {
            break;
        }
        let len = data.len() as u64;
        disk.execute(&DiskOp::Write { file: to.clone(), offset, data })?;
        offset += len;
    }

    disk.execute(&DiskOp::Sync { file: to.clone() })?;
    disk.execute(&DiskOp::Close { file: to.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir: to.parent() })
}

/// Emits the removal of a file, or of a directory with its content. Returns their size in bytes.
fn emit_removal(
    disk: &dyn DiskRead,
    file: &FileName,
    ops: &mut Vec<DiskOp>,
) -> Result<u64, DiskError> {
    let bytes = match disk.len(file)? {
        Some(bytes) => bytes,
        None => {
            let mut total = 0;
            for name in disk.list(file)? {
                total += emit_removal(disk, &file.join(&name), ops)?;
            }
            total
        }
    };
    ops.push(DiskOp::Remove { file: file.clone() });
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mem_disk::MemDisk;

    fn create(disk: &mut MemDisk, file: &FileName, len: u64) {
        disk.execute(&DiskOp::MakeDir { dir: file.parent() }).unwrap();
        disk.execute(&DiskOp::Create { file: file.clone() }).unwrap();
        disk.execute(&DiskOp::SetLen { file: file.clone(), len }).unwrap();
    }

    #[test]
    fn the_oldest_entries_are_removed_beyond_the_count() {
        let mut disk = MemDisk::new();
        let dir = FileName::new("m/q");
        let file = FileName::new("m/f");
        create(&mut disk, &dir.join("notes of the operator"), 1);
        for _ in 0..ENTRIES_MAX + 3 {
            create(&mut disk, &file, 1);
            move_into(&mut disk, &dir, &file).unwrap();
        }

        let names = disk.list(&dir).unwrap();
        assert_eq!((names.len(), names[0].as_str()), (ENTRIES_MAX + 1, "000004-f"));
    }

    #[test]
    fn oversized_entry_is_kept_until_the_next() {
        let mut disk = MemDisk::new();
        let dir = FileName::new("m/q");
        let rev = FileName::new("m/rev");
        for (len, kept) in [(1, 1), (BYTES_MAX + 1, 2), (1, 1)] {
            create(&mut disk, &rev.join("segment"), len);
            let moved = move_into(&mut disk, &dir, &rev).unwrap();
            assert_eq!(disk.len(&moved.join("segment")), Ok(Some(len)));
            assert_eq!(disk.list(&dir).unwrap().len(), kept);
        }
    }

    #[test]
    fn kept_stores_outlast_every_limit() {
        let mut disk = MemDisk::new();
        let dir = FileName::new("m/q");
        let rev = FileName::new("m/rev");

        let kept = [BYTES_MAX + 1, 1].map(|len| {
            create(&mut disk, &rev.join("segment"), len);
            (keep(&mut disk, &dir, &rev, |number| format!("kept-{number}")).unwrap(), len)
        });
        create(&mut disk, &rev.join("segment"), BYTES_MAX + 1);
        let replaced = move_into_as(&mut disk, &dir, &rev, REPLACED_STORE).unwrap();

        for _ in 0..=ENTRIES_MAX {
            create(&mut disk, &rev.join("segment"), 1);
            move_into(&mut disk, &dir, &rev).unwrap();
        }

        for (store, len) in kept.into_iter().chain([(replaced, BYTES_MAX + 1)]) {
            assert_eq!(disk.len(&store.join("segment")), Ok(Some(len)));
        }
    }

    #[test]
    fn copies_of_a_segment_are_rotated() {
        let mut disk = MemDisk::new();
        let segment = FileName::new("wal/1.wal");
        for len in 1..=7 {
            create(&mut disk, &segment, len);
            let mut ops = Vec::new();
            let to = reserve_wal_copy(&disk, &segment, &mut ops).unwrap();
            for op in &ops {
                disk.execute(op).unwrap();
            }
            copy(&mut disk, &segment, 0, &to).unwrap();
        }

        let names = disk.list(&segment.parent()).unwrap();
        let lens = names[1..].iter().map(|name| disk.len(&segment.parent().join(name)).unwrap());
        assert_eq!(lens.flatten().collect::<Vec<_>>(), [4, 5, 6, 7]);
    }
}
