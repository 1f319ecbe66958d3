//! A member keeps as much of its log and its history as its flags say. docs/reference/flags.md.

use std::collections::VecDeque;

use norn_harness::demand;
use norn_harness::failure::CheckResult;

use norn_node::{AutoCompaction, Limits};

use super::Turn;
use norn_harness::monitors::Moment;

/// Multiples of `--snapshot-count` after which a checkpoint is overdue. A busy member may delay one
/// by up to ten times that count.
const CHECKPOINT_COUNTS_MAX: u64 = 11;
/// Time for a checkpoint while no write is in flight, with the smallest steps.
const CHECKPOINT_MS_MAX: u64 = 2_000;

#[derive(Default)]
pub(super) struct Monitor {
    compacted: Option<u64>,
    checkpoint: u64,
    /// The last turn in which no checkpoint was due, or the disk was busy.
    excused: Moment,
    /// The member's revisions, each after the time in milliseconds at which it was reached.
    revisions: VecDeque<(u64, i64)>,
}

impl Monitor {
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        self.check_log(turn)?;
        self.check_checkpoints(turn)?;
        self.check_history(turn)
    }

    /// Checks the number of applied entries in memory: enough after each trim, and never many more.
    fn check_log(&mut self, turn: &Turn<'_>) -> CheckResult {
        let node = turn.node;
        let config = turn.node.config();
        let compacted = node.raft().storage().first_index().0 - 1;
        let is_trimmed = self.compacted.replace(compacted).is_some_and(|before| before < compacted);
        let kept = node.applied().saturating_sub(compacted);

        // With a lowered limit on the log's bytes, neither bound on the number of entries is
        // checked.
        let is_limited = config.limits.log_bytes < Limits::default().log_bytes;
        let may_retain = node.is_installing_snapshot() || node.is_rewriting();
        let kept_max = config.catch_up_entries + config.memory_entries;
        // The first entry is dropped early if an older server may join.
        let has_enough =
            !is_trimmed || compacted <= turn.base.max(1) || kept >= config.catch_up_entries;
        let has_few_more = may_retain || kept <= kept_max || node.applied() <= turn.base + kept_max;
        demand!(
            is_limited || (has_enough && has_few_more),
            "A member keeps --snapshot-catchup-entries in memory, and few more.",
            "{kept} entries; configured: {}",
            config.catch_up_entries
        );
        Ok(())
    }

    /// Fails if a checkpoint stays overdue while the member is healthy and its disk is idle.
    fn check_checkpoints(&mut self, turn: &Turn<'_>) -> CheckResult {
        let node = turn.node;
        let saved = turn.logged("saved snapshot to disk").unwrap_or(turn.base);
        self.checkpoint = self.checkpoint.max(saved);

        let applied_max = self.checkpoint + CHECKPOINT_COUNTS_MAX * node.config().snapshot_count;
        let is_busy = || node.writes_in_flight().next().is_some() || !node.is_healthy();
        if node.applied() <= applied_max || is_busy() || node.store().is_compacting() {
            self.excused = turn.at;
        }

        demand!(
            turn.at.awake_ms - self.excused.awake_ms <= CHECKPOINT_MS_MAX,
            "A checkpoint follows within eleven times --snapshot-count entries.",
            "applied {}, checkpoint at {}",
            node.applied(),
            self.checkpoint
        );
        Ok(())
    }

    /// Records when each revision was reached. Checks that only a leader starts a periodic
    /// compaction, and that the compaction keeps the revisions of the retention period.
    fn check_history(&mut self, turn: &Turn<'_>) -> CheckResult {
        let AutoCompaction::Periodic { retention_ms } = turn.node.config().auto_compaction else {
            return Ok(());
        };

        let now_ms = turn.at.now_ms;
        let current = turn.node.store().current();
        if self.revisions.back().is_none_or(|(_, last)| *last != current) {
            self.revisions.push_back((now_ms, current));
        }

        let Some(target) = turn.logged("starting auto compaction") else { return Ok(()) };
        // As in etcd, the revision is sampled ten times per period, so only nine tenths of the
        // period are certain to be kept.
        let is_old = |(at_ms, _): &&(u64, i64)| at_ms + retention_ms * 9 / 10 <= now_ms;
        let oldest_needed = self.revisions.iter().rfind(is_old).map_or(current, |(_, old)| *old);
        demand!(
            target.cast_signed() <= oldest_needed && turn.node.is_leader(),
            "An automatic compaction keeps the revisions of --auto-compaction-retention.",
            "at {target}; {oldest_needed} is needed"
        );
        Ok(())
    }
}
