//! Keepalive: server pings, and enforcement of the client's ping rate.
//!
//! The rules are those of grpc-go's server. A ping that follows the previous one too soon is a
//! strike. Anything that the server sends on a stream resets the strikes. The third strike closes
//! the connection.

use std::time::Duration;

use crate::Time;

/// Number of strikes that are tolerated.
const STRIKES_MAX: u32 = 2;
/// Minimum interval between client pings while no stream is open.
const IDLE_MIN: Duration = Duration::from_secs(2 * 3600);

/// Keepalive parameters and the ping enforcement policy.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// Minimum interval between client pings while streams are open. Zero disables enforcement.
    pub ping_min: Duration,
    /// Idle time after which the server pings the client.
    pub interval: Duration,
    /// Time that the client has to respond to a ping.
    pub timeout: Duration,
}

/// The keepalive state of one connection.
#[derive(Debug)]
pub struct Keepalive {
    rules: Rules,
    last_ping: Option<Time>,
    strikes: u32,
    /// Whether the server has sent something on a stream since the last ping.
    has_spoken: bool,
    /// When data was last received from the client.
    heard: Time,
    /// Deadline for the client's response while a ping is in flight.
    asked: Option<Time>,
}

/// What to do after checking the keepalive timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pulse {
    /// Check again at this time.
    Later(Time),
    /// Send a ping now, and check again at this time.
    Ping(Time),
    /// The ping timed out: close the connection.
    Lost,
}

impl Keepalive {
    /// Starts the idle timer at `now`.
    pub fn new(rules: Rules, now: Time) -> Keepalive {
        Keepalive { rules, last_ping: None, strikes: 0, has_spoken: false, heard: now, asked: None }
    }

    /// Records that data arrived from the client.
    pub fn hear(&mut self, now: Time) {
        self.heard = now;
        self.asked = None;
    }

    /// Records that the server sent on a stream, which resets the ping strikes.
    pub fn speak(&mut self) {
        self.has_spoken = true;
    }

    /// Counts a client ping. Returns `false` if the client has too many strikes.
    #[must_use]
    pub fn allows_ping(&mut self, now: Time, has_streams: bool) -> bool {
        let since = self.last_ping.replace(now).map(|last| now.saturating_sub(last));
        if std::mem::take(&mut self.has_spoken) {
            self.strikes = 0;
            return true;
        }
        if self.rules.ping_min.is_zero() {
            return true;
        }
        let min = if has_streams { self.rules.ping_min } else { IDLE_MIN };
        if since.is_some_and(|since| since < min) {
            self.strikes += 1;
        }
        self.strikes <= STRIKES_MAX
    }

    /// Checks the timer and returns what to do.
    pub fn look(&mut self, now: Time) -> Pulse {
        if let Some(until) = self.asked {
            return if now < until { Pulse::Later(until) } else { Pulse::Lost };
        }
        let due = self.heard.saturating_add(self.rules.interval);
        if now < due {
            return Pulse::Later(due);
        }
        let until = now.saturating_add(self.rules.timeout);
        self.asked = Some(until);
        Pulse::Ping(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_secs(5);
    const SHORT: Duration = Duration::from_nanos(1);

    fn keepalive() -> Keepalive {
        let (interval, timeout) = (Duration::from_secs(60), Duration::from_secs(20));
        Keepalive::new(Rules { ping_min: MIN, interval, timeout }, Time::ZERO)
    }

    /// Sends twenty pings at this interval and returns how many are allowed.
    fn allowed(has_streams: bool, apart: Duration) -> usize {
        let mut keepalive = keepalive();
        (1..=20).take_while(|n| keepalive.allows_ping(apart * *n, has_streams)).count()
    }

    #[test]
    fn without_a_limit_every_ping_is_allowed() {
        let rules = Rules { ping_min: Duration::ZERO, interval: MIN, timeout: MIN };
        let mut keepalive = Keepalive::new(rules, Time::ZERO);
        assert!((0..100).all(|_| keepalive.allows_ping(Time::ZERO, false)));
    }

    #[test]
    fn the_distance_of_pings_counts() {
        assert_eq!(allowed(true, MIN), 20);
        assert_eq!(allowed(true, MIN - SHORT), 3);
        assert_eq!(allowed(false, MIN), 3, "there is nothing to keep alive");
        assert_eq!(allowed(false, IDLE_MIN - SHORT), 3);
        assert_eq!(allowed(false, IDLE_MIN), 20);
    }

    #[test]
    fn strikes_are_taken_back_by_an_answer_and_not_by_waiting() {
        let mut strict = keepalive();
        let seconds = [0, 1, 2, 60, 61].map(Duration::from_secs);
        assert_eq!(
            seconds.map(|now| strict.allows_ping(now, true)),
            [true, true, true, true, false]
        );
        let mut kind = keepalive();
        for second in 0..40 {
            assert!(kind.allows_ping(Duration::from_secs(second), true), "after {second} s");
            if second % 3 == 0 {
                kind.speak();
            }
        }
    }

    #[test]
    fn a_silent_client_is_asked_once_and_then_lost() {
        let at = Duration::from_secs;
        let mut keepalive = keepalive();
        keepalive.hear(at(10));
        assert_eq!(keepalive.look(at(60)), Pulse::Later(at(70)));
        assert_eq!(keepalive.look(at(70)), Pulse::Ping(at(90)));
        assert_eq!(keepalive.look(at(89)), Pulse::Later(at(90)));
        keepalive.hear(at(89));
        assert_eq!(keepalive.look(at(90)), Pulse::Later(at(149)));
        assert_eq!(keepalive.look(at(200)), Pulse::Ping(at(220)));
        assert_eq!(keepalive.look(at(220)), Pulse::Lost);
    }
}
