//! Leadership transfers requested by clients (MoveLeader).

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use norn_raft::{NodeId, RawNode};
use serde::{Deserialize, Serialize};

use crate::encoding::convert::decode;
use crate::ids::CallId;
use crate::members::Members;
use crate::turn::Turn;
use crate::turn::dispatch::Dispatch;
use crate::{Error, Time};

/// The calls that wait for a transfer.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeaderTransfers {
    waiting: Vec<PendingTransfer>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PendingTransfer {
    call_id: CallId,
    transferee: u64,
    deadline: Time,
}

impl LeaderTransfers {
    /// Handles a MoveLeader call: starts the transfer, and holds the call until the transferee
    /// leads or the deadline passes.
    pub(crate) fn begin(
        &mut self,
        turn: &Turn,
        raft: &mut RawNode,
        members: &Members,
        call_id: CallId,
        body: Bytes,
    ) -> Result<Dispatch, Error> {
        let request: pb::MoveLeaderRequest = decode(body)?;
        let transferee = request.target_id;

        if !raft.is_leader() {
            return Err(Error::NotLeader);
        }

        if members.member(transferee).is_none_or(|member| member.is_learner) {
            return Err(Error::BadLeaderTransferee);
        }
        if transferee == raft.id().0 {
            return Ok(Dispatch::Respond(Bytes::new()));
        }

        raft.transfer_leader(NodeId(transferee));
        let deadline = turn.now + turn.config.request_timeout_ms();
        self.waiting.push(PendingTransfer { call_id, transferee, deadline });
        Ok(Dispatch::Deferred)
    }

    /// Responds to the calls that requested this leader.
    pub(crate) fn leader_changed(&mut self, turn: &mut Turn, leader: NodeId) {
        for transfer in self.waiting.extract_if(.., |transfer| transfer.transferee == leader.0) {
            // MoveLeader's response has no header.
            turn.reply(transfer.call_id, Ok(Bytes::new()));
        }
    }

    pub(crate) fn expire(&mut self, turn: &mut Turn) {
        let now = turn.now;
        for transfer in self.waiting.extract_if(.., |transfer| transfer.deadline <= now) {
            turn.reply(transfer.call_id, Err(Error::TransferTimeout));
        }
    }

    pub(crate) fn callers(&self) -> impl Iterator<Item = CallId> + '_ {
        self.waiting.iter().map(|transfer| transfer.call_id)
    }

    pub(crate) fn cancel(&mut self, call_id: CallId) {
        self.waiting.retain(|transfer| transfer.call_id != call_id);
    }
}
