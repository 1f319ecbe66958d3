//! The group's time, which the leader writes into each batch.
//!
//! A member that applies a batch knows that at least the batch's time has passed, and counts on
//! from there by its own monotonic clock. When it becomes the leader, it goes on with that count.
//! So the time never falls, and is never ahead of what the leaders' clocks have measured.

use std::time::Duration;

use norn_raft::Term;

pub(super) struct GroupClock {
    group_time: Duration,
    /// What the member's clock showed at `group_time`.
    local_time: Duration,
    /// The last term in which this member has read the clock as the leader.
    led_term: Option<Term>,
}

impl GroupClock {
    pub(super) fn new(batch_time: Duration, now: Duration) -> GroupClock {
        GroupClock { group_time: batch_time, local_time: now, led_term: None }
    }

    /// Takes the time of the last applied batch. `term` is the member's.
    pub(super) fn observe(&mut self, batch_time: Duration, term: Term, now: Duration) {
        // A leader's own batches would set it back by the time that they took to commit.
        if Some(term) != self.led_term {
            self.group_time = batch_time;
            self.local_time = now;
        }
    }

    /// Takes the time that the current leader has announced. A later batch may have overtaken it.
    pub(super) fn advance_to(&mut self, announced: Duration, now: Duration) {
        self.group_time = self.at(now).max(announced);
        self.local_time = now;
    }

    fn at(&self, now: Duration) -> Duration {
        self.group_time + now.saturating_sub(self.local_time)
    }

    /// The time for a new batch. The leader must have applied those of all earlier terms.
    pub(super) fn read(&mut self, term: Term, now: Duration) -> Duration {
        self.led_term = Some(term);

        self.at(now)
    }
}
