//! What a trace keeps of a member of the etcd server.

use bytes::Bytes;
use norn_harness::record::{NodeStatus, describe_message};
use norn_harness::trace::Trace;
use norn_node::{CallId, Error, Node, NodeInput};
use norn_raft::Message;

pub(crate) fn status_of(node: &Node) -> NodeStatus {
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

/// A server's turn has no input if only a timer or its disk has woken it.
#[cfg(madsim)]
pub(crate) fn describe_inputs(inputs: &[NodeInput]) -> impl Iterator<Item = String> {
    let inputs = if inputs.is_empty() { &[NodeInput::Wake] } else { inputs };

    inputs.iter().map(describe_input)
}

pub(crate) fn describe_outputs(
    messages: &[Message],
    replies: &[(CallId, Result<Bytes, Error>)],
) -> impl Iterator<Item = String> {
    let replies =
        replies.iter().map(|(id, result)| format!("the response to call {}: {result:?}", id.0));

    messages.iter().map(describe_message).chain(replies)
}
