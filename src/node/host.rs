//! The driver loop of a node: feeds it inputs and processes its output in the required order.
//! Server and simulator differ only in how they implement the ports.

use bytes::Bytes;
use norn_raft::Message;
use norn_storage::{Completion, Disk, FileName};

use crate::ids::{CallId, StreamId};
use crate::input::{NodeEvent, NodeInput, NodeOutput};
use crate::{Error, ExportPart, LargeRange, Node, Time, WatchOutput, WatchPart};

/// Receives a node's output other than disk writes. No method may block.
pub trait Ports {
    /// Sends messages to other members. Messages to one member should stay in order. They may get
    /// lost.
    fn send(&mut self, messages: Vec<Message>);
    fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>);
    /// Delivers a response whose key-value pairs must be read between turns, because it is large
    /// or misses the page cache.
    fn range(&mut self, call_id: CallId, chunks: LargeRange);
    /// The next response of a watch stream.
    fn watch(&mut self, stream: StreamId, response: Bytes);
    /// The next part of a large response of a watch stream, at the pace of its client.
    fn watch_part(&mut self, stream: StreamId, part: WatchPart);
    /// The next part of a database that was exported with
    /// [`EXPORT_IN_PARTS`](crate::EXPORT_IN_PARTS).
    fn export_part(&mut self, file: FileName, part: ExportPart);
    fn event(&mut self, event: NodeEvent);
    /// Called when the disk has completed a batch, for metrics. A fast disk does so in the turn
    /// that submitted it.
    fn disk_done(&mut self) {}
    /// Called with the events of a turn that are needed to replay or compare it.
    fn observe(&mut self, _event: HostEvent<'_>) {}
}

/// An event within a turn. Together with the time and the inputs, these determine the turn and its
/// results.
#[derive(Debug)]
pub enum HostEvent<'a> {
    DiskCompleted(&'a Completion),
    /// The disk has no more completions. It works concurrently with the node, and is polled more
    /// than once per turn.
    DiskPolled,
    Output(&'a NodeOutput),
}

/// Owns a node and its disk, and runs the node's turns.
pub struct Host<D> {
    node: Node,
    disk: D,
}

impl<D: Disk> Host<D> {
    pub fn new(node: Node, disk: D) -> Host<D> {
        Host { node, disk }
    }

    /// Node and disk, for an owner that calls [`run_turn`] by itself.
    pub fn into_parts(self) -> (Node, D) {
        (self.node, self.disk)
    }

    pub fn node(&self) -> &Node {
        &self.node
    }

    pub fn disk_mut(&mut self) -> &mut D {
        &mut self.disk
    }

    /// Runs one turn: feeds all inputs and processes everything that follows from them. Returns the
    /// deadline of the next turn. If that is `now`, the caller should only yield to other work
    /// first.
    pub fn run_turn(
        &mut self,
        now: Time,
        inputs: impl IntoIterator<Item = NodeInput>,
        ports: &mut impl Ports,
    ) -> Time {
        run_turn(&mut self.node, &mut self.disk, now, inputs, ports)
    }
}

/// Runs one turn of a node that is not owned by a [`Host`], for example because other threads read
/// it. See [`Host::run_turn`].
pub fn run_turn<D: Disk>(
    node: &mut Node,
    disk: &mut D,
    now: Time,
    inputs: impl IntoIterator<Item = NodeInput>,
    ports: &mut impl Ports,
) -> Time {
    node.step_input(now, NodeInput::Wake);
    for input in inputs {
        node.step_input(now, input);
    }

    loop {
        while let Some(completion) = disk.poll() {
            ports.disk_done();
            ports.observe(HostEvent::DiskCompleted(&completion));
            node.step_input(now, NodeInput::DiskCompleted(completion));
        }
        ports.observe(HostEvent::DiskPolled);

        if let Some((ready, ticket)) = node.poll_ready() {
            ports.observe(HostEvent::Output(&ready));

            // Submit to the disk first: the sooner a sync starts, the sooner it ends.
            for batch in ready.disk {
                disk.submit(batch);
            }

            if !ready.messages.is_empty() {
                ports.send(ready.messages);
            }
            for (call_id, result) in ready.replies {
                ports.reply(call_id, result);
            }
            for (call_id, chunks) in ready.ranges {
                ports.range(call_id, chunks);
            }
            for (stream, output) in ready.watch {
                match output {
                    WatchOutput::Response(response) => ports.watch(stream, response),
                    WatchOutput::Part(part) => ports.watch_part(stream, part),
                }
            }
            for (file, part) in ready.exports {
                ports.export_part(file, part);
            }
            for event in ready.events {
                ports.event(event);
            }

            node.advance(ticket);
        } else if node.wants_install() {
            node.install(disk);
        } else {
            return node.deadline();
        }
    }
}
