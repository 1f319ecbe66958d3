//! Takeover: the choice of the newest state in a data directory. It is Norn's own revision log, an
//! etcd's database, or a database that a leader sent.
//!
//! ```text
//!   member/rev              Norn's
//!   member/snap/db          an etcd's: it ran here before Norn, or again after it
//!   member/snap/N.snap.db   received, and perhaps not taken in
//! ```
//!
//! A database becomes the revision log, and then gets a name that says that it is old. A backup
//! that copied `db` would otherwise bring back the day of the takeover.
//!
//! This order makes it safe to stop at any moment. Until the import is complete, the revision log
//! has applied nothing, so the database is newer, and the import begins again. After that the
//! database is not newer, and only its name is left to change.

use norn_planted::planted;
use norn_raft::{Entry, Index, Snapshot, Term, codec};
use norn_storage::revlog::{Recovered, RevisionLog};
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::{Wal, WalPosition, WalSnapshot};
use norn_storage::{Disk, DiskOp, DiskRead, FileName, REMEDY};

use crate::Reader;
use crate::boot_error::BootError;
use crate::config::Config;
use crate::members::recorded::{Note, Recorded};
use crate::snapshot::import::{consistent_index, import};

/// The newest state, as a revision log.
pub(super) struct Newest<R: Reader> {
    pub(super) log: RevisionLog<R>,
    pub(super) recovered: Recovered,
    /// Notes for the operator about how this state was found.
    pub(super) notes: Vec<Note>,
}

/// Opens the newest state that goes with the write-ahead log, whose newest snapshot is `snapshot`.
pub(super) fn open_newest<D: Disk, R: Reader>(
    disk: &mut D,
    reader: &R,
    config: &Config,
    snapshot: Option<&WalSnapshot>,
) -> Result<Newest<R>, BootError> {
    let (dir, options) = (&config.rev_dir, config.revlog_options());
    let base = snapshot.map_or(0, |snapshot| snapshot.index);
    let db = FileName::new(format!("{}/db", config.snap_dir));
    let received = FileName::new(format!("{}/{base:016x}.snap.db", config.snap_dir));
    let has_received = disk.len(&received)?.is_some();
    let db_index = disk.len(&db)?.map(|_| consistent_index(reader, &db));
    let own = match disk.list(dir)?.is_empty() {
        true => None,
        false => Some(RevisionLog::open(disk, reader.clone(), dir.clone(), options)),
    };
    let own_index = match &own {
        Some(Ok((_, recovered))) => Some(recovered.applied_index),
        _ => None,
    };
    // A database that cannot be read matters only if nothing else is as new.
    let newer_db = db_index
        .clone()
        .and_then(Result::ok)
        .filter(|index| *index >= base && own_index.is_none_or(|own| *index > own));
    let newer_db =
        if planted!(ImportNotRepeated) && own_index == Some(0) { None } else { newer_db };
    if let Some(index) = newer_db {
        let recorded = recorded(disk, config, snapshot, index)?;
        let (log, mut notes) = import(disk, reader, dir, options, &db, &recorded)?;
        notes.push(retire(disk, config, &db, index)?);
        return Ok(Newest { log, recovered: Recovered::default(), notes });
    }
    let mut notes = Vec::new();
    let (log, recovered) = match own {
        Some(Ok((log, recovered))) if recovered.applied_index >= base => (log, recovered),
        // An interrupted installation leaves the revision log in any condition, but the received
        // database is still there.
        _ if has_received => {
            let recorded = recorded(disk, config, snapshot, base)?;
            let (log, corrected) = import(disk, reader, dir, options, &received, &recorded)?;
            notes = corrected;
            (log, Recovered::default())
        }
        Some(Err(error)) => return Err(error.into()),
        _ => return Err(too_old(config, base, own_index, db_index)),
    };
    if let Some(index) = db_index {
        notes.push(retire(disk, config, &db, index.unwrap_or(0))?);
    }
    Ok(Newest { log, recovered, notes })
}

/// The error if no state is new enough for the write-ahead log.
fn too_old(
    config: &Config,
    base: u64,
    own: Option<u64>,
    db: Option<Result<u64, BootError>>,
) -> BootError {
    let (rev, snap) = (&config.rev_dir, &config.snap_dir);
    let mut found = Vec::new();
    if let Some(index) = own {
        found.push(format!("{rev} has applied entry {index}"));
    }
    match db {
        Some(Ok(index)) => found.push(format!("{snap}/db entry {index}")),
        Some(Err(error)) => found.push(format!("{snap}/db cannot be read ({error})")),
        None => found.push(format!("{snap}/db does not exist")),
    }
    BootError(format!(
        "the database does not match with the snapshot of the write-ahead log, which begins behind entry {base}: {}, and \
         {snap}/{base:016x}.snap.db does not exist; {REMEDY}",
        found.join(", ")
    ))
}

/// Reads what the snapshot and the write-ahead log say of the members, up to the entry `applied`,
/// which is the last one that a database has applied.
fn recorded<D: DiskRead>(
    disk: &D,
    config: &Config,
    at: Option<&WalSnapshot>,
    applied: u64,
) -> Result<Recorded, BootError> {
    let mut snapshot = Snapshot::default();
    if let Some(at) = at.filter(|at| at.index > 0) {
        let name = SnapName { term: at.term, index: at.index };
        snapshot = read_snapshot(disk, &name.file(&config.snap_dir))?.unwrap_or_default();
        (snapshot.index, snapshot.term) = (Index(at.index), Term(at.term));
        if snapshot.conf_state.voters.is_empty() {
            snapshot.conf_state = codec::decode_conf_state(at.conf_state.clone())
                .map_err(|error| BootError(format!("write-ahead log snapshot record: {error}")))?;
        }
    }
    let start = WalPosition { index: snapshot.index.0, term: snapshot.term.0 };
    let replay = Wal::read_only(disk, &config.wal_dir, start)?;
    let last = replay.entries.last().map_or(start.index, |entry| entry.index);
    if applied > last {
        return Err(BootError(format!(
            "{}/db has applied entry {applied}, the write-ahead log ends at {last}: they are not of the same time or member; \
             {REMEDY}",
            config.snap_dir
        )));
    }
    let entries = replay.entries.into_iter().take_while(|entry| entry.index <= applied);
    let entries = entries.map(|entry| {
        codec::decode_entry(entry.data)
            .map_err(|error| BootError(format!("write-ahead log entry {}: {error}", entry.index)))
    });
    Ok(Recorded { snapshot, entries: entries.collect::<Result<Vec<Entry>, BootError>>()? })
}

/// Reads a snapshot file. `None`: it does not exist, or is damaged. The log's own record of the
/// snapshot has the members' ids, too.
fn read_snapshot<D: DiskRead>(disk: &D, file: &FileName) -> Result<Option<Snapshot>, BootError> {
    let Some(len) = disk.len(file)? else { return Ok(None) };
    let body = disk.read_at(file, 0, usize::try_from(len).unwrap_or(usize::MAX))?;
    let snapshot = snap_file::decode(file, &body).ok();
    Ok(snapshot.and_then(|bytes| codec::decode_snapshot(bytes).ok()))
}

/// Renames an etcd's database, so that its name says that it is old.
fn retire<D: Disk>(
    disk: &mut D,
    config: &Config,
    db: &FileName,
    index: u64,
) -> Result<Note, BootError> {
    let dir = config.snap_dir.clone();
    let to = FileName::new(format!("{dir}/old-etcd-db-at-entry-{index}"));
    disk.execute(&DiskOp::Rename { from: db.clone(), to: to.clone() })?;
    disk.execute(&DiskOp::SyncDir { dir })?;
    let fields = vec![("from", db.to_string()), ("to", to.to_string())];
    Ok((
        "etcd's database is taken over: nothing needs to be done, and the old file may be removed",
        fields,
    ))
}
