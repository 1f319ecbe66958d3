//! A leader sends heartbeats, and steps down when no quorum of voters responds. Thesis 3.4 and 6.2.

use std::collections::BTreeMap;

use crate::failure::CheckResult;
use norn_raft::MessageKind::{AppResp, Heartbeat, HeartbeatResp};
use norn_raft::NodeId;

use super::{Moment, Turn};

/// Number of heartbeat intervals over which the rate is checked. A single interval is known only to
/// within a tick.
const RATE_INTERVALS: u64 = 16;
/// The fewest heartbeats allowed in `RATE_INTERVALS` intervals. It is lower because a stalled
/// member does not make up for the ticks that it has missed.
const RATE_HEARTBEATS_MIN: u64 = 10;

#[derive(Default)]
pub(super) struct Monitor {
    /// When the leader began to wait for the responses of a quorum.
    since: Moment,
    responded: BTreeMap<NodeId, Moment>,
    heartbeats: BTreeMap<NodeId, Moment>,
    /// The start of the period over which the rate of heartbeats is measured.
    period_start: Moment,
    /// The number of turns in that period that have sent heartbeats.
    period_heartbeats: u64,
}

impl Monitor {
    /// Checks that a leader has recently heard from a quorum, and sends heartbeats to every voter.
    /// A new term or new voters restart the measurements.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.raft;
        let at = turn.at;
        if !raft.is_leader() {
            return Ok(());
        }

        if turn.before.led_term() != Some(raft.term()) || turn.before.voters != turn.after.voters {
            *self = Monitor { since: at, period_start: at, ..Monitor::default() };
        }
        // The wait for a quorum does not count during a transfer, which has a timeout of its own.
        if !raft.leader_transferee().is_none() {
            self.since = at;
        }

        let responses = turn.received(AppResp).chain(turn.received(HeartbeatResp));
        self.responded.extend(responses.map(|response| (response.from, at)));
        let responded = |id| if id == raft.id() { Some(&at) } else { self.responded.get(&id) };
        let last = turn.quorum_value(responded).map_or(self.since, |last| self.since.max(*last));
        demand!(
            !raft.config().check_quorum || turn.ticks_since(last) <= 2 * turn.election_ticks(),
            "A leader without a quorum steps down within two election timeouts.",
            "responses: {:?}, now {at:?}",
            self.responded
        );

        self.heartbeats.extend(turn.sent(Heartbeat).map(|heartbeat| (heartbeat.to, at)));
        for id in turn.after.voters.incoming.iter().filter(|id| **id != raft.id()) {
            let last = *self.heartbeats.entry(*id).or_insert(at);
            demand!(
                turn.ticks_since(last) <= raft.config().heartbeat_ticks.into(),
                "A leader sends a heartbeat in every interval.",
                "to {id}: {last:?}, now {at:?}"
            );
        }

        self.check_rate(turn)
    }

    /// Counts the turns with heartbeats, and checks the count at the end of each period. A sole
    /// voter is exempt.
    fn check_rate(&mut self, turn: &Turn<'_>) -> CheckResult {
        if turn.sent(Heartbeat).next().is_some() {
            self.period_heartbeats += 1;
        }
        let interval = u64::from(turn.raft.config().heartbeat_ticks);
        if turn.ticks_since(self.period_start) < RATE_INTERVALS * interval {
            return Ok(());
        }

        let since = std::mem::replace(&mut self.period_start, turn.at);
        let count = std::mem::take(&mut self.period_heartbeats);
        demand!(
            count >= RATE_HEARTBEATS_MIN || turn.after.voters.incoming.len() < 2,
            "A leader sends a heartbeat in every interval.",
            "{count} from {since:?} to {:?}",
            turn.at
        );
        Ok(())
    }
}
