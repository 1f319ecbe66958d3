//! Verifies, before a store is rebuilt from the WAL, that the replay yields the members that this
//! member had. With other members it would count other quorums than its peers.

use norn_raft::{ConfState, Entry, EntryKind, Index, codec};
use norn_storage::wal::WalSnapshot;

use crate::error::boot::BootError;
use crate::members::Members;
use crate::members::learner_limit::LearnerEvidence;
use crate::members::recorded::replay_change;

/// The newest snapshot record of a WAL.
pub(super) struct Checkpoint {
    index: Index,
    members: ConfState,
}

impl Checkpoint {
    /// Decodes a snapshot record. `None` if the record has no members, as before etcd 3.5.
    pub(super) fn read(record: Option<&WalSnapshot>) -> Option<Checkpoint> {
        let record = record?;
        let members = codec::decode_conf_state(record.conf_state.clone()).ok()?;
        (!members.voters.is_empty()).then_some(Checkpoint { index: Index(record.index), members })
    }
}

/// Collects what the entries and the checkpoint show about which learners were accepted.
pub(super) fn gather_evidence(
    entries: &[Entry],
    checkpoint: Option<&Checkpoint>,
) -> LearnerEvidence {
    let mut evidence = LearnerEvidence::from_entries(entries);
    if let Some(Checkpoint { index, members }) = checkpoint {
        evidence.add_checkpoint(*index, members);
    }
    evidence
}

/// Replays the membership changes after the entry `applied`, at which the cluster had `members`.
///
/// # Errors
/// The outcome of a change is not on record, or the result contradicts the checkpoint.
pub(super) fn verify(
    mut members: Members,
    applied: Index,
    entries: &[Entry],
    checkpoint: Option<&Checkpoint>,
) -> Result<(), BootError> {
    let evidence = gather_evidence(entries, checkpoint);
    for entry in entries.iter().filter(|entry| entry.index > applied) {
        if entry.kind == EntryKind::ConfChange {
            replay_change(entry, &mut members, |change| evidence.limit(entry.index, change))?;
        }

        if let Some(checkpoint) = checkpoint.filter(|checkpoint| checkpoint.index == entry.index) {
            let mut recorded = checkpoint.members.clone();
            let replayed = members.conf_state();
            recorded.voters.sort_unstable();
            recorded.learners.sort_unstable();
            if (&recorded.voters, &recorded.learners) != (&replayed.voters, &replayed.learners) {
                return Err(BootError(format!(
                    "a replay of the write-ahead log yields other members than its snapshot of \
                     entry {} has",
                    entry.index
                )));
            }
        }
    }

    Ok(())
}
