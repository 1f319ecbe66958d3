//! Limits the rate of watch responses for a client that has stalled, so that each has more events.
//!
//! A client pays mostly per response, but flow control counts bytes. A window of 16 MiB admits
//! 100,000 responses with one event each, which a Python client processes in ten seconds. While a
//! stream waits here, its watchers fall behind, and the node then sends their events in batches.

use std::time::Duration;

use norn_knobs::Knob;

/// Time for which the connection takes nothing, after which its client counts as slow.
const STALL_MS_MIN: Knob<u64> = Knob::new(100, 1..=10);
/// How long the rate is limited after a stall. A client that is too slow stalls again sooner, and
/// one that has only paused gets its low latency back.
const LIMITED_FOR: Duration = Duration::from_secs(10);
/// Mean time between two responses at the limit: about what grpcio takes for one.
const RESPONSE_INTERVAL: Duration = Duration::from_micros(100);
/// Responses that may be sent without a pause, so that one event for many watchers is not delayed.
const BURST_RESPONSES: Knob<u32> = Knob::new(10_000, 1..=10);

/// A token bucket. Its times are relative to any fixed instant.
#[derive(Default)]
pub(super) struct WatchPacer {
    limited_until: Duration,
    /// When the bucket is full again.
    full_at: Duration,
}

impl WatchPacer {
    /// Records that the connection took `responses` at `taken_at`, and is ready for more `now`.
    /// Returns how long it has to wait for them.
    pub(super) fn pause(&mut self, responses: u32, taken_at: Duration, now: Duration) -> Duration {
        if now.saturating_sub(taken_at) >= Duration::from_millis(STALL_MS_MIN.get()) {
            self.limited_until = now + LIMITED_FOR;
        }
        self.full_at = self.full_at.max(now) + RESPONSE_INTERVAL * responses;
        let if_empty = now + RESPONSE_INTERVAL * BURST_RESPONSES.get();
        if now >= self.limited_until {
            self.full_at = self.full_at.min(if_empty);
        }
        self.full_at.saturating_sub(if_empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[derive(Default)]
    struct Client {
        pacer: WatchPacer,
        now: Duration,
    }

    impl Client {
        fn take(&mut self, responses: u32, duration: Duration) {
            let taken_at = self.now;
            self.now += duration;
            self.now += self.pacer.pause(responses, taken_at, self.now);
        }

        /// Takes up to 100,000 responses a second, and returns how many it got.
        fn read_for(&mut self, duration: Duration) -> u32 {
            let (end, mut responses) = (self.now + duration, 0);
            while self.now < end {
                self.take(100, MS);
                responses += 100;
            }
            responses
        }
    }

    #[test]
    fn rate_is_limited_only_for_a_while_after_a_stall() {
        let mut client = Client::default();
        assert_eq!(client.read_for(60_000 * MS), 6_000_000);
        client.take(1, 99 * MS);
        assert_eq!(client.read_for(1_000 * MS), 100_000);

        client.take(1, 100 * MS);
        let responses = client.read_for(LIMITED_FOR);
        assert!((100_000..=101_200).contains(&responses), "{responses}");
        assert_eq!(client.read_for(1_000 * MS), 100_000);
    }

    #[test]
    fn burst_after_a_stall_is_not_delayed() {
        let mut client = Client::default();
        client.take(1, 1_000 * MS);
        for _ in 0..5 {
            assert_eq!(client.read_for(100 * MS), 10_000);
            client.now += 1_000 * MS;
        }
    }
}
