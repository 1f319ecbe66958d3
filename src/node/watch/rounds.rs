//! Batches the events of a stream whose watchers have fallen behind.
//!
//! A client pays for each response, however small, and its flow-control window may hide that it
//! lags until it is seconds behind. So the lagging watchers of a stream are fed in rounds. In a
//! round, each gets all its events up to the round's revision, usually in one response. The next
//! round waits for a time that grows with the number of those responses, and the events of that
//! time share one.
//!
//! If a round's responses had several events each, the watchers that it has synced wait for the
//! next round too. They would otherwise get a response for each revision.
//!
//! A single revision is never delayed by its own fan-out, and a few lagging watchers cause no
//! pause.

use serde::{Deserialize, Serialize};

use crate::Time;

/// Responses per millisecond at which rounds follow each other. Python's gRPC client processes
/// about twice as many.
const RESPONSES_PER_MS: u64 = 10;
/// The longest time from one round to the next. etcd takes as long to feed 2,000 lagging watchers.
const ROUND_MS_MAX: u64 = 400;
/// The average events per response from which synced watchers wait for the next round. Without
/// rounds, such a stream would carry 40,000 responses a second or more.
const BATCH_EVENTS_MIN: u64 = 4;
/// The time that a client gets to read what a pause has withheld, before a compaction cancels it.
const EXCUSED_LAG_MS: u64 = 2_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Rounds {
    current: Option<Round>,
    /// The end of the pause after the last round, until it has passed.
    paused_until: Option<Time>,
    /// Whether the responses of the last round had at least [`BATCH_EVENTS_MIN`] events on average.
    has_large_batches: bool,
    /// The end of the last pause.
    last_pause_end: Option<Time>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Round {
    began: Time,
    /// The revision up to which it feeds the watchers.
    revision: i64,
    responses: u64,
    events: u64,
}

impl Rounds {
    pub(super) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Whether the events of synced watchers wait for the end of the pause.
    pub(super) fn is_batching(&self) -> bool {
        self.is_paused() && self.has_large_batches
    }

    /// Until when a lag of the stream may be due to a pause, and not to its client.
    pub(super) fn excuses_lag_until(&self) -> Time {
        self.last_pause_end.map_or(Time::default(), |end| end + EXCUSED_LAG_MS)
    }

    /// Counts a response. The first one begins a round at the store's `revision`.
    pub(super) fn record_response(&mut self, now: Time, revision: i64, events: u64) {
        let first = Round { began: now, revision, responses: 0, events: 0 };
        let round = self.current.get_or_insert(first);

        round.responses += 1;
        round.events += events;
    }

    /// Ends the round if no watcher needs its revisions any more. `oldest` is the next revision of
    /// the stream's oldest lagging watcher. Returns the end of the pause, if one begins.
    pub(super) fn end_if_complete(&mut self, now: Time, oldest: Option<i64>) -> Option<Time> {
        let round =
            self.current.take_if(|round| oldest.is_none_or(|next| next > round.revision))?;
        let next_round = round.began + (round.responses / RESPONSES_PER_MS).min(ROUND_MS_MAX);

        self.has_large_batches = round.events >= round.responses * BATCH_EVENTS_MIN;
        self.paused_until = (next_round > now).then_some(next_round);
        self.last_pause_end = self.paused_until.or(self.last_pause_end);
        self.paused_until
    }

    pub(super) fn end_pause_if_due(&mut self, now: Time) {
        self.paused_until.take_if(|until| *until <= now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_the_responses_of_a_round_up_to_a_limit() {
        let began = Time::from_ms(1_000);

        for (responses, took_ms, pause_end_ms) in
            [(9, 0, None), (500, 1, Some(50)), (500, 50, None), (20_000, 30, Some(400))]
        {
            let mut rounds = Rounds::default();
            for _ in 0..responses {
                rounds.record_response(began, 7, 1);
            }

            assert_eq!(rounds.end_if_complete(began + took_ms, Some(7)), None);
            let pause_end = rounds.end_if_complete(began + took_ms, Some(8));
            assert_eq!(pause_end, pause_end_ms.map(|ms| began + ms));

            rounds.end_pause_if_due(began + 49);
            assert_eq!(rounds.is_paused(), pause_end.is_some());
            rounds.end_pause_if_due(began + 400);
            assert!(!rounds.is_paused());
        }
    }

    #[test]
    fn synced_watchers_wait_only_during_the_pause_after_large_batches() {
        let began = Time::from_ms(1_000);

        for (events, is_batching) in [(3, false), (4, true)] {
            let mut rounds = Rounds::default();
            for _ in 0..500 {
                rounds.record_response(began, 7, events);
            }

            rounds.end_if_complete(began, None);
            assert_eq!(rounds.is_batching(), is_batching);

            rounds.end_pause_if_due(began + 50);
            assert!(!rounds.is_batching());
        }
    }
}
