//! Runs each reader of the WAL, and compares its result with the right one.

use std::ops::ControlFlow;

use norn_storage::scrub::ScrubTarget;
use norn_storage::wal::{InspectedWal, Replay, Save, Wal, WalEntry, WalMark, WalPosition, WalRead};
use norn_storage::{DiskRead, FileName, MemDisk};

use super::OPTS;
use super::history::History;
use super::layout::{Content, Layout};
use super::verdict::Verdict;
use crate::{memory, wal_reference};

const MEMORY_FACTOR: usize = 64;
const FIXED_MEMORY_BYTES: usize = 64 << 10;

pub(super) fn check_intact(history: &History, layout: &Layout, start: WalPosition) {
    let disk = history.disk.snapshot_image();
    let verdict = Verdict::accept(layout.replay(start));

    let newest = Wal::newest_snapshot(&disk, &wal_reference::dir()).expect("an intact log");
    let newest = newest.map(|snapshot| WalPosition { index: snapshot.index, term: snapshot.term });
    assert_eq!(newest, Some(history.log.snapshot), "the newest snapshot");

    check_followers_reads(history, layout, &disk, None);
    check_scrub(history, layout, &disk, &verdict);
    check_open(disk, start, history.wal.mark(), &verdict);
}

/// Opens the log. `mark` is that of the record that was written last.
pub(super) fn check_open(disk: MemDisk, start: WalPosition, mark: WalMark, verdict: &Verdict) {
    match InspectedWal::read(&disk, &wal_reference::dir(), start) {
        Ok(inspected) => {
            let replay = without_reason(inspected.replay());
            let Some(expected) = &verdict.replay else {
                panic!("the damage is accepted: {:?} was due, not {replay:?}", verdict.refusal);
            };
            assert_eq!(&replay, expected, "the replay differs from what was written");

            let has_mark = inspected.contains(&disk, mark);
            assert_eq!(has_mark, Ok(verdict.has_last_record), "the last record, at {mark}");
        }
        Err(error) => {
            let is_due = verdict.refusal.as_ref().is_some_and(|refusal| refusal.permits(&error));
            assert!(is_due, "a wrong refusal: {error}\n{verdict:?}");
        }
    }

    check_repair(disk, start);
}

/// Checks what holds for any files: opening agrees with reading, a refusal changes nothing, and a
/// repair keeps a copy and leaves a log that can be continued.
pub(super) fn check_repair(mut disk: MemDisk, start: WalPosition) {
    let dir = wal_reference::dir();
    let before = read_files(&disk);
    let total_bytes = before.iter().map(|(_, bytes)| bytes.len()).sum();
    let read_only = memory::with_limit(total_bytes, MEMORY_FACTOR, FIXED_MEMORY_BYTES, || {
        Wal::read_only(&disk, &dir, start)
    });

    let opened = Wal::open(&mut disk, dir.clone(), start, OPTS);
    let result = opened.as_ref().map(|(_, replay)| replay);
    assert_eq!(result, read_only.as_ref(), "reading and opening disagree");

    let Ok((wal, replay)) = opened else {
        return assert!(read_files(&disk) == before, "a refusal has changed the files");
    };

    if let Some(repair) = &replay.repaired {
        let copy = (repair.file.clone(), wal_reference::read_file(&disk, &repair.copy));
        assert!(before.contains(&copy), "the copy of {} differs", repair.file);
    }

    // Opening has made the replay and the repair durable.
    let expected = Replay { repaired: None, ..replay };
    let mut after_power_loss = disk.snapshot_image();
    after_power_loss.crash(0);
    assert_eq!(Wal::read_only(&after_power_loss, &dir, start).as_ref(), Ok(&expected));

    check_append(wal, disk, start, expected);
}

/// Checks that a new entry follows the replayed ones, and that nothing follows it.
fn check_append(mut wal: Wal, mut disk: MemDisk, start: WalPosition, mut expected: Replay) {
    let last = expected.entries.last();
    let index = last.map_or(start.index, |entry| entry.index) + 1;
    let term = last.map_or(start.term, |entry| entry.term).max(1);
    let appended = [wal_reference::entry(term, index, b"after")];

    let mut ops = Vec::new();
    wal.append(&Save { entries: &appended, sync: true, ..Save::default() }, &mut ops);
    wal_reference::run(&mut disk, &ops);

    expected.entries.extend(appended);
    let found = Wal::read_only(&disk, &wal_reference::dir(), start);
    assert_eq!(found, Ok(expected), "the log after an append");
}

/// Checks that the scrub reports the segment with a damaged record, and no intact one.
pub(super) fn check_scrub(history: &History, layout: &Layout, disk: &MemDisk, verdict: &Verdict) {
    let targets: Vec<_> = ScrubTarget::for_wal(&history.wal, history.wal.mark()).collect();
    assert_eq!(targets.len(), layout.segments.len(), "the segments to scrub");

    for (position, (target, segment)) in targets.iter().zip(&layout.segments).enumerate() {
        let result = target.verify(disk);

        let bytes = disk.read_at(&segment.file, 0, segment.bytes.len() + 1);
        let is_unchanged = bytes.is_ok_and(|bytes| bytes == segment.bytes);
        assert!(!is_unchanged || result.is_ok(), "the scrub rejects an intact file: {result:?}");

        let is_damaged = verdict.first_damage.is_some_and(|(damaged, _)| damaged == position);
        let is_evident = is_damaged && !verdict.has_wrong_type;
        assert!(!is_evident || result.is_err(), "the scrub accepts {}", segment.file);
    }
}

/// Reads entries as a leader does for a follower that is behind. It gets every entry record before
/// the damage, and none that was not written.
pub(super) fn check_followers_reads(
    history: &History,
    layout: &Layout,
    disk: &MemDisk,
    first_damage: Option<(usize, usize)>,
) {
    let start = history.log.snapshot;
    let first = layout.first_needed(start).expect("the snapshot's segment");

    let mut intact = Vec::new();
    for (position, segment) in layout.segments.iter().enumerate().skip(first) {
        for (at, frame) in segment.frames.iter().enumerate() {
            let is_reached =
                first_damage.is_none_or(|damage| damage.0 < first || (position, at) < damage);
            if let Content::Entry(entry) = &frame.content
                && is_reached
            {
                intact.push(entry.clone());
            }
        }
    }

    let found = read_with_cursor(&history.wal, disk, start.index);
    assert!(found.starts_with(&intact), "a follower gets {found:?}, and not {intact:?}");

    // With a damaged type, a state reads as an entry. Its data is intact, and has no payload.
    for entry in &found[intact.len()..] {
        let was_written = layout.contents_from(first).any(|content| match content {
            Content::Entry(written) => written == entry,
            Content::State(state) => (state.vote, state.commit) == (entry.term, entry.index),
            _ => false,
        });
        assert!(was_written, "a follower gets an entry that was never written: {entry:?}");
    }
}

/// The entry records from the segment of `index` on, up to the first error or the end of the log.
fn read_with_cursor(wal: &Wal, disk: &MemDisk, index: u64) -> Vec<WalEntry> {
    let mut cursor = wal.cursor_before(index).expect("the snapshot's segment");
    let mut found = Vec::new();
    let mut visit = |entry| {
        found.push(entry);
        ControlFlow::Continue(())
    };

    while let Ok(read) = wal.try_read_entries(disk, &mut cursor, &mut visit) {
        assert_eq!(read, WalRead::Advanced, "this disk never blocks");
    }
    found
}

/// The replay without the text that explains its repair, which no history predicts.
fn without_reason(replay: &Replay) -> Replay {
    let mut replay = replay.clone();
    if let Some(repair) = &mut replay.repaired {
        repair.reason = "";
    }
    replay
}

fn read_files(disk: &MemDisk) -> Vec<(FileName, Vec<u8>)> {
    let dir = wal_reference::dir();
    let names = disk.list(&dir).expect("a healthy disk");
    let files = names.iter().map(|name| dir.join(name));

    files.map(|file| (file.clone(), wal_reference::read_file(disk, &file))).collect()
}
