//! `.snap` files, the choice of the newest readable one, and the databases that come with them.

use bytes::Bytes;
use norn_storage::snap_file::{self, SnapError, SnapName};
use norn_storage::{DiskOp, DiskRead, FileName, MemDisk};

use crate::choices::FuzzInput;
use crate::database;
use crate::memory;
use crate::wal_reference::{self, Value};

// These are the field numbers of `snappb.Snapshot`.
const CRC_FIELD: u64 = 1;
const DATA_FIELD: u64 = 2;

const MEMORY_FACTOR: usize = 1;
const FIXED_MEMORY_BYTES: usize = 1 << 10;

/// Reads one file, a directory of files, or a database. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() % 4 {
        0 => check_arbitrary_file(choices.rest()),
        2 => {
            database::body(&mut choices);
        }
        _ => check_directory(&mut choices),
    }
}

/// Decodes arbitrary bytes, which must give the same result as the reference decoder.
fn check_arbitrary_file(bytes: &[u8]) {
    let file = FileName::new("a.snap");
    let bytes = Bytes::copy_from_slice(bytes);
    let decoded = memory::with_limit(bytes.len(), MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        snap_file::decode(&file, &bytes)
    });

    match (decoded, reference_decode(&bytes)) {
        (Ok(found), Some(expected)) => {
            assert_eq!(found, expected);

            let encoded = snap_file::encode(&found);
            assert_eq!(snap_file::decode(&file, &encoded), Ok(found));
        }
        (Err(SnapError::Corrupt { file: named, .. }), None) => assert_eq!(named, file),
        (found, expected) => panic!("{found:?} instead of {expected:?}"),
    }
}

/// A reference decoder for `.snap` files. Returns `None` if the checksum does not match.
fn reference_decode(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut crc = 0;
    let mut data = Vec::new();
    for (number, value) in wal_reference::decode_fields(bytes)? {
        match (number, value) {
            (CRC_FIELD, Value::Varint(value)) => crc = u32::try_from(value).ok()?,
            (DATA_FIELD, Value::Bytes(value)) => data = value.to_vec(),
            _ => {}
        }
    }

    let is_valid = crc != 0 && !data.is_empty() && crc32c::crc32c(&data) == crc;
    is_valid.then_some(data)
}

/// Fills a directory with readable and damaged files. The newest readable one is loaded, and newer
/// damaged ones are renamed.
fn check_directory(choices: &mut FuzzInput<'_>) {
    let dir = FileName::new("member/snap");
    let mut disk = wal_reference::empty_disk();
    wal_reference::run(&mut disk, &[DiskOp::MakeDir { dir: dir.clone() }]);

    let mut readable: Vec<(SnapName, Vec<u8>)> = Vec::new();
    let mut damaged: Vec<SnapName> = Vec::new();
    for _ in 0..choices.below(6) {
        let term = choices.below(4) as u64;
        let index = choices.below(300) as u64;
        let name = SnapName { term, index };

        // The new file replaces an earlier one of the same name.
        readable.retain(|(known, _)| *known != name);
        damaged.retain(|known| *known != name);
        match write_snapshot(&mut disk, &dir, name, choices) {
            Some(data) => readable.push((name, data)),
            None => damaged.push(name),
        }
    }

    let oldest_accepted = SnapName { term: choices.below(3) as u64, index: 0 };
    readable.sort();
    let expected = readable.iter().rev().find(|(name, _)| *name >= oldest_accepted);

    let loaded = snap_file::load_newest(&mut disk, &dir, &mut |name| name >= oldest_accepted);
    let loaded = loaded.expect("corruption is not an I/O error");
    let loaded = loaded.map(|(name, data)| (name, data.to_vec()));
    assert_eq!(loaded.as_ref(), expected);

    let loaded_name = expected.map(|(name, _)| *name);
    for name in damaged {
        let was_tried = name >= oldest_accepted && loaded_name.is_none_or(|newest| name > newest);
        assert_renamed_if_tried(&disk, &dir, name, was_tried);
    }
}

/// Saves a snapshot, and damages one file in four. Returns the data that the file has afterwards,
/// or `None` if it is unreadable.
fn write_snapshot(
    disk: &mut MemDisk,
    dir: &FileName,
    name: SnapName,
    choices: &mut FuzzInput<'_>,
) -> Option<Vec<u8>> {
    // A file with empty data counts as corrupt.
    let mut data = choices.bytes(80).to_vec();
    data.push(7);

    let mut ops = Vec::new();
    snap_file::save(dir, name, &data, &mut ops);
    wal_reference::run(disk, &ops);
    if !choices.one_in(4) {
        return Some(data);
    }

    let file = name.file(dir);
    let mut bytes = wal_reference::read_file(disk, &file);
    let offset = usize::from(choices.byte()) % bytes.len();
    if choices.bool() {
        bytes.truncate(offset);
    } else {
        bytes[offset] ^= 1 << (choices.byte() % 8);
    }
    wal_reference::put_file(disk, &file, &bytes);

    // The file can survive a flipped bit, if the bit is in a field's number or in bytes that
    // readers skip.
    reference_decode(&bytes)
}

/// Checks that a damaged file has the suffix `.broken` exactly if the loader has tried to read it.
fn assert_renamed_if_tried(disk: &MemDisk, dir: &FileName, name: SnapName, was_tried: bool) {
    let original = name.file(dir);
    let renamed = FileName::new(format!("{original}.broken"));

    let exists = |file: &FileName| disk.len(file).expect("a healthy disk").is_some();
    assert_eq!((exists(&renamed), exists(&original)), (was_tried, !was_tried), "{name}");
}
