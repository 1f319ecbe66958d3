//! The leader's decision to release the results of clients that have stopped writing. Otherwise a
//! departed client's last output would stay in every snapshot.

use std::collections::VecDeque;

use super::protocol::{Write, WriteId};
use super::sessions::Sessions;

/// The number of times that the leader looks at the sessions within their retention.
const CHECKS_PER_RETENTION: u64 = 4;
/// The most releases in one batch.
const RELEASES_MAX: usize = 2048;

/// The state of a leader in one term. An outage therefore never counts towards the retention.
pub(super) struct Expiry {
    retention_ticks: u64,
    /// Ticks, each with the group's position then. The oldest comes first.
    positions: VecDeque<(u64, u64)>,
    /// The last write of each client whose results are due.
    due: Vec<WriteId>,
}

impl Expiry {
    pub(super) fn new(retention_ticks: u64) -> Expiry {
        Expiry { retention_ticks, positions: VecDeque::new(), due: Vec::new() }
    }

    pub(super) fn check(&mut self, sessions: &Sessions, position: u64, tick: u64) {
        let interval = self.retention_ticks.div_ceil(CHECKS_PER_RETENTION);
        if self.positions.back().is_some_and(|(at, _)| tick < at + interval) {
            return;
        }
        self.positions.push_back((tick, position));

        let is_old = |(at, _): &mut (u64, u64)| *at + self.retention_ticks <= tick;
        if let Some((_, then)) = self.positions.pop_front_if(is_old) {
            self.due = sessions.last_writes_until(then).collect();
        }
    }

    /// Adds releases to a batch. Each is a write which says that its client no longer waits for it,
    /// so it is never executed.
    pub(super) fn add_releases(&mut self, writes: &mut Vec<Write>) {
        let released = self.due.drain(self.due.len().saturating_sub(RELEASES_MAX)..);

        writes.extend(released.map(|id| Write {
            id,
            first_pending: id.sequence.saturating_add(1),
            sent_after: 0,
            command: Default::default(),
        }));
    }
}
