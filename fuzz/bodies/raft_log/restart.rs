//! Restarts copies of the follower from a disk that has lost writes. Each must have exactly the
//! entries that are left, or refuse to run.

use norn_raft::{
    Config, ConfigError, HardState, Index, MemStorage, Message, MessageKind, RawNode,
    SafetyViolation, StepError, Term,
};

use super::{Follower, LEADER, NaiveLog, assert_has_log, config, snapshot};

const LOST_ENTRIES_MAX: u64 = 2;

pub(super) fn check_damaged_disks(follower: &Follower) {
    let disk = &follower.disk;
    let written_commit = follower.disk_hard_state.commit.0;

    for lost_count in 0..=LOST_ENTRIES_MAX.min(disk.last() - disk.base) {
        let mut log = disk.clone();
        log.truncate(disk.last() - lost_count);

        // A new commit index alone is not synced, so the disk may have an old one.
        check_restart(follower, &log, written_commit);
        check_restart(follower, &log, 0);
    }

    check_state_machine_ahead(follower);
}

fn check_restart(follower: &Follower, log: &NaiveLog, commit: u64) {
    let hard_state = HardState { commit: Index(commit), ..follower.disk_hard_state };
    let restarted = RawNode::new(config(follower.settings), recover(log, hard_state));

    let last = Index(log.last());
    if commit > log.last() {
        let refusal = ConfigError::CommitOutOfRange { commit: Index(commit), last };
        return assert_eq!(restarted.err(), Some(refusal), "committed entries are lost");
    }

    let raw = restarted.expect("no committed entry is known to be lost");
    assert_has_log(&raw, log);
    assert_eq!(raw.committed().0, commit.max(log.base), "committed after a restart");
    assert_eq!(raw.applied().0, log.base, "applied after a restart");
    assert_eq!(raw.term(), hard_state.term, "the term after a restart");

    check_lost_entry_is_noticed(follower, raw.clone());
    check_foreign_log_is_noticed(follower, raw);
}

/// A leader commits an entry that the follower had acknowledged, and no longer has.
fn check_lost_entry_is_noticed(follower: &Follower, mut raw: RawNode) {
    let last = raw.last_index();
    let acknowledged = Index(last.0 + 1);
    let heartbeat = follower.message(MessageKind::Heartbeat, LEADER);

    let result = raw.step(Message { commit: acknowledged, ..heartbeat });

    let violation = SafetyViolation::Lost { leader: LEADER, acknowledged, last };
    assert_eq!(result, Err(StepError::SafetyViolation(violation)));
}

/// A leader has another entry at the follower's commit index.
fn check_foreign_log_is_noticed(follower: &Follower, mut raw: RawNode) {
    let index = raw.committed();
    let own_term = raw.term_at(index).expect("the term of the last committed entry");
    let leader_term = Term(own_term.0 + 1);
    let append = follower.message(MessageKind::App, LEADER);

    let result = raw.step(Message { index, log_term: leader_term, ..append });

    let violation = SafetyViolation::Conflict { leader: LEADER, index, own_term, leader_term };
    assert_eq!(result, Err(StepError::SafetyViolation(violation)));
}

/// The state machine may have applied the whole log, but no entry that the log has lost.
fn check_state_machine_ahead(follower: &Follower) {
    let disk = &follower.disk;
    let restart = |applied| {
        let config = Config { applied, ..config(follower.settings) };
        RawNode::new(config, recover(disk, follower.disk_hard_state))
    };

    let last = Index(disk.last());
    let raw = restart(last).expect("the log has every applied entry");
    assert_eq!((raw.committed(), raw.applied()), (last, last), "an applied entry is committed");

    let applied = Index(last.0 + 1);
    let refusal = ConfigError::AppliedOutOfRange { applied, snapshot: Index(disk.base), last };
    assert_eq!(restart(applied).err(), Some(refusal), "an applied entry is lost");
}

pub(super) fn recover(log: &NaiveLog, hard_state: HardState) -> MemStorage {
    MemStorage::recovered(snapshot(log.base, log.base_term), hard_state, log.entries.clone())
}
