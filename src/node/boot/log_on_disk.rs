//! The WAL as startup has read it, and whether it continues a given state.

use norn_knobs::sometimes;
use norn_raft::Index;
use norn_storage::DiskReader;
use norn_storage::wal::{InspectedWal, Wal, WalError, WalPosition, WalSnapshot};

use super::plan::{CandidateState, Owner, WalFit};
use super::refusal::inaccessible;
use super::replay_check::{self, Checkpoint};
use super::{dir_entries, identity};
use crate::config::Config;
use crate::error::boot::BootError;
use crate::log::BOOTSTRAP_TERM;
use crate::members::Members;
use crate::peers::filter::LogOrigin;

/// The WAL, read from one of its snapshots onwards.
pub(super) struct LogOnDisk {
    pub(super) owner: Owner,
    /// The snapshot from which the log was read. `None` for the beginning of the log.
    pub(super) snapshot: Option<WalSnapshot>,
    pub(super) wal: InspectedWal,
}

impl LogOnDisk {
    /// Reads the WAL from its newest snapshot that is not above `index`.
    pub(super) fn read(
        reader: &DiskReader,
        config: &Config,
        index: u64,
    ) -> Result<LogOnDisk, WalError> {
        let snapshot = Wal::newest_snapshot_up_to(reader, &config.wal_dir, index)?;
        let start = snapshot.as_ref().map_or_else(WalPosition::default, position);
        let wal = InspectedWal::read(reader, &config.wal_dir, start)?;

        let owner =
            identity::parse_metadata(&wal.replay().metadata).ok_or_else(|| WalError::Corrupt {
                file: config.wal_dir.clone(),
                offset: 0,
                what: "unreadable metadata",
            })?;
        Ok(LogOnDisk { owner, snapshot, wal })
    }

    pub(super) fn start(&self) -> WalPosition {
        self.snapshot.as_ref().map_or_else(WalPosition::default, position)
    }

    pub(super) fn last_term(&self) -> u64 {
        self.term_at(self.last_index()).unwrap_or(self.start().term)
    }

    /// What has created this log. `None` once a leader has written to the log.
    pub(super) fn origin(&self) -> Option<LogOrigin> {
        if self.last_term() > BOOTSTRAP_TERM.0 {
            return None;
        }

        let is_restored = self.start().term == BOOTSTRAP_TERM.0;
        Some(if is_restored { LogOrigin::Restore } else { LogOrigin::Bootstrap })
    }

    pub(super) fn last_index(&self) -> u64 {
        self.wal.replay().entries.last().map_or(self.start().index, |entry| entry.index)
    }

    /// Term of an entry after the start.
    pub(super) fn term_at(&self, index: u64) -> Option<u64> {
        let offset = usize::try_from(index.checked_sub(self.start().index + 1)?).ok()?;
        self.wal.replay().entries.get(offset).map(|entry| entry.term)
    }

    /// The empty state as a candidate, for a member that Norn has run. It is absent after an
    /// import, because the WAL may lack the imported data.
    pub(super) fn empty_state(
        &self,
        reader: &DiskReader,
        config: &Config,
    ) -> Result<CandidateState, BootError> {
        if dir_entries::was_imported(reader, config)? {
            return Ok(CandidateState::Absent);
        }
        self.rebuild_from(reader, config, 0, &Members::default())
    }

    /// Judges a state as the start of a rebuild, without writing. The state has applied the entry
    /// `index` and has these members. It counts as damaged if a replay of the WAL cannot be shown
    /// to yield the right members.
    pub(super) fn rebuild_from(
        &self,
        reader: &DiskReader,
        config: &Config,
        index: u64,
        members: &Members,
    ) -> Result<CandidateState, BootError> {
        let fit = self.fit(reader, config, index)?;
        if let WalFit::Continues(start) = fit {
            let log = LogOnDisk::read(reader, config, start.index)?;
            let entries = identity::decode_entries(&log.wal.replay().entries)?;
            let checkpoint = Checkpoint::read(self.snapshot.as_ref());
            let verified =
                replay_check::verify(members.clone(), Index(index), &entries, checkpoint.as_ref());
            if let Err(BootError(reason)) = verified {
                return Ok(CandidateState::Damaged(reason));
            }
        }

        Ok(CandidateState::Intact { index, fit })
    }

    /// How a state that has applied the entry `index` relates to this log, which was read from its
    /// newest snapshot.
    pub(super) fn fit(
        &self,
        reader: &DiskReader,
        config: &Config,
        index: u64,
    ) -> Result<WalFit, BootError> {
        let base = self.start().index;
        if index > self.last_index() {
            return Ok(WalFit::Ahead);
        }
        if index >= base {
            return Ok(WalFit::Continues(self.start()));
        }

        let older = match LogOnDisk::read(reader, config, index) {
            Ok(older) => older,
            Err(WalError::Disk(error)) => return Err(inaccessible(&error)),
            Err(_) => return Ok(WalFit::TooOld),
        };

        // Replaying entries reaches every checkpoint. It does not reach a snapshot sent by a
        // leader, or a restored database, whose snapshot is in term 1, before any leader.
        let is_checkpoint = |snapshot: &WalPosition| {
            snapshot.term > BOOTSTRAP_TERM.0 && older.term_at(snapshot.index) == Some(snapshot.term)
        };
        let later = older.wal.later_snapshots().iter();
        let mut crossed = later.filter(|snapshot| (index + 1..=base).contains(&snapshot.index));
        let is_continuous = older.last_index() >= base && crossed.all(is_checkpoint);

        sometimes!(
            "an old store would be replayed across a leader's snapshot",
            older.last_index() >= base && !is_continuous
        );
        Ok(if is_continuous { WalFit::Continues(older.start()) } else { WalFit::TooOld })
    }
}

fn position(snapshot: &WalSnapshot) -> WalPosition {
    WalPosition { index: snapshot.index, term: snapshot.term }
}
