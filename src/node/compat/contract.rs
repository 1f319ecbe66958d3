//! The node's first contract, whose types cannot grow. Each is converted at the edge.

#![allow(deprecated)]

use bytes::Bytes;
use norn_raft::{Message, MessageKind, NodeId};
use norn_storage::{Completion, Disk, DiskBatch, FileName};

use crate::{
    CallId, Credentials, Error, Host, HostEvent, LargeRange, Method, Node, NodeEvent, NodeInput,
    NodeOutput, Ports, Reader, StreamId, Ticket, Time, WatchOutput, WatchPart, Watchers,
};

#[deprecated(note = "use `NodeInput`")]
#[derive(Clone, Debug, norn_words::Codec)]
pub enum Input {
    Wake,
    Call { token: CallId, method: Method, body: Bytes, by: Credentials },
    Forget { token: CallId },
    Overdue { token: CallId },
    Peer(Message),
    Vouched { by: u64 },
    Disowned { reason: String },
    Unreachable { id: u64 },
    PeerActive { id: u64, active: bool },
    PeerVersion { id: u64, version: Option<(u64, u64)> },
    SnapshotSent { to: u64, ok: bool },
    SnapshotReceived { message: Message, file: FileName },
    ExportDone { file: FileName },
    Disk(Completion),
    WatchOpen { stream: StreamId, by: Credentials },
    WatchRequest { stream: StreamId, body: Bytes },
    WatchClose { stream: StreamId },
    WatchDrained { stream: StreamId, count: usize },
    ReadFailed { reason: String },
    TransferLeadership,
}

#[deprecated(note = "use `NodeOutput`")]
#[derive(Debug, Default)]
pub struct Ready {
    pub disk: Vec<DiskBatch>,
    pub messages: Vec<Message>,
    pub replies: Vec<(CallId, Result<Bytes, Error>)>,
    pub ranges: Vec<(CallId, LargeRange)>,
    pub watch: Vec<(StreamId, Bytes)>,
    pub events: Vec<NodeEvent>,
    pub deadline: Time,
}

#[deprecated(note = "use `HostEvent`")]
#[derive(Debug)]
pub enum TurnEvent<'a> {
    Done(&'a Completion),
    Looked,
    Ready(&'a Ready),
}

impl Input {
    pub fn peer_down(id: u64) -> Input {
        Input::local_message(MessageKind::Unreachable, id)
    }

    pub fn partial_append(id: u64) -> Input {
        Input::local_message(MessageKind::Beat, id)
    }

    /// An input without a variant is a message of a kind that no peer sends.
    fn local_message(kind: MessageKind, peer: u64) -> Input {
        Input::Peer(Message { from: NodeId(peer), ..Message::new(kind, NodeId::NONE) })
    }

    /// `None` if this type cannot express the input.
    pub fn from_node_input(input: NodeInput) -> Option<Input> {
        Some(match input {
            NodeInput::DataLost { .. }
            | NodeInput::FreeSpace { .. }
            | NodeInput::FreeWalSpace { .. }
            | NodeInput::Contradicted(_)
            | NodeInput::TurnDuration { .. }
            | NodeInput::Join(_)
            | NodeInput::StreamSnapshots
            | NodeInput::PeerAcceptsSegments { .. }
            | NodeInput::SetKeyLimits(_)
            | NodeInput::PeerRunsNorn { .. }
            | NodeInput::ExportRead { .. }
            | NodeInput::WatchPreviews { .. } => return None,
            NodeInput::PeerDown { peer } => Input::peer_down(peer),
            NodeInput::PartialAppend { peer } => Input::partial_append(peer),
            NodeInput::Wake => Input::Wake,
            NodeInput::Call { id: token, method, body, credentials: by } => {
                Input::Call { token, method, body, by }
            }
            NodeInput::Cancel { id: token } => Input::Forget { token },
            NodeInput::DeadlineExceeded { id: token } => Input::Overdue { token },
            NodeInput::Message(message) => Input::Peer(message),
            NodeInput::BootstrapConfirmed { peer: by } => Input::Vouched { by },
            NodeInput::BootstrapRejected { reason } => Input::Disowned { reason },
            NodeInput::PeerUnreachable { peer: id } => Input::Unreachable { id },
            NodeInput::PeerActive { peer: id, is_active: active } => {
                Input::PeerActive { id, active }
            }
            NodeInput::PeerVersion { peer: id, version } => Input::PeerVersion { id, version },
            NodeInput::SnapshotSent { peer: to, is_ok: ok } => Input::SnapshotSent { to, ok },
            NodeInput::SnapshotReceived { message, file } => {
                Input::SnapshotReceived { message, file }
            }
            NodeInput::ExportDone { file } => Input::ExportDone { file },
            NodeInput::DiskCompleted(completion) => Input::Disk(completion),
            NodeInput::WatchOpen { stream, credentials: by } => Input::WatchOpen { stream, by },
            NodeInput::WatchRequest { stream, body } => Input::WatchRequest { stream, body },
            NodeInput::WatchClose { stream } => Input::WatchClose { stream },
            NodeInput::WatchDrained { stream, count } => Input::WatchDrained { stream, count },
            NodeInput::Fail { reason } => Input::ReadFailed { reason },
            NodeInput::TransferLeadership => Input::TransferLeadership,
        })
    }
}

impl From<Input> for NodeInput {
    fn from(input: Input) -> NodeInput {
        match input {
            Input::Peer(Message { kind: MessageKind::Unreachable, from, .. }) => {
                NodeInput::PeerDown { peer: from.0 }
            }
            Input::Peer(Message { kind: MessageKind::Beat, from, .. }) => {
                NodeInput::PartialAppend { peer: from.0 }
            }
            Input::Wake => NodeInput::Wake,
            Input::Call { token, method, body, by } => {
                NodeInput::Call { id: token, method, body, credentials: by }
            }
            Input::Forget { token } => NodeInput::Cancel { id: token },
            Input::Overdue { token } => NodeInput::DeadlineExceeded { id: token },
            Input::Peer(message) => NodeInput::Message(message),
            Input::Vouched { by } => NodeInput::BootstrapConfirmed { peer: by },
            Input::Disowned { reason } => NodeInput::BootstrapRejected { reason },
            Input::Unreachable { id } => NodeInput::PeerUnreachable { peer: id },
            Input::PeerActive { id, active } => {
                NodeInput::PeerActive { peer: id, is_active: active }
            }
            Input::PeerVersion { id, version } => NodeInput::PeerVersion { peer: id, version },
            Input::SnapshotSent { to, ok } => NodeInput::SnapshotSent { peer: to, is_ok: ok },
            Input::SnapshotReceived { message, file } => {
                NodeInput::SnapshotReceived { message, file }
            }
            Input::ExportDone { file } => NodeInput::ExportDone { file },
            Input::Disk(completion) => NodeInput::DiskCompleted(completion),
            Input::WatchOpen { stream, by } => NodeInput::WatchOpen { stream, credentials: by },
            Input::WatchRequest { stream, body } => NodeInput::WatchRequest { stream, body },
            Input::WatchClose { stream } => NodeInput::WatchClose { stream },
            Input::WatchDrained { stream, count } => NodeInput::WatchDrained { stream, count },
            Input::ReadFailed { reason } => NodeInput::Fail { reason },
            Input::TransferLeadership => NodeInput::TransferLeadership,
        }
    }
}

impl From<NodeOutput> for Ready {
    fn from(output: NodeOutput) -> Ready {
        let NodeOutput { disk, messages, replies, ranges, watch, events, deadline, exports: _ } =
            output;
        Ready { disk, messages, replies, ranges, watch: encode_watch(watch), events, deadline }
    }
}

impl From<Ready> for NodeOutput {
    fn from(ready: Ready) -> NodeOutput {
        let Ready { disk, messages, replies, ranges, watch, events, deadline } = ready;
        let decode =
            |bytes| WatchPart::decode(bytes).map_or_else(WatchOutput::Response, WatchOutput::Part);
        let watch = watch.into_iter().map(|(stream, bytes)| (stream, decode(bytes))).collect();
        NodeOutput { disk, messages, replies, ranges, watch, exports: Vec::new(), events, deadline }
    }
}

fn encode_watch(outputs: Vec<(StreamId, WatchOutput)>) -> Vec<(StreamId, Bytes)> {
    let encode = |output| match output {
        WatchOutput::Response(response) => response,
        WatchOutput::Part(part) => part.encode(),
    };
    outputs.into_iter().map(|(stream, output)| (stream, encode(output))).collect()
}

/// In [`Ready::watch`], a part begins with one of these bytes. A whole response never does, because
/// protobuf has no field 0.
const FIRST: u8 = 0;
const NEXT: u8 = 1;
const ABORT: u8 = 2;
const PREVIEW: u8 = 3;

#[doc(hidden)]
impl WatchPart {
    #[deprecated(note = "`NodeOutput` has typed parts")]
    pub fn encode(&self) -> Bytes {
        match self {
            WatchPart::First { length, bytes } => {
                [&[FIRST][..], &length.to_be_bytes(), bytes].concat()
            }
            WatchPart::Preview { length, bytes } => {
                [&[PREVIEW][..], &length.to_be_bytes(), bytes].concat()
            }
            WatchPart::Next(bytes) => [&[NEXT][..], bytes].concat(),
            WatchPart::Abort | WatchPart::LoginRevoked => vec![ABORT],
        }
        .into()
    }

    #[deprecated(note = "`NodeOutput` has typed parts")]
    pub fn decode(mut output: Bytes) -> Result<WatchPart, Bytes> {
        use bytes::Buf as _;
        if output.first().is_none_or(|tag| *tag > PREVIEW) {
            return Err(output);
        }

        Ok(match output.get_u8() {
            FIRST => WatchPart::First { length: output.get_u64(), bytes: output },
            PREVIEW => WatchPart::Preview { length: output.get_u64(), bytes: output },
            NEXT => WatchPart::Next(output),
            _ => WatchPart::Abort,
        })
    }
}

#[doc(hidden)]
impl Watchers {
    #[deprecated(note = "use `take_outputs`")]
    pub fn take_responses(&mut self) -> Vec<(StreamId, Bytes)> {
        encode_watch(self.take_outputs())
    }
}

#[doc(hidden)]
impl<R: Reader> Node<R> {
    #[deprecated(note = "use `step_input`")]
    pub fn step(&mut self, now: Time, input: Input) {
        self.step_input(now, input.into());
    }

    #[deprecated(note = "use `poll_ready`")]
    pub fn ready(&mut self) -> Option<(Ready, Ticket)> {
        self.poll_ready().map(|(output, ticket)| (output.into(), ticket))
    }
}

#[doc(hidden)]
impl<D: Disk, R: Reader> Host<D, R> {
    #[deprecated(note = "use `run_turn`")]
    pub fn turn(
        &mut self,
        now: Time,
        inputs: impl IntoIterator<Item = Input>,
        ports: &mut impl Ports,
    ) -> Time {
        turn(&mut self.node, &mut self.disk, self.install, now, inputs, ports)
    }
}

#[deprecated(note = "use `run_turn`")]
pub fn turn<D: Disk, R: Reader>(
    node: &mut Node<R>,
    disk: &mut D,
    install: fn(&mut Node<R>, &mut D),
    now: Time,
    inputs: impl IntoIterator<Item = Input>,
    ports: &mut impl Ports,
) -> Time {
    let inputs = inputs.into_iter().map(NodeInput::from);
    crate::host::drive(node, disk, install, now, inputs, ports, |ports, output| {
        let ready = Ready::from(output);
        ports.witness(TurnEvent::Ready(&ready));
        ready.into()
    })
}

impl<'a> TurnEvent<'a> {
    /// Lends the event to an observer of the current type. An output is copied without the readers
    /// of its ranges, which cannot be cloned.
    pub fn with_host_event(&self, observe: impl FnOnce(HostEvent<'_>)) {
        match self {
            TurnEvent::Done(completion) => observe(HostEvent::DiskCompleted(completion)),
            TurnEvent::Looked => observe(HostEvent::DiskPolled),
            TurnEvent::Ready(ready) => observe(HostEvent::Output(&NodeOutput::from(Ready {
                disk: ready.disk.clone(),
                messages: ready.messages.clone(),
                replies: ready.replies.clone(),
                ranges: Vec::new(),
                watch: ready.watch.clone(),
                events: ready.events.clone(),
                deadline: ready.deadline,
            }))),
        }
    }

    /// `None` for an output, which only [`turn`] can lend as a [`Ready`].
    pub(crate) fn of_disk(event: HostEvent<'a>) -> Option<TurnEvent<'a>> {
        match event {
            HostEvent::DiskCompleted(completion) => Some(TurnEvent::Done(completion)),
            HostEvent::DiskPolled => Some(TurnEvent::Looked),
            HostEvent::Output(_) => None,
        }
    }
}
