//! Error messages for refused starts. Each names the file, the problem and a working remedy.

use norn_storage::{ACCESS_REMEDY, DiskError, REMEDY};

use super::plan::{BootRefusal, CandidateState, CandidateStates, Owner, StateSource, WalFit};
use crate::config::Config;
use crate::error::boot::BootError;

pub(super) fn explain(refusal: BootRefusal, config: &Config) -> BootError {
    let Config { wal_dir: wal, rev_dir: rev, .. } = config;
    let db = config.etcd_database_file();
    let check = "Check --data-dir and --wal-dir and that their disks are mounted, and put back files that were moved";

    let describe =
        |owner: Owner| format!("member {:x} of cluster {:x}", owner.member, owner.cluster);
    BootError(match refusal {
        BootRefusal::NoWal { evidence } if evidence == db => format!(
            "{db} exists, but there is no write-ahead log in {wal}. {check}. If the file is a backup, restore it into an empty \
             directory (nornutl recover). If the log is lost: {REMEDY}"
        ),
        BootRefusal::NoWal { evidence } => format!(
            "{evidence} exists, but there is no write-ahead log in {wal}. {check}. If the log is lost: {REMEDY}"
        ),
        BootRefusal::Misplaced(file) if file.as_str().contains(norn_words::TEMPORARY_INFIX) => {
            format!(
                "{file} is an unfinished restore. Repeat the nornutl command that failed or was interrupted, which removes it. To start \
             without that data, move it out of the data directory"
            )
        }
        BootRefusal::Misplaced(file) => format!(
            "{file} looks like data, but startup ignores it at that path. If it is a backup, restore it into an empty directory \
             (nornutl recover). If it is part of a member, --data-dir must name the directory that contains member/. Otherwise \
             move it away"
        ),
        BootRefusal::DamagedWal(what) => what,
        BootRefusal::LostEntries => format!(
            "{}: this member has lost entries that it had acknowledged, and must not vote again. If {wal} is an older copy, put \
             the current one back. Otherwise {REMEDY}",
            config.lost_entries_marker()
        ),
        BootRefusal::OtherMember { wal: of_wal, store } => format!(
            "{wal} belongs to {}, but {rev} to {}. {check}. If the log is the right one, move {rev} away: the start rebuilds it. \
             Otherwise {REMEDY}",
            describe(of_wal),
            describe(store)
        ),
        BootRefusal::ShortenedWal(mark) => format!(
            "{wal} lacks the record at {mark}, which was synced when {rev} was last written: the log is damaged or an older copy, \
             or one of the two is another cluster's. {check}. If the log is lost: {REMEDY}"
        ),
        BootRefusal::AheadOfWal { source: StateSource::Database, index, last } => format!(
            "{db} has applied entry {index}, the write-ahead log ends at {last}: they are not of the same time or member. If the \
             file is a backup, move it away, or restore it into an empty directory (nornutl recover). Otherwise {REMEDY}"
        ),
        BootRefusal::AheadOfWal { index, last, .. } => format!(
            "the revision log {rev} has applied entry {index}, the write-ahead log ends at {last}. {check}. If the log is lost: {REMEDY}"
        ),
        BootRefusal::ForeignDatabase => format!(
            "{db} is the database of a cluster that does not have this member, or was written with another log than {wal}, or is older \
             than that log's snapshot. After a recovery or a restore, pass the --wal-dir that it has written; but if etcd has created \
             this log since, start and stop etcd once. Otherwise keep the file, and restore it into an empty directory \
             (nornutl recover)"
        ),
        BootRefusal::OnlyWal => format!(
            "there is a write-ahead log in {wal}, but neither {rev} nor {db}. {check}. A new member needs an empty --wal-dir, too. \
             If the data is lost: {REMEDY}"
        ),
    })
}

/// The error for a file that is inaccessible but not known to be corrupt.
pub(super) fn inaccessible(error: &DiskError) -> BootError {
    BootError(format!("{error}. {ACCESS_REMEDY}"))
}

/// Explains why no state on disk fits the WAL, whose newest snapshot has the index `base`.
pub(super) fn missing_state(states: &CandidateStates, base: u64, config: &Config) -> String {
    let files = [
        (config.rev_dir.clone(), &states.store),
        (config.etcd_database_file(), &states.database),
        (config.received_database_file(base), &states.received),
        (config.fetched_database_file(), &states.fetched),
    ];

    let unverified = matches!(states.empty, CandidateState::Damaged(_));
    let files =
        files.into_iter().chain(unverified.then(|| (config.wal_dir.clone(), &states.empty)));
    let problems = files.filter_map(|(file, state)| match state {
        CandidateState::Damaged(what) => Some(what.clone()),
        CandidateState::Intact { index, fit: WalFit::TooOld } => Some(format!(
            "{file} has applied entry {index}, and does not match with the snapshot of the write-ahead log, which begins after \
             entry {base}"
        )),
        CandidateState::Absent | CandidateState::Unfinished if file == config.rev_dir => Some(format!("{file} is missing")),
        _ => None,
    });

    problems.collect::<Vec<_>>().join(", and ")
}
