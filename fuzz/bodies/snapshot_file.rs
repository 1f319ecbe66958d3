//! `.snap` files, the choice of the newest readable one, and the databases that come with them.

use bytes::Bytes;
use norn_storage::snap_file::{self, SnapError, SnapName};
use norn_storage::{DiskRead, FileName, MemDisk};

use crate::choices::FuzzInput;
use crate::database;
use crate::memory;
use crate::wal_reference::{self, Value};

/// Reads one file, a directory of files, or a database. The first byte selects which.
pub fn body(bytes: &[u8]) {
    let mut choices = FuzzInput::new(bytes);
    match choices.byte() & 3 {
        1 | 3 => return check_directory(&mut choices),
        2 => {
            database::body(&mut choices);
            return;
        }
        _ => {}
    }
    let file = FileName::new("a.snap");
    let body = Bytes::copy_from_slice(choices.rest());
    let found = memory::with_limit(body.len(), 1, 1 << 10, || snap_file::decode(&file, &body));
    match (found, reference_decode(&body)) {
        (Ok(found), Some(expected)) => {
            assert_eq!(found, expected);
            // The snapshot survives being saved again.
            let again = snap_file::encode(&found);
            assert_eq!(snap_file::decode(&file, &again), Ok(found));
        }
        (Err(SnapError::Corrupt { file: named, .. }), None) => assert_eq!(named, file),
        (found, expected) => panic!("{found:?} instead of {expected:?}"),
    }
}

/// A reference decoder for `.snap` files. Returns `None` if the checksum does not match.
fn reference_decode(body: &[u8]) -> Option<Vec<u8>> {
    let mut crc = 0;
    let mut data = Vec::new();
    for (number, value) in wal_reference::decode_fields(body)? {
        match (number, value) {
            (1, Value::Varint(value)) => crc = u32::try_from(value).ok()?,
            (2, Value::Bytes(value)) => data = value.to_vec(),
            _ => {}
        }
    }
    (crc != 0 && !data.is_empty() && crc32c::crc32c(&data) == crc).then_some(data)
}

/// Fills a directory with good and damaged files. The newest good one is used, and newer damaged
/// ones are set aside.
fn check_directory(choices: &mut FuzzInput<'_>) {
    let dir = FileName::new("member/snap");
    let mut disk = wal_reference::empty_disk(false);
    wal_reference::run(&mut disk, &[norn_storage::DiskOp::MakeDir { dir: dir.clone() }]);
    let mut good = Vec::new();
    let mut bad = Vec::new();
    for _ in 0..choices.below(6) {
        let name = SnapName { term: choices.below(4) as u64, index: choices.below(300) as u64 };
        good.retain(|(known, _)| *known != name);
        bad.retain(|known| *known != name);
        let mut data = choices.bytes(80).to_vec();
        data.push(7);
        let mut ops = Vec::new();
        snap_file::save(&dir, name, &data, &mut ops);
        wal_reference::run(&mut disk, &ops);
        if choices.byte() % 4 != 3 {
            good.push((name, data));
            continue;
        }
        // Damages the file: cuts it short, or flips a bit.
        let file = name.file(&dir);
        let mut bytes = wal_reference::read_file(&disk, &file);
        let at = usize::from(choices.byte()) % bytes.len();
        if choices.bool() {
            bytes.truncate(at);
        } else {
            bytes[at] ^= 1 << (choices.byte() % 8);
        }
        wal_reference::put_file(&mut disk, &file, &bytes);
        match reference_decode(&bytes) {
            // The file can survive a flipped bit, if the bit is in a field's number or in bytes
            // that readers skip.
            Some(data) => good.push((name, data)),
            None => bad.push(name),
        }
    }
    let least = SnapName { term: choices.below(3) as u64, index: 0 };
    good.sort();
    let expected = good.iter().rev().find(|(name, _)| *name >= least);
    let found = snap_file::load_newest(&mut disk, &dir, &mut |name| name >= least);
    let found = found.expect("corruption is not an I/O error");
    let found = found.map(|(name, data)| (name, data.to_vec()));
    assert_eq!(found.as_ref(), expected);
    assert_broken_files_renamed(&disk, &dir, &bad, least, expected.map(|(name, _)| *name));
}

fn assert_broken_files_renamed(
    disk: &MemDisk,
    dir: &FileName,
    bad: &[SnapName],
    least: SnapName,
    found: Option<SnapName>,
) {
    for name in bad {
        let tried = *name >= least && found.is_none_or(|found| *name > found);
        let broken = FileName::new(format!("{}.broken", name.file(dir)));
        let there = |file: &FileName| disk.len(file).expect("a healthy disk").is_some();
        assert_eq!((there(&broken), there(&name.file(dir))), (tried, !tried), "{name}");
    }
}
