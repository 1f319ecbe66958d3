//! Notices from the transport about its connections.
//!
//! They travel as [`Input::Peer`] with a kind that is local to raft, so recordings include them.
//! A host must not pass on a message of such a kind that comes from the network.

use norn_raft::{Message, MessageKind, NodeId};

use crate::input::Input;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    PeerDown,
    PartialAppend,
}

impl Notice {
    fn kind(self) -> MessageKind {
        match self {
            Notice::PeerDown => MessageKind::Unreachable,
            Notice::PartialAppend => MessageKind::Beat,
        }
    }

    fn about(self, peer: u64) -> Input {
        Input::Peer(Message { from: NodeId(peer), ..Message::new(self.kind(), NodeId::NONE) })
    }

    pub(crate) fn of(message: &Message) -> Option<Notice> {
        [Notice::PeerDown, Notice::PartialAppend].into_iter().find(|n| n.kind() == message.kind)
    }
}

impl Input {
    /// The connections from the member `id` broke, and a new one failed: its process has probably
    /// ended. If it is the leader, an election starts at once.
    ///
    /// The evidence may be wrong. But it must only be reported for a member that confirms its
    /// leadership before it renews leases, which etcd does not.
    pub fn peer_down(id: u64) -> Input {
        Notice::PeerDown.about(id)
    }

    /// More bytes of an incomplete append have arrived from the member `id`: the link is slow, but
    /// it works.
    pub fn partial_append(id: u64) -> Input {
        Notice::PartialAppend.about(id)
    }
}
