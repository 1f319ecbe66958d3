//! Checks the time that `apply` is given against the simulation's own.

use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};

const NEVER_FALLS: &str = "The group's time never falls.";
const NEVER_HURRIES: &str = "The group's time advances no faster than the fastest clock.";
const ADVANCES: &str = "Without faults, the group's time advances as the clocks do.";

/// The earlier batches that one is compared with, so that a long run takes linear time.
const COMPARED_MAX: usize = 300;

/// When a batch was made, as far as the simulation knows. Each is in seconds.
#[derive(Clone, Copy, Default)]
pub(super) struct BatchTimes {
    pub(super) first_sent: f64,
    pub(super) first_applied: f64,
    /// The error that rounding to a clock's resolution may have caused.
    pub(super) tolerance: f64,
}

#[derive(Default)]
pub(super) struct GroupTime {
    /// How much the fastest clock of the run so far was too fast. 0.5 means by half.
    excess_rate: f64,
    batches: Vec<(Duration, BatchTimes)>,
}

impl GroupTime {
    pub(super) fn on_clock_rate(&mut self, ppm: i64) {
        self.excess_rate = self.excess_rate.max(ppm as f64 / 1e6);
    }

    pub(super) fn on_batch(&mut self, time: Duration, mut real: BatchTimes) -> CheckResult {
        // A batch is made after the one before it, and may have no write.
        if let Some((_, last)) = self.batches.last() {
            real.first_sent = real.first_sent.max(last.first_sent);
        }

        for (earlier_time, earlier) in self.batches.iter().rev().take(COMPARED_MAX) {
            let Some(advance) = time.checked_sub(*earlier_time) else {
                return Err(Failure::new(
                    NEVER_FALLS,
                    format!("{time:?} follows {earlier_time:?}"),
                ));
            };

            let elapsed = real.first_applied - earlier.first_sent;
            if advance.as_secs_f64() > elapsed * (1.0 + self.excess_rate) + real.tolerance {
                let detail = format!("it has advanced by {advance:?} within {elapsed:.3}s");
                return Err(Failure::new(NEVER_HURRIES, detail));
            }
        }

        self.batches.push((time, real));
        Ok(())
    }

    /// The group's time at `seconds`, as it should be if no fault has followed the last batch.
    pub(super) fn estimate(&self, seconds: f64) -> Duration {
        self.batches.last().map_or(Duration::ZERO, |(time, real)| {
            *time + Duration::from_secs_f64(seconds - real.first_applied)
        })
    }

    /// Checks the batches of the last two writes, after the recovery. Late copies of earlier writes
    /// may follow them.
    pub(super) fn check_last_advance(&self) -> CheckResult {
        let mut batches: Vec<_> = self.batches.iter().collect();
        batches.dedup_by_key(|(_, real)| real.first_sent);

        let [.., (earlier_time, earlier), (time, last)] = batches[..] else { return Ok(()) };

        // A new leader counts from the moment at which it has applied the earlier batch.
        let advance = time.saturating_sub(*earlier_time);
        let elapsed = last.first_sent - earlier.first_applied;

        if advance.as_secs_f64() < elapsed / 2.0 - last.tolerance {
            let detail = format!("it has advanced by {advance:?} within {elapsed:.3}s");
            return Err(Failure::new(ADVANCES, detail));
        }
        Ok(())
    }
}
