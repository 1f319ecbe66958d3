//! Opens a revision log that may be damaged, reads all of it, and compares that with the verdict.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_storage::MemDisk;
use norn_storage::revlog::{Recovered, RevLogError, RevisionLog};
use norn_storage::scrub::ScrubTarget;

use super::layout::{Layout, Revision};
use super::open_with_memory_limit;
use super::revlog_workload::{Revisions, dir, open, tables};
use super::verdict::{Contents, DamagedFile, Verdict};

pub(super) fn check_open(damaged: &DamagedFile<'_>, mut disk: MemDisk) {
    let verdict = damaged.judge();
    let before = Layout::read(&disk);
    let opened = open_with_memory_limit(&mut disk, &before);

    match (&verdict, opened) {
        (Verdict::Accept(contents), Ok((log, recovered))) => {
            check_recovered(damaged, contents, &recovered);
            check_reads(damaged, contents, &log);
            check_scrub(damaged, contents, &log, &disk);
            check_reopen(damaged, contents, disk);
        }
        (Verdict::Empty, Ok((_, recovered))) => assert_eq!(recovered, Recovered::default()),
        (_, Ok((_, recovered))) => {
            panic!("the damage in {} is accepted: {verdict:?}, not {recovered:?}", damaged.name);
        }
        (_, Err(error)) => {
            let is_due = match (&verdict, &error) {
                (Verdict::Corrupt, RevLogError::Corrupt { file, .. }) => {
                    file.base() == damaged.name
                }
                (Verdict::Missing(name), RevLogError::Missing { file }) => file.base() == name,
                _ => false,
            };
            assert!(is_due, "a wrong refusal of {}: {error}\n{verdict:?}", damaged.name);
            assert!(Layout::read(&disk).files == before.files, "a refusal has changed the files");
        }
    }
}

fn check_recovered(damaged: &DamagedFile<'_>, contents: &Contents, recovered: &Recovered) {
    let workload = damaged.workload;
    let applied_index = contents.applied_index;
    let revisions = workload.model.revisions.iter();
    let last = revisions.rev().find(|(_, (index, ..))| *index <= applied_index);

    let is_intact = damaged.bytes == Some(&damaged.layout.files[damaged.name][..]);
    let has_lost_image = damaged.name.ends_with(".idx") && !is_intact;
    let has_damaged_image = has_lost_image && damaged.bytes.is_some();
    assert_eq!(recovered.index_damage.is_some(), has_damaged_image, "{recovered:?}");

    let expected = Recovered {
        applied_index,
        // The workload writes every batch in term 1.
        term: applied_index.min(1),
        last_main: last.map_or(0, |((main, _), _)| *main),
        checkpoint_index: workload.durable_applied,
        index_image: current_index_image(damaged).filter(|_| !has_lost_image),
        index_damage: recovered.index_damage.clone(),
        truncation: contents.truncation.clone(),
    };
    assert_eq!(*recovered, expected, "after damage in {}", damaged.name);
}

/// The index image of the intact log, unless records have died between it and the checkpoint. The
/// workload's images state their number of dead records.
fn current_index_image(damaged: &DamagedFile<'_>) -> Option<(i64, Bytes)> {
    let content = format!("deaths {}", damaged.workload.durable_dead.len());
    let (name, bytes) = damaged.layout.files.iter().rfind(|(name, _)| name.ends_with(".idx"))?;

    let digits = name.trim_start_matches("index-").trim_end_matches(".idx");
    let main = i64::from_str_radix(digits, 16).expect("hex digits");
    bytes.ends_with(content.as_bytes()).then(|| (main, content.into()))
}

/// Checks that exactly the live revisions can be read, except for those whose bytes have changed.
fn check_reads(damaged: &DamagedFile<'_>, contents: &Contents, log: &RevisionLog) {
    let model = &damaged.workload.model;
    let live = model.live(contents.applied_index, &damaged.workload.durable_dead);
    assert_eq!(tables(log), model.tables[&contents.applied_index], "the tables");
    assert_eq!(log.live_revisions(), live.len() as u64, "the number of live revisions");

    for revision in model.revisions.keys() {
        let found = log.read(revision.0, revision.1);
        let written = live.get(revision).map(|(tombstone, value)| (value.clone(), *tombstone));

        if written.is_some() && contents.unreadable.contains_key(revision) {
            assert_damage_is_named(damaged, contents, *revision, found.err());
        } else {
            assert_eq!(found, Ok(written), "revision {revision:?}");
        }
    }

    let first_unreadable = live.keys().find(|revision| contents.unreadable.contains_key(revision));
    check_scan(damaged, contents, log, &live, first_unreadable.copied());
}

/// Checks that a scan visits the live revisions before the first unreadable one, and fails there.
fn check_scan(
    damaged: &DamagedFile<'_>,
    contents: &Contents,
    log: &RevisionLog,
    live: &Revisions,
    first_unreadable: Option<Revision>,
) {
    let mut found = Vec::new();
    let result = log.scan((0, 0), i64::MAX, &mut |main, sub, tombstone, value| {
        found.push(((main, sub), (tombstone, value.clone())));
        ControlFlow::Continue(())
    });

    let all = live.clone().into_iter();
    let readable = all.take_while(|(revision, _)| Some(*revision) != first_unreadable);
    assert_eq!(found, readable.collect::<Vec<_>>(), "the revisions of a scan");

    match first_unreadable {
        Some(revision) => assert_damage_is_named(damaged, contents, revision, result.err()),
        None => assert_eq!(result, Ok(())),
    }
}

fn assert_damage_is_named(
    damaged: &DamagedFile<'_>,
    contents: &Contents,
    revision: Revision,
    error: Option<RevLogError>,
) {
    let Some(RevLogError::Corrupt { file, offset, .. }) = error else {
        panic!("the damaged revision {revision:?} is not reported: {error:?}");
    };

    assert_eq!((file, offset as usize), (dir().join(damaged.name), contents.unreadable[&revision]));
}

/// Checks that the scrub finds a damaged live record, and accepts every intact file.
fn check_scrub(damaged: &DamagedFile<'_>, contents: &Contents, log: &RevisionLog, disk: &MemDisk) {
    let targets = ScrubTarget::for_revision_log(log);
    let failed: Vec<_> = targets.filter(|target| target.verify(disk).is_err()).collect();
    let names: Vec<_> = failed.iter().map(|target| target.file().base()).collect();

    let dead = &damaged.workload.durable_dead;
    if contents.unreadable.keys().any(|revision| !dead.contains(revision)) {
        assert_eq!(names, [damaged.name], "the files that the scrub rejects");
    } else {
        assert!(names.iter().all(|name| *name == damaged.name), "the scrub rejects {names:?}");
    }
}

/// Checks that the repair is complete: a second start finds the same, this time with a cache.
fn check_reopen(damaged: &DamagedFile<'_>, contents: &Contents, mut disk: MemDisk) {
    // A dropped batch would come back if the batches before it were written again.
    for (name, bytes) in &Layout::read(&disk).files {
        let batches = damaged.layout.batches(name);
        let last_kept = batches.iter().rfind(|batch| batch.bytes.end <= bytes.len());
        let is_stale = last_kept.is_some_and(|batch| batch.applied_index > contents.applied_index);
        assert!(!is_stale, "{name} still has batches that recovery has dropped");
    }

    let (log, recovered) = open(&mut disk).expect("what was opened once");
    assert_eq!(recovered.truncation, None, "cut twice");
    assert_eq!(recovered.applied_index, contents.applied_index);

    check_reads(damaged, contents, &log);
}
