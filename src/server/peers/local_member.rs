//! What the transport needs of its own member.

use norn_node::NodeInput;
use norn_raft::Term;

use crate::log::Log;
use crate::platform::runtime::disk::Reader;

/// The member that a transport belongs to.
pub(crate) trait LocalMember {
    /// Queues an input for the node.
    fn enqueue(&self, input: NodeInput);
    fn log(&self) -> &Log;
    /// Returns another handle for reading the disk.
    fn reader(&self) -> Reader;
    fn knows_cluster_version(&self) -> bool;
    /// Whether clients send so many requests that a snapshot must be throttled.
    fn is_under_load(&self) -> bool {
        true
    }
    /// Whether the member has moved on to a later Raft term than `term`.
    fn has_left_term(&self, _term: Term) -> bool {
        false
    }
    /// Waits until the store may be sent to a peer. Returns false if it must not be.
    async fn prepare_to_send_store(&self) -> bool {
        true
    }
    /// Records that a peer reported this member as removed from the cluster.
    fn mark_removed(&self);
}
