//! A vote is granted only to a candidate whose log is up to date, only while no leader is alive,
//! and only once it is durable. Thesis 3.6.1, 3.8 and 4.2.3.

use std::collections::BTreeSet;

use crate::failure::CheckResult;
use norn_raft::MessageKind::{App, PreVote, PreVoteResp, Snap, Vote, VoteResp};
use norn_raft::{MessageKind, NodeId, Term};

use super::Turn;

#[derive(Default)]
pub(super) struct Monitor {
    /// The grants that the node may send, as (kind of response, candidate, term).
    allowed: BTreeSet<(MessageKind, NodeId, Term)>,
}

impl Monitor {
    /// Records which of this turn's requests may be granted, since a grant can follow in a later
    /// turn. Checks that each grant sent is among them, and that each real vote is durable.
    pub(super) fn check(&mut self, turn: &Turn<'_>, has_live_leader: bool) -> CheckResult {
        for (kind, response) in [(Vote, VoteResp), (PreVote, PreVoteResp)] {
            for request in turn.received(kind) {
                // Any candidate passes if an append or a snapshot arrived in the same turn, since
                // that may have shortened this node's log first.
                let is_up_to_date = (request.log_term, request.index) >= turn.before.last
                    || turn.received(App).chain(turn.received(Snap)).next().is_some();
                let disrupts = has_live_leader && request.term > turn.before.status.hard_state.term;
                if is_up_to_date && !disrupts {
                    self.allowed.insert((response, request.from, request.term));
                }
            }

            for grant in turn.sent(response).filter(|response| !response.reject) {
                demand!(
                    self.allowed.contains(&(response, grant.to, grant.term)),
                    "A vote is granted only to an up-to-date candidate, and only without a live leader.",
                    "{grant:?}"
                );
            }
        }

        let durable = turn.raft.storage().hard_state();
        let grants = turn.sent(VoteResp).filter(|vote| !vote.reject).map(|vote| (vote, vote.to));
        for (message, vote) in grants.chain(turn.sent(Vote).map(|vote| (vote, vote.from))) {
            demand!(
                durable.term > message.term || (durable.term, durable.vote) == (message.term, vote),
                "A vote is durable before another member learns of it.",
                "{message:?}, on disk: {durable:?}"
            );
        }
        Ok(())
    }
}
