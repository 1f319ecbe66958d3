//! A leader stops replicating to a follower only while a snapshot for it is being exported or
//! sent. Every failure must reach raft, which then retries. Raft thesis, 5.1.

use std::collections::BTreeMap;

use norn_harness::demand;
use norn_harness::failure::CheckResult;
use norn_raft::ProgressState;

use super::Turn;

#[derive(Default)]
pub(super) struct Monitor {
    /// By follower: the transfers whose end the host has not reported.
    transfers: BTreeMap<u64, usize>,
}

impl Monitor {
    pub(super) fn on_sending(&mut self, follower: u64) {
        *self.transfers.entry(follower).or_default() += 1;
    }

    pub(super) fn on_sent(&mut self, follower: u64) {
        self.transfers.entry(follower).and_modify(|count| *count = count.saturating_sub(1));
    }

    /// Checks that each follower in state Snapshot has a transfer in progress. While any export
    /// runs, a transfer may be yet to begin, so nothing is checked.
    pub(super) fn check(&self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.node.raft();
        if !raft.is_leader() || turn.node.export_count() > 0 {
            return Ok(());
        }

        for (id, progress) in raft.progress() {
            demand!(
                progress.state != ProgressState::Snapshot
                    || self.transfers.get(&id.0).is_some_and(|count| *count > 0),
                "A leader waits only for a snapshot that is being exported or sent.",
                "{id:?}: {progress:?}"
            );
        }
        Ok(())
    }
}
