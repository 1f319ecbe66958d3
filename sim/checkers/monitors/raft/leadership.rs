//! A leader sends heartbeats, and steps down when no quorum of voters responds. Thesis 3.4 and 6.2.

use std::collections::BTreeMap;

use norn_raft::MessageKind::{AppResp, Heartbeat, HeartbeatResp};
use norn_raft::NodeId;

use super::{Moment, Turn};
use crate::event_log::history::CheckResult;

/// A single interval is known only to within a tick, so the rate is checked over this many.
const RATE_INTERVALS: u64 = 16;
/// Heartbeats in that time. A stalled member does not make up for the ticks that it has missed.
const RATE_HEARTBEATS_MIN: u64 = 10;

#[derive(Default)]
pub(super) struct Monitor {
    /// When its count of silent members began.
    since: Moment,
    responded: BTreeMap<NodeId, Moment>,
    heartbeats: BTreeMap<NodeId, Moment>,
    /// When the count began, and the turns with heartbeats since.
    rate: (Moment, u64),
}

impl Monitor {
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        let raft = turn.raft;
        let at = turn.at;
        if !raft.is_leader() {
            return Ok(());
        }
        if turn.before.led_term() != Some(raft.term()) || turn.before.voters != turn.after.voters {
            *self = Monitor { since: at, rate: (at, 0), ..Monitor::default() };
        }
        // A transfer has a timeout of its own.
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

    fn check_rate(&mut self, turn: &Turn<'_>) -> CheckResult {
        self.rate.1 += u64::from(turn.sent(Heartbeat).next().is_some());
        let interval = u64::from(turn.raft.config().heartbeat_ticks);
        if turn.ticks_since(self.rate.0) < RATE_INTERVALS * interval {
            return Ok(());
        }
        let (since, count) = std::mem::replace(&mut self.rate, (turn.at, 0));
        demand!(
            count >= RATE_HEARTBEATS_MIN || turn.after.voters.incoming.len() < 2,
            "A leader sends a heartbeat in every interval.",
            "{count} from {since:?} to {:?}",
            turn.at
        );
        Ok(())
    }
}
