//! Leadership transfers requested by clients (MoveLeader).

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use norn_raft::{NodeId, RawNode};

use crate::encoding::convert::decode;
use crate::ids::CallId;
use crate::members::Members;
use crate::turn::Turn;
use crate::turn::dispatch::Dispatch;
use crate::{Error, Time};

/// Calls that wait for a transfer: call id, transferee and deadline.
#[derive(Debug, Default, norn_words::Codec)]
pub(crate) struct LeaderTransfers {
    waiting: Vec<(CallId, u64, Time)>,
}

impl LeaderTransfers {
    pub(crate) fn begin(
        &mut self,
        turn: &Turn,
        raft: &mut RawNode,
        members: &Members,
        call_id: CallId,
        body: Bytes,
    ) -> Result<Dispatch, Error> {
        let r: pb::MoveLeaderRequest = decode(body)?;
        if !raft.is_leader() {
            return Err(Error::NotLeader);
        }
        if members.member(r.target_id).is_none_or(|m| m.is_learner) {
            return Err(Error::BadLeaderTransferee);
        }
        if r.target_id == raft.id().0 {
            return Ok(Dispatch::Respond(Bytes::new()));
        }
        raft.transfer_leader(NodeId(r.target_id));
        let deadline = turn.now + turn.config.request_timeout_ms();
        self.waiting.push((call_id, r.target_id, deadline));
        Ok(Dispatch::Deferred)
    }

    /// Responds to the calls that requested this leader.
    pub(crate) fn leader_changed(&mut self, turn: &mut Turn, leader: NodeId) {
        for (call_id, _, _) in self.waiting.extract_if(.., |(_, wanted, _)| *wanted == leader.0) {
            // MoveLeader's response has no header.
            turn.reply(call_id, Ok(Bytes::new()));
        }
    }

    pub(crate) fn expire(&mut self, turn: &mut Turn) {
        let now = turn.now;
        for (call_id, _, _) in self.waiting.extract_if(.., |(_, _, deadline)| *deadline <= now) {
            turn.reply(call_id, Err(Error::TransferTimeout));
        }
    }

    pub(crate) fn callers(&self) -> impl Iterator<Item = CallId> + '_ {
        self.waiting.iter().map(|(call_id, _, _)| *call_id)
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.waiting.retain(|(other, _, _)| *other != call_id);
    }
}
