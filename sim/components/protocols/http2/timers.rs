//! Pings, keepalive timers and graceful shutdown.

use std::time::Duration;

use norn_grpc::Reason;
use norn_grpc::frame::{ACK, PING};

use super::{Control, Episode, WINDOW_MAX};
use crate::components::protocols::Check;

/// The rules of grpc-go's server.
const STRIKES_MAX: u32 = 2;
const IDLE_PING_INTERVAL_MIN: Duration = Duration::from_secs(7_200);
const GOAWAY_ACK_TIMEOUT: Duration = Duration::from_secs(5);
const NANOSECOND: Duration = Duration::from_nanos(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Shutdown {
    NotStarted,
    /// The first GOAWAY is sent, and a ping with this payload.
    Announced {
        until: Duration,
        ping: Vec<u8>,
    },
    Draining,
}

pub(super) struct Timers {
    last_received: Duration,
    ping_deadline: Option<Duration>,
    last_client_ping: Option<Duration>,
    strikes: u32,
    /// Whether headers, data or trailers were sent since the client's last ping.
    pub has_responded: bool,
    /// The payload of the server's last ping.
    pub server_ping: Vec<u8>,
}

impl Timers {
    pub(super) fn new(now: Duration) -> Timers {
        Timers {
            last_received: now,
            ping_deadline: None,
            last_client_ping: None,
            strikes: 0,
            has_responded: false,
            server_ping: vec![0; 8],
        }
    }

    pub(super) fn on_receive(&mut self, now: Duration) {
        self.last_received = now;
        self.ping_deadline = None;
    }
}

impl Episode<'_> {
    /// Sends a ping or an acknowledgement. Too many early pings are a connection error.
    pub(super) fn ping(&mut self) -> Check {
        if self.rng.chance_permille(300) {
            return self.acknowledge_ping();
        }

        // The ping is sent now, just before it is allowed, or exactly when it is allowed.
        let timers = &mut self.timers;
        let policy = self.limits.keepalive.ping_min;
        let interval = if self.streams.is_empty() { IDLE_PING_INTERVAL_MIN } else { policy };
        let allowed_at = timers.last_client_ping.map_or(self.now, |last| last + interval);
        let early = allowed_at.saturating_sub(NANOSECOND);
        self.now = self.now.max(*self.rng.pick(&[Duration::ZERO, early, allowed_at]));

        timers.last_client_ping = Some(self.now);
        if std::mem::take(&mut timers.has_responded) {
            timers.strikes = 0;
        } else if self.now < allowed_at && !policy.is_zero() {
            timers.strikes += 1;
        }

        let payload = self.rng.next().to_be_bytes();
        if timers.strikes > STRIKES_MAX {
            self.expect_failure(Reason::EnhanceYourCalm);
        } else {
            self.expected.push_back(Control::PingAck(payload.to_vec()));
        }
        self.send(PING, 0, 0, &payload)
    }

    fn acknowledge_ping(&mut self) -> Check {
        let is_stray = self.rng.chance_permille(300);
        let payload = if is_stray { vec![9; 8] } else { self.timers.server_ping.clone() };
        if matches!(&self.shutdown, Shutdown::Announced { ping, .. } if *ping == payload) {
            self.expect_final_go_away();
        }
        self.send(PING, ACK, 0, &payload)
    }

    fn expect_final_go_away(&mut self) {
        self.shutdown = Shutdown::Draining;
        self.expected.push_back(Control::GoAway { last: self.last_stream, code: 0 });
    }

    fn next_deadline(&self) -> Duration {
        let idle = self.timers.last_received + self.limits.keepalive.interval;
        let keepalive = self.timers.ping_deadline.unwrap_or(idle);
        match self.shutdown {
            Shutdown::Announced { until, .. } => keepalive.min(until),
            _ => keepalive,
        }
    }

    /// Advances the time by a second, to just before the next deadline, or to that deadline.
    pub(super) fn pass_time(&mut self) -> Check {
        let due = self.next_deadline();
        let soon = self.now + Duration::from_secs(1);
        self.now = self.now.max(*self.rng.pick(&[soon, due - NANOSECOND, due]));
        self.steps.note(format!("time: {:?}, with a deadline at {due:?}", self.now));

        let timers = &mut self.timers;
        let config = self.limits.keepalive;
        match timers.ping_deadline {
            Some(deadline) => self.has_timed_out = self.now >= deadline,
            None if self.now >= timers.last_received + config.interval => {
                timers.ping_deadline = Some(self.now + config.timeout);
                self.expected.push_back(Control::Ping);
            }
            None => {}
        }

        if let Shutdown::Announced { until, .. } = self.shutdown
            && self.now >= until
            && !self.has_timed_out
        {
            self.expect_final_go_away();
        }

        let expected = (!self.has_timed_out).then(|| self.next_deadline());
        require_eq!(self.server.handle_timeout(self.now), expected);
        Ok(())
    }

    /// Starts a graceful shutdown. A second request for one must have no effect.
    pub(super) fn shut_down(&mut self) -> Check {
        self.steps.note("server: shuts down".to_owned());
        self.server.graceful_shutdown(self.now);

        if self.shutdown == Shutdown::NotStarted {
            let announcement = Control::GoAway { last: WINDOW_MAX as u32, code: 0 };
            self.expected.extend([announcement, Control::Ping]);
            self.observe()?;

            let until = self.now + GOAWAY_ACK_TIMEOUT;
            let ping = self.timers.server_ping.clone();
            self.shutdown = Shutdown::Announced { until, ping };
        }
        Ok(())
    }
}
