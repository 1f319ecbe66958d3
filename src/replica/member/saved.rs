//! A state outside of its group: from a backup, or from the directory of a member that has stopped.
//! It can be read, or begin a new group.

use std::time::Duration;

use bytes::Bytes;
use norn_raft::{ConfState, EntryKind, Index, Snapshot, Term};
use norn_storage::{Disk, DiskRead, FileName};

use super::drafts::Unsavable;
use super::identity::Identity;
use super::replicated::{History, NO_VERSION, Records, Replicated};
use super::{Settings, check_is_empty, replica_options};
use crate::encoding::{Out, Pieces};
use crate::error::{Difference, Error};
use crate::service::program::{Program, State};
use crate::{recovery, snapshot_files as files};

/// A backup is this line, and the content of a snapshot's file.
pub const BACKUP_HEADER: &[u8] = b"Norn service backup, format 1\n";

/// The terms that an earlier group may have used after its state was saved.
const TERM_MARGIN: u64 = 1 << 20;

pub struct Saved {
    state: Replicated,
    /// The last entry that the state includes.
    pub term: Term,
    pub index: Index,
    /// Where this program has not arrived at the results that the group had.
    pub difference: Option<Difference>,
}

impl Saved {
    /// A state of the program's newest version, as if a group had saved it.
    pub fn of(program: &Program, service: Box<dyn State>) -> Saved {
        let history = History { version: program.newest().number, ..History::default() };
        let state = Replicated::with(program, service, Records::default(), history);

        Saved { state, term: Term(1), index: Index(1), difference: None }
    }

    /// # Errors
    /// The content is no backup, is damaged, or has a version that the program lacks.
    pub fn from_backup(program: &Program, content: Bytes) -> Result<Saved, Error> {
        let Snapshot { term, index, data, .. } = check_backup(content)?;
        let state = Replicated::restore_unchecked(program, &mut Pieces::whole(data))?;

        Ok(Saved::of_snapshot(state, term, index))
    }

    /// Applies the whole log, because the member may not have learned of the last commits. It
    /// changes no file.
    ///
    /// # Errors
    /// The disk has no member, is damaged, or has a version that the program lacks.
    pub fn from_directory(program: &Program, disk: &impl DiskRead) -> Result<Saved, Error> {
        let identity = Identity::read(disk)?;
        let restore = |snapshot: Option<&mut Pieces>| match snapshot {
            Some(snapshot) => Replicated::restore_unchecked(program, snapshot),
            None => Ok(Replicated::new(program)),
        };
        let (restored, entries) = recovery::read(disk, identity.member.id, restore)?;

        let snapshot_index = restored.snapshot.index;
        let mut saved = Saved::of_snapshot(restored.state, restored.snapshot.term, snapshot_index);
        let own_state = saved.state.origin;

        for entry in entries {
            (saved.term, saved.index) = (entry.term, entry.index);
            if entry.kind != EntryKind::Normal || entry.data.is_empty() {
                continue;
            }

            let applied = saved.state.apply(&entry)?;
            let verdict = applied.summary.state_verdict;
            let is_outvoted = verdict.zip(own_state).is_some_and(|(one, own)| one.contradicts(own));

            let of_state = is_outvoted.then_some(Difference::State(snapshot_index));
            saved.difference = saved.difference.or(applied.difference).or(of_state);
        }
        Ok(saved)
    }

    fn of_snapshot(state: Replicated, term: Term, index: Index) -> Saved {
        let difference = (!state.is_as_saved()).then_some(Difference::State(index));

        Saved { state, term, index, difference }
    }

    pub fn service(&self) -> &dyn State {
        &*self.state.service
    }

    /// The number of batches that the state includes.
    pub fn position(&self) -> u64 {
        self.state.records.position
    }

    pub fn time(&self) -> Duration {
        self.state.records.time
    }

    pub fn version(&self) -> u32 {
        match self.state.history.version {
            NO_VERSION => self.state.program.newest().number,
            version => version,
        }
    }

    /// The service, converted to the program's newest version.
    pub fn into_newest(self) -> Box<dyn State> {
        let (version, time) = (self.version(), self.time());
        let Replicated { program, service, .. } = self.state;

        program.convert(service, version, program.newest().number, time)
    }

    /// Writes the files of a new group's first member, which [`Member::open`](super::Member::open)
    /// then starts. Its terms begin at `term_min` or later, and above those of the earlier group,
    /// so that they can go on fencing its work.
    ///
    /// # Errors
    /// The disk has a member's files or fails, or the state cannot be saved.
    pub fn install(
        self,
        disk: &mut impl Disk,
        identity: &Identity,
        settings: &Settings,
        term_min: u64,
    ) -> Result<(), Error> {
        check_is_empty(disk)?;

        let version = self.version();
        let Saved { state, term, index, .. } = self;
        let Replicated { program, service, records, .. } = state;

        // No client or member of the earlier group reaches this one, so their records are dropped.
        let position = records.position + 1;
        let records = Records { position, time: records.time, ..Records::default() };
        let history = History { version, changed_at: position, ..History::default() };

        let state = Replicated::with(&program, service, records, history);
        let data = encode_checked(state).map_err(|error| Error::Unsavable(error.to_string()))?;

        let snapshot = Snapshot {
            index: index.next(),
            term: Term((term.0 + TERM_MARGIN).max(term_min)),
            conf_state: ConfState { voters: vec![identity.member.id], ..ConfState::default() },
            data: Bytes::new(),
        };

        // Without the identity, no start takes an interrupted attempt for an empty group.
        recovery::create_at(disk, &replica_options(identity, settings), &snapshot, data)?;
        Ok(identity.prepare(disk)?)
    }
}

/// This happens in memory, so that a state which cannot be saved leaves the directory empty.
fn encode_checked(state: Replicated) -> Result<Bytes, Unsavable> {
    let mut data = Vec::new();
    state.save(&mut Out::whole(&mut data)).map_err(Unsavable::Serialize)?;

    let program = state.program.clone();
    drop(state);

    let data = Bytes::from(data);
    Replicated::restore(&program, &mut Pieces::whole(data.clone())).map_err(Unsavable::of)?;
    Ok(data)
}

/// Verifies the checksum of a backup.
///
/// # Errors
/// The content is no backup, or is damaged.
pub fn check_backup(content: Bytes) -> Result<Snapshot, Error> {
    if !content.starts_with(BACKUP_HEADER) {
        return Err(Error::NoBackup);
    }

    let snapshot = content.slice(BACKUP_HEADER.len()..);
    files::decode(&FileName::new("backup"), &snapshot).map_err(|_| Error::DamagedBackup)
}
