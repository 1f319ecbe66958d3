//! A simulated member: its disk, its clock, and, while it runs, its node.

use bytes::Bytes;
use norn_harness::clock::Clock;
use norn_harness::disk::SimDisk;
use norn_node::{
    CallId, Config, Error, ExportPart, Host, HostEvent, LargeRange, NodeEvent, NodeInput, Ports,
    StreamId, WatchOutput,
};
use norn_raft::Message;
use norn_storage::FileName;

use crate::checkers::monitors::node::MemberMonitors;
use crate::event_log::of_node::describe_outputs;
use crate::machine::CrashPoint;

pub(crate) struct Member {
    /// Id in the cluster. 0: not known yet.
    pub id: u64,
    /// Whether the member is an initial member. Others join later.
    pub(crate) is_founder: bool,
    /// Whether the member was started before, so that its disk has its state.
    pub(crate) was_open: bool,
    /// Whether the member belongs to the cluster.
    pub(crate) is_member: bool,
    /// Whether the member was removed and its machine still runs.
    pub(crate) is_leaving: bool,
    /// Whether the member was removed. It never comes back.
    pub(crate) is_retired: bool,
    pub config: Config,
    /// Version of the member's program, as other members see it.
    pub version: (u64, u64),
    pub disk: SimDisk,
    pub clock: Clock,
    pub host: Option<Host<SimDisk>>,
    /// Applied index before the current or last turn.
    pub(crate) applied_before: u64,
    /// Number that grows with every start and every end of the process.
    pub(crate) incarnation: u64,
    /// Time of the next wake-up, in microseconds.
    pub(crate) wake_at: u64,
    /// Per disk queue: whether the event that completes its next batch is scheduled.
    pub(crate) disk_armed: [bool; 2],
    /// Inputs that wait while the process is paused.
    pub(crate) inbox: Vec<NodeInput>,
    pub(crate) paused_until: u64,
    /// Whether calls come before all other inputs after the pause.
    pub(crate) calls_first: bool,
    /// Whether the member is getting the inputs that waited during a pause.
    pub(crate) is_waking: bool,
    /// Whether its disk has bit rot or a misdirected write. The member may refuse to start, or
    /// stop, and is then replaced. It must not give wrong responses.
    pub(crate) is_rotten: bool,
    pub(crate) is_replaced: bool,
    /// Crash that is due at one of the next disk batches.
    pub(crate) crash_in: Option<CrashPoint>,
    /// Number of syncs after which the next start loses power. 0: it does not.
    pub(crate) boot_syncs: u64,
    /// Number of the read that fails at the next start. 0: none.
    pub(crate) boot_read: u64,
    /// Whether the member may fail, because a sync was made to fail.
    pub(crate) may_fail: bool,
}

impl Member {
    pub(crate) fn hold_inputs(&mut self, inputs: Vec<NodeInput>) {
        // A paused process does not poll its disk, and learns about its peers when it resumes.
        let is_held = |input: &NodeInput| {
            !matches!(input, NodeInput::FreeSpace { .. } | NodeInput::PeerAcceptsSegments { .. })
        };
        self.inbox.extend(inputs.into_iter().filter(is_held));
    }

    pub(crate) fn take_held_inputs(&mut self) -> Vec<NodeInput> {
        std::mem::take(&mut self.inbox)
    }
}

/// Outputs of one turn.
#[derive(Default)]
pub(crate) struct TurnOutputs {
    pub(crate) sent: Vec<Message>,
    pub replies: Vec<(CallId, Result<Bytes, Error>)>,
    pub ranges: Vec<(CallId, LargeRange)>,
    pub watch: Vec<(StreamId, WatchOutput)>,
    pub(crate) export_parts: Vec<(FileName, ExportPart)>,
    pub events: Vec<NodeEvent>,
}

impl TurnOutputs {
    /// The messages and the responses, one on each line of a report.
    pub(crate) fn describe(&self) -> impl Iterator<Item = String> {
        describe_outputs(&self.sent, &self.replies)
    }

    /// Reads each large response at once, for a run that does not pace its clients.
    pub(crate) fn read_ranges(&mut self, node: &norn_node::Node) {
        for (call_id, mut range) in std::mem::take(&mut self.ranges) {
            let mut response = Vec::new();
            let result = loop {
                match range.next(node) {
                    Ok(norn_node::RangeStep::Bytes(bytes)) => response.extend_from_slice(&bytes),
                    Ok(norn_node::RangeStep::Done) => break Ok(response.into()),
                    Ok(_) => {}
                    Err(error) => break Err(error),
                }
            };
            self.replies.push((call_id, result));
        }
    }
}

impl Ports for TurnOutputs {
    fn send(&mut self, messages: Vec<Message>) {
        self.sent.extend(messages);
    }

    fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>) {
        self.replies.push((call_id, result));
    }

    fn range(&mut self, call_id: CallId, chunks: LargeRange) {
        self.ranges.push((call_id, chunks));
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        self.watch.push((stream, WatchOutput::Response(response)));
    }

    fn watch_part(&mut self, stream: StreamId, part: norn_node::WatchPart) {
        self.watch.push((stream, WatchOutput::Part(part)));
    }

    fn export_part(&mut self, file: FileName, part: ExportPart) {
        self.export_parts.push((file, part));
    }

    fn event(&mut self, event: NodeEvent) {
        self.events.push(event);
    }
}

/// Collects the outputs of a turn, and shows them to the member's monitors.
pub(crate) struct MonitoredOutputs<'a> {
    pub outputs: &'a mut TurnOutputs,
    pub monitors: &'a mut MemberMonitors,
}

impl Ports for MonitoredOutputs<'_> {
    fn send(&mut self, messages: Vec<Message>) {
        self.outputs.send(messages);
    }

    fn reply(&mut self, call_id: CallId, result: Result<Bytes, Error>) {
        self.outputs.reply(call_id, result);
    }

    fn range(&mut self, call_id: CallId, chunks: LargeRange) {
        self.outputs.range(call_id, chunks);
    }

    fn watch(&mut self, stream: StreamId, response: Bytes) {
        self.outputs.watch(stream, response);
    }

    fn watch_part(&mut self, stream: StreamId, part: norn_node::WatchPart) {
        self.outputs.watch_part(stream, part);
    }

    fn export_part(&mut self, file: FileName, part: ExportPart) {
        self.outputs.export_part(file, part);
    }

    fn event(&mut self, event: NodeEvent) {
        self.outputs.event(event);
    }

    fn observe(&mut self, event: HostEvent<'_>) {
        match event {
            HostEvent::Output(output) => self.monitors.on_output(output),
            HostEvent::DiskCompleted(completion) => self.monitors.on_disk_completion(completion),
            _ => {}
        }
    }
}
