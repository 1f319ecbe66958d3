//! A read is released only after a quorum has responded to a heartbeat that was sent after the read
//! arrived, and it sees everything that was committed before. Thesis 6.4.

use std::collections::BTreeMap;

use crate::failure::CheckResult;
use bytes::Bytes;
use norn_raft::MessageKind::{Heartbeat, HeartbeatResp, ReadIndex, ReadIndexResp};
use norn_raft::{Index, Message, NodeId, Term};

use super::{Moment, Turn};

#[derive(Default)]
pub(super) struct Monitor {
    pub confirmed: Moment,
    /// When a heartbeat with each context was first sent.
    heartbeats: BTreeMap<(Term, Bytes), Moment>,
    /// By term and member: the send time of the newest heartbeat that the member has echoed.
    echoed: BTreeMap<(Term, NodeId), Moment>,
    /// When each request for a read index was first sent or received.
    requests: BTreeMap<Bytes, Moment>,
}

fn context(request: &Message) -> Bytes {
    request.entries.first().map(|entry| entry.data.clone()).unwrap_or_default()
}

impl Monitor {
    /// Advances `confirmed` by this turn's echoed heartbeats and received read indexes. Then checks
    /// each read index that the node has sent to a follower.
    pub(super) fn check(&mut self, turn: &Turn<'_>) -> CheckResult {
        for echo in turn.received(HeartbeatResp).filter(|echo| !echo.context.is_empty()) {
            if let Some(sent) = self.heartbeats.get(&(echo.term, echo.context.clone())) {
                let newest = self.echoed.entry((echo.term, echo.from)).or_default();
                *newest = (*sent).max(*newest);
            }
        }

        for heartbeat in turn.sent(Heartbeat).filter(|heartbeat| !heartbeat.context.is_empty()) {
            self.heartbeats.entry((heartbeat.term, heartbeat.context.clone())).or_insert(turn.at);
        }
        for request in turn.received(ReadIndex).chain(turn.sent(ReadIndex)) {
            self.requests.entry(context(request)).or_insert(turn.at);
        }

        if let Some(term) = turn.before.led_term().or(turn.after.led_term()) {
            let echoed = |id| {
                if id == turn.raft.id() {
                    turn.at
                } else {
                    self.echoed.get(&(term, id)).copied().unwrap_or_default()
                }
            };
            self.confirmed = turn.quorum_value(echoed).max(self.confirmed);
        }
        // A response confirms the leader as of the time of its request. The leader's own monitor
        // has checked that.
        for response in turn.received(ReadIndexResp) {
            let sent = self.requests.get(&context(response)).copied().unwrap_or_default();
            self.confirmed = sent.max(self.confirmed);
        }

        for response in turn.sent(ReadIndexResp) {
            let arrived = self.requests.get(&context(response)).copied().unwrap_or(turn.at);
            self.check_read(arrived, response.index)?;
        }
        Ok(())
    }

    /// Checks a read that is served at `index`: the leader was confirmed since the read `arrived`,
    /// and `index` covers all that was committed then.
    pub(super) fn check_read(&self, arrived: Moment, index: Index) -> CheckResult {
        demand!(
            self.confirmed >= arrived,
            "A read is released only after a quorum has responded to a later heartbeat.",
            "it arrived at {arrived:?}; confirmed: {:?}",
            self.confirmed
        );
        demand!(
            index >= arrived.committed,
            "A read sees every entry that was committed before it arrived.",
            "it arrived at {arrived:?}, and is served at index {index}"
        );
        Ok(())
    }
}
