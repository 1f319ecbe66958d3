//! Compares a peer's clock with this member's. Raft does not depend on clocks, but certificates,
//! tokens and the revisions of a recovery do.

use std::time::Duration;

use crate::log::Log;
use crate::log::throttle::LogThrottle;

/// A larger difference is logged, as in etcd.
const DRIFT_MAX: Duration = Duration::from_secs(1);

/// Logs that the clock of one peer differs.
pub(super) struct ClockDriftLog {
    peer: u64,
    throttle: LogThrottle,
}

impl ClockDriftLog {
    pub(super) fn new(peer: u64) -> ClockDriftLog {
        ClockDriftLog { peer, throttle: LogThrottle::default() }
    }

    /// Examines the response to a probe, which has arrived at the Unix time `now`.
    pub(super) fn observe(&self, log: &Log, response: &[u8], now: Duration, round_trip: Duration) {
        let Some(drift) = drift(response, now, round_trip) else { return };
        if drift <= DRIFT_MAX || self.throttle.count("", "").is_none() {
            return;
        }

        let peer = format!("{:x}", self.peer);
        let drift = norn_go::format_duration(drift);
        let round_trip = norn_go::format_duration(round_trip);
        let fields = [
            ("remote-peer-id", (&peer).into()),
            ("clock-drift", (&drift).into()),
            ("rtt", (&round_trip).into()),
        ];
        log.warn("prober found high clock drift", &fields);
    }
}

/// The least difference between the clocks that explains a response. The peer has read its clock at
/// some time during the round trip.
fn drift(response: &[u8], now: Duration, round_trip: Duration) -> Option<Duration> {
    let json: serde_json::Value = serde_json::from_slice(response).ok()?;
    let theirs = norn_go::parse_timestamp(json.get("Now")?.as_str()?)?;

    let ahead = theirs.saturating_sub(now);
    let behind = now.saturating_sub(round_trip).saturating_sub(theirs);
    Some(ahead.max(behind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_response_is_no_drift() {
        let response = br#"{"OK":true,"Now":"1970-01-01T01:01:40+01:00"}"#;
        let seconds = Duration::from_secs;

        for (now, round_trip, expected) in [(104, 5, 0), (104, 1, 3), (90, 5, 10)] {
            assert_eq!(drift(response, seconds(now), seconds(round_trip)), Some(seconds(expected)));
        }
        assert_eq!(drift(b"{}", seconds(1), seconds(1)), None);
    }
}
