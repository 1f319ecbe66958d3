//! A conformance suite for every implementation of [`Disk`], so that the simulated disk behaves
//! like the real one.
//!
//! The suite is built for tests only (feature `contract`). Each case begins with an empty disk.

use bytes::Bytes;

use crate::{BatchId, Completion, Disk, DiskBatch, DiskError, DiskOp, DiskQueue, FileName};

fn name(text: &str) -> FileName {
    FileName::new(text)
}

fn make_dir(dir: &str) -> DiskOp {
    DiskOp::MakeDir { dir: name(dir) }
}

fn create(file: &str) -> DiskOp {
    DiskOp::Create { file: name(file) }
}

fn write(file: &str, offset: u64, data: &'static str) -> DiskOp {
    DiskOp::Write { file: name(file), offset, data: Bytes::from_static(data.as_bytes()) }
}

fn rename(from: &str, to: &str) -> DiskOp {
    DiskOp::Rename { from: name(from), to: name(to) }
}

fn remove(file: &str) -> DiskOp {
    DiskOp::Remove { file: name(file) }
}

/// Creates the fixture of every case: a directory with a file, an empty directory, and a file.
fn fixture<D: Disk>(open: &mut impl FnMut() -> D) -> D {
    let mut disk = open();
    for op in [
        make_dir("d/full"),
        make_dir("d/empty"),
        create("d/full/f"),
        write("d/full/f", 0, "inside"),
        create("d/file"),
        write("d/file", 0, "text"),
    ] {
        disk.execute(&op).unwrap_or_else(|error| panic!("{op:?}: {error}"));
    }
    disk
}

/// The paths of everything below `d`, with the length of each file.
fn listing(disk: &impl Disk) -> Vec<String> {
    let mut found = Vec::new();
    for dir in ["d", "d/full", "d/empty", "d/new"] {
        for entry in disk.list(&name(dir)).expect("a directory is listed") {
            let path = format!("{dir}/{entry}");
            let len = disk.len(&name(&path)).expect("a name has a length or none");
            match len {
                Some(len) => found.push(format!("{path} {len}")),
                None => found.push(path),
            }
        }
    }
    found
}

const FIXTURE_LISTING: [&str; 4] = ["d/empty", "d/file 4", "d/full", "d/full/f 6"];

/// Tests operations that are executed synchronously, outside a batch.
///
/// # Panics
/// If the disk violates the contract.
pub fn check_operations<D: Disk>(mut open: impl FnMut() -> D) {
    check_reads(&mut open);
    check_no_ops(&mut open);
    check_contents(&mut open);
    check_names(&mut open);
    check_invalid_operations(&mut open);
}

/// The fixture after `ops`.
fn after<D: Disk>(ops: &[DiskOp], open: &mut impl FnMut() -> D) -> D {
    let mut disk = fixture(open);
    for op in ops {
        disk.execute(op).unwrap_or_else(|error| panic!("{op:?}: {error}"));
    }
    disk
}

/// Tests reads of absent files, and reads at and beyond the end of a file.
fn check_reads<D: Disk>(open: &mut impl FnMut() -> D) {
    let disk = fixture(open);
    assert_eq!(listing(&disk), FIXTURE_LISTING);
    assert_eq!(disk.list(&name("nowhere")), Ok(vec![]), "an absent directory has no entries");
    assert_eq!(disk.len(&name("nowhere")), Ok(None));

    let file = name("nowhere");
    assert_eq!(disk.read_at(&file, 0, 1), Err(DiskError::NotFound { file: file.clone() }));

    for (offset, len, expected) in
        [(0, 2, "te"), (1, 99, "ext"), (4, 1, ""), (9, 1, ""), (0, 0, "")]
    {
        assert_eq!(disk.read_at(&name("d/file"), offset, len).expect("a file"), expected);
    }
}

/// Operations that change nothing.
fn check_no_ops<D: Disk>(open: &mut impl FnMut() -> D) {
    for op in [
        make_dir("d/full"),
        remove("d/nothing"),
        rename("d/gone", "d/file"),
        DiskOp::Reserve { file: name("d/file"), len: 2 },
        DiskOp::Close { file: name("d/file") },
        DiskOp::Sync { file: name("d/file") },
        DiskOp::SyncDir { dir: name("d") },
    ] {
        let disk = after(std::slice::from_ref(&op), open);
        assert_eq!(listing(&disk), FIXTURE_LISTING, "{op:?}");
    }
}

/// Tests the bytes that each operation leaves in a file.
fn check_contents<D: Disk>(open: &mut impl FnMut() -> D) {
    let read = |disk: &D, file: &str| disk.read_at(&name(file), 0, 99).expect("a file");
    let file = || name("d/file");
    for (op, content) in [
        (create("d/file"), &b""[..]),
        (write("d/file", 1, "E"), b"tExt"),
        (write("d/file", 3, "TS"), b"texTS"),
        (write("d/file", 6, "!"), b"text\0\0!"),
        (DiskOp::Zero { file: file(), offset: 1, len: 2 }, b"t\0\0t"),
        (DiskOp::Zero { file: file(), offset: 3, len: 2 }, b"tex\0\0"),
        (DiskOp::SetLen { file: file(), len: 2 }, b"te"),
        (DiskOp::SetLen { file: file(), len: 6 }, b"text\0\0"),
        (DiskOp::Reserve { file: file(), len: 6 }, b"text\0\0"),
        (rename("d/full/f", "d/file"), b"inside"),
    ] {
        let disk = after(std::slice::from_ref(&op), open);
        assert_eq!(read(&disk, "d/file"), content, "{op:?}");
    }

    // Truncated bytes do not reappear.
    let cut = [DiskOp::SetLen { file: file(), len: 1 }, DiskOp::SetLen { file: file(), len: 3 }];
    assert_eq!(read(&after(&cut, open), "d/file"), &b"t\0\0"[..]);
}

/// Tests the directory entries that renames and removals leave.
fn check_names<D: Disk>(open: &mut impl FnMut() -> D) {
    for (ops, expected) in [
        (vec![rename("d/full", "d/new")], vec!["d/empty", "d/file 4", "d/new", "d/new/f 6"]),
        (vec![rename("d/full", "d/empty")], vec!["d/empty", "d/file 4", "d/empty/f 6"]),
        (vec![remove("d/empty"), remove("d/full/f"), remove("d/full")], vec!["d/file 4"]),
        (
            vec![rename("d/full", "d/new"), rename("d/empty", "d/full")],
            vec!["d/file 4", "d/full", "d/new", "d/new/f 6"],
        ),
    ] {
        let disk = after(&ops, open);
        assert_eq!(listing(&disk), expected, "{ops:?}");
    }
}

/// Tests operations that must fail and change nothing.
fn check_invalid_operations<D: Disk>(open: &mut impl FnMut() -> D) {
    for op in [
        create("d/nowhere/f"),
        create("d/full"),
        write("d/nothing", 0, "x"),
        DiskOp::SetLen { file: name("d/nothing"), len: 1 },
        DiskOp::Sync { file: name("d/nothing") },
        DiskOp::SyncDir { dir: name("d/nothing") },
        make_dir("d/file"),
        rename("d/gone", "d/nothing"),
        rename("d/empty", "d/full"),
        rename("d/empty", "d/file"),
        rename("d/file", "d/empty"),
        remove("d/full"),
    ] {
        let mut disk = fixture(open);
        let result = disk.execute(&op);
        assert!(result.is_err(), "{op:?} succeeded");

        // A disk may latch after an error, and then cannot be read until it is reopened.
        if let Ok(names) = disk.list(&name("d")) {
            assert_eq!(names, ["empty", "file", "full"], "{op:?}");
            assert_eq!(listing(&disk), FIXTURE_LISTING, "{op:?}");
        }
    }
}

/// Tests batches. `next` waits for the next completion.
///
/// # Panics
/// If the disk violates the contract.
pub fn check_batches<D: Disk>(mut open: impl FnMut() -> D, next: impl Fn(&mut D) -> Completion) {
    let batch =
        |id: u64, ops: Vec<DiskOp>| DiskBatch { id: BatchId(id), queue: DiskQueue::Log, ops };
    let done = |id: u64, ran: usize| Completion { id: BatchId(id), ran, result: Ok(()) };

    // Batches run one after the other, and each is complete when it is reported.
    let mut disk = fixture(&mut open);
    disk.submit(batch(1, vec![write("d/file", 0, "T"), DiskOp::Sync { file: name("d/file") }]));
    disk.submit(batch(2, vec![rename("d/file", "d/new"), write("d/new", 1, "E")]));
    disk.submit(batch(3, vec![]));
    for (id, ran) in [(1, 2), (2, 2), (3, 0)] {
        assert_eq!(next(&mut disk), done(id, ran));
    }
    assert_eq!(disk.read_at(&name("d/new"), 0, 9).expect("a file"), "TExt");

    // A failure reports how far the batch got. Later operations and batches do not run.
    let mut disk = fixture(&mut open);
    disk.submit(batch(1, vec![write("d/file", 0, "T"), write("d/nothing", 0, "x"), create("d/a")]));
    disk.submit(batch(2, vec![create("d/b")]));

    let first = next(&mut disk);
    let file = name("d/nothing");
    assert_eq!(first, Completion { result: Err(DiskError::NotFound { file }), ..done(1, 1) });

    let second = next(&mut disk);
    assert_eq!((second.id, second.ran), (BatchId(2), 0));
    assert!(second.result.is_err(), "a batch ran after one that failed");
    if let Ok(names) = disk.list(&name("d")) {
        assert_eq!(names, ["empty", "file", "full"]);
    }
}
