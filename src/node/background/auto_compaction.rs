//! Auto-compaction: the leader compacts by age or by number of revisions. Every member takes
//! samples, so that a new leader has history.

use std::collections::VecDeque;

use norn_proto::etcdserverpb as pb;
use norn_raft::RawNode;
use serde::{Deserialize, Serialize};

use crate::Time;
use crate::calls::Proposals;
use crate::command::Command;
use crate::config::AutoCompaction;
use crate::state::State;
use crate::turn::Turn;

const HOUR_MS: u64 = 3_600_000;
/// Check interval of the revision mode.
const REVISION_CHECK_MS: u64 = 300_000;
/// Samples per compaction interval of the periodic mode.
const SAMPLES_PER_INTERVAL: u64 = 10;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AutoCompactor {
    mode: AutoCompaction,
    next_check: Time,
    /// Periodic mode: revisions at past checks, oldest first.
    samples: VecDeque<i64>,
    last_success: Time,
    last_target: i64,
    /// Milliseconds between two compactions. The first one comes after the whole retention time.
    interval_ms: u64,
}

impl AutoCompactor {
    pub(crate) fn new(mode: AutoCompaction, now: Time) -> AutoCompactor {
        let interval_ms = match mode {
            AutoCompaction::Periodic { retention_ms } => retention_ms,
            _ => REVISION_CHECK_MS,
        };
        AutoCompactor {
            mode,
            next_check: match mode {
                AutoCompaction::Periodic { .. } => now,
                _ => now + REVISION_CHECK_MS,
            },
            samples: VecDeque::new(),
            last_success: now,
            last_target: 0,
            interval_ms,
        }
    }

    /// Runs the check if it is due: schedules the next one and, in periodic mode, samples the
    /// `current` revision. Returns the revision at which a leader is to compact now.
    fn run_check(&mut self, now: Time, current: i64, is_leader: bool) -> Option<i64> {
        if now < self.next_check {
            return None;
        }

        let target = match self.mode {
            AutoCompaction::Off => return None,
            AutoCompaction::Revision { retention } => {
                self.next_check = now + REVISION_CHECK_MS;
                current - retention
            }
            AutoCompaction::Periodic { retention_ms } => {
                let interval_ms = retention_ms.min(HOUR_MS);
                let sample_ms = (interval_ms / SAMPLES_PER_INTERVAL).max(1);
                self.next_check = now + sample_ms;
                // The samples span the retention time, so the oldest one is the target.
                let window = retention_ms / sample_ms + 1;

                let last = self.samples.back().copied();
                assert!(last <= Some(current), "revision {current} follows {last:?}");
                let oldest = self.samples.front().copied();
                self.samples.push_back(current);
                if self.samples.len() as u64 > window {
                    self.samples.pop_front();
                }

                if now.since(self.last_success) < self.interval_ms {
                    return None;
                }
                oldest?
            }
        };

        (is_leader && target > 0 && target != self.last_target).then_some(target)
    }

    fn record_proposed(&mut self, target: i64, now: Time) {
        self.last_target = target;
        self.last_success = now;
        if let AutoCompaction::Periodic { retention_ms } = self.mode {
            self.interval_ms = retention_ms.min(HOUR_MS);
        }
    }

    /// Proposes a compaction if one is due. Only the leader does this.
    pub(crate) fn propose(
        &mut self,
        turn: &mut Turn,
        raft: &RawNode,
        state: &State,
        proposals: &mut Proposals,
    ) {
        let current = state.store.current();
        let is_leader = raft.is_leader();
        let Some(target) = self.run_check(turn.now, current, is_leader) else { return };
        assert!(target <= current, "compaction at {target}, and {current} is current");

        self.record_proposed(target, turn.now);
        turn.info("starting auto compaction", vec![("revision", target.to_string())]);

        let request = pb::CompactionRequest { revision: target, physical: false };
        proposals.propose_internal(turn, &state.auth, &Command::Compaction(request));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_mode_retains_about_one_period() {
        let period = 600_000;
        let mode = AutoCompaction::Periodic { retention_ms: period };
        let mut compactor = AutoCompactor::new(mode, Time::from_ms(0));
        let mut compacted = Vec::new();

        for minute in 0..=30 {
            let now = Time::from_ms(minute * 60_000);
            if let Some(target) = compactor.run_check(now, minute.cast_signed() + 100, true) {
                compactor.record_proposed(target, now);
                compacted.push((minute, target));
            }
        }

        // The window holds one sample more than a period, as in etcd.
        assert_eq!(compacted, [(10, 100), (20, 109), (30, 119)]);
    }

    #[test]
    fn revision_mode_retains_a_number_of_revisions() {
        let mode = AutoCompaction::Revision { retention: 10 };
        let mut compactor = AutoCompactor::new(mode, Time::from_ms(0));
        let at = |minutes: u64| Time::from_ms(minutes * 60_000);

        assert_eq!(compactor.run_check(at(4), 100, true), None);
        assert_eq!(compactor.run_check(at(5), 100, true), Some(90));
        compactor.record_proposed(90, at(5));
        assert_eq!(compactor.run_check(at(10), 100, true), None, "unchanged");
        assert_eq!(compactor.run_check(at(15), 120, false), None, "not leading");
    }
}
