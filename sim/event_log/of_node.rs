//! What a trace keeps of a member of the etcd server.

use bytes::Bytes;
use norn_harness::record::{NodeStatus, describe_message};
use norn_harness::trace::Trace;
use norn_node::{Error, Node, NodeInput, Reader};

pub(crate) fn status_of<R: Reader>(node: &Node<R>) -> NodeStatus {
    NodeStatus {
        applied: node.applied(),
        revision: node.store().current(),
        ..NodeStatus::of_raft(node.raft())
    }
}

pub(crate) fn fold_response(trace: &mut Trace, result: &Result<Bytes, Error>) {
    match result {
        Ok(body) => trace.fold_bytes(body),
        Err(error) => trace.fold(error.code() as u64),
    }
}

pub(crate) fn describe_input(input: &NodeInput) -> String {
    match input {
        NodeInput::Message(message) | NodeInput::SnapshotReceived { message, .. } => {
            describe_message(message)
        }
        NodeInput::Call { id, method, body, .. } => {
            format!("call {} of {method:?}: {body:?}", id.0)
        }
        NodeInput::Wake => "a timer, or the completion of a write".to_owned(),
        other => format!("{other:?}"),
    }
}
