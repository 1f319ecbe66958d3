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
const IDLE_PING_INTERVAL_MIN: Duration = Duration::from_secs(2 * 3600);

/// Keepalive parameters and the ping enforcement policy.
#[derive(Clone, Copy, Debug)]
pub struct KeepaliveConfig {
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
    config: KeepaliveConfig,
    last_ping: Option<Time>,
    strikes: u32,
    /// Whether the server has sent something on a stream since the last ping.
    has_sent: bool,
    /// When data was last received from the client.
    last_received: Time,
    /// Deadline for the client's response while a ping is in flight.
    ping_deadline: Option<Time>,
}

/// What to do after checking the keepalive timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeepaliveAction {
    /// Check again at this time.
    Later(Time),
    /// Send a ping now, and check again at this time.
    Ping(Time),
    /// The ping timed out: close the connection.
    Lost,
}

impl Keepalive {
    /// Starts the idle timer at `now`.
    pub fn new(config: KeepaliveConfig, now: Time) -> Keepalive {
        Keepalive {
            config,
            last_ping: None,
            strikes: 0,
            has_sent: false,
            last_received: now,
            ping_deadline: None,
        }
    }

    /// Records that data arrived from the client.
    pub(crate) fn on_receive(&mut self, now: Time) {
        self.last_received = now;
        self.ping_deadline = None;
    }

    /// Records that the server sent on a stream, which resets the ping strikes.
    pub(crate) fn on_send(&mut self) {
        self.has_sent = true;
    }

    /// Counts a client ping. Returns `false` if the client has too many strikes.
    #[must_use]
    pub(crate) fn allows_ping(&mut self, now: Time, has_streams: bool) -> bool {
        let since = self.last_ping.replace(now).map(|last| now.saturating_sub(last));
        if std::mem::take(&mut self.has_sent) {
            self.strikes = 0;
            return true;
        }
        if self.config.ping_min.is_zero() {
            return true;
        }

        let min = if has_streams { self.config.ping_min } else { IDLE_PING_INTERVAL_MIN };
        if since.is_some_and(|since| since < min) {
            self.strikes += 1;
        }
        self.strikes <= STRIKES_MAX
    }

    /// Checks the timer and returns what to do.
    pub(crate) fn handle_timeout(&mut self, now: Time) -> KeepaliveAction {
        if let Some(until) = self.ping_deadline {
            return if now < until { KeepaliveAction::Later(until) } else { KeepaliveAction::Lost };
        }
        let due = self.last_received.saturating_add(self.config.interval);
        if now < due {
            return KeepaliveAction::Later(due);
        }

        let until = now.saturating_add(self.config.timeout);
        self.ping_deadline = Some(until);
        KeepaliveAction::Ping(until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_secs(5);
    const SHORT: Duration = Duration::from_nanos(1);

    fn keepalive() -> Keepalive {
        let interval = Duration::from_secs(60);
        let timeout = Duration::from_secs(20);
        Keepalive::new(KeepaliveConfig { ping_min: MIN, interval, timeout }, Time::ZERO)
    }

    /// Sends twenty pings at this interval and returns how many are allowed.
    fn count_allowed_pings(has_streams: bool, apart: Duration) -> usize {
        let mut keepalive = keepalive();
        (1..=20).take_while(|n| keepalive.allows_ping(apart * *n, has_streams)).count()
    }

    #[test]
    fn without_a_limit_every_ping_is_allowed() {
        let rules = KeepaliveConfig { ping_min: Duration::ZERO, interval: MIN, timeout: MIN };
        let mut keepalive = Keepalive::new(rules, Time::ZERO);
        assert!((0..100).all(|_| keepalive.allows_ping(Time::ZERO, false)));
    }

    #[test]
    fn minimum_ping_interval_is_enforced() {
        assert_eq!(count_allowed_pings(true, MIN), 20);
        assert_eq!(count_allowed_pings(true, MIN - SHORT), 3);
        assert_eq!(count_allowed_pings(false, MIN), 3, "there is nothing to keep alive");
        assert_eq!(count_allowed_pings(false, IDLE_PING_INTERVAL_MIN - SHORT), 3);
        assert_eq!(count_allowed_pings(false, IDLE_PING_INTERVAL_MIN), 20);
    }

    #[test]
    fn responses_reset_strikes_but_waiting_does_not() {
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
                kind.on_send();
            }
        }
    }

    #[test]
    fn idle_client_is_pinged_once_and_then_times_out() {
        let at = Duration::from_secs;
        let mut keepalive = keepalive();
        keepalive.on_receive(at(10));
        assert_eq!(keepalive.handle_timeout(at(60)), KeepaliveAction::Later(at(70)));
        assert_eq!(keepalive.handle_timeout(at(70)), KeepaliveAction::Ping(at(90)));
        assert_eq!(keepalive.handle_timeout(at(89)), KeepaliveAction::Later(at(90)));
        keepalive.on_receive(at(89));
        assert_eq!(keepalive.handle_timeout(at(90)), KeepaliveAction::Later(at(149)));
        assert_eq!(keepalive.handle_timeout(at(200)), KeepaliveAction::Ping(at(220)));
        assert_eq!(keepalive.handle_timeout(at(220)), KeepaliveAction::Lost);
    }
}
