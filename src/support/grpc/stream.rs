//! Stream states and per-stream buffers (RFC, section 5.1).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use norn_knobs::Knob;

use crate::frame::{DATA, HEADERS, PRIORITY, RST_STREAM, WINDOW_UPDATE};
use crate::head::RequestHead;
use crate::reason::Reason;
use crate::window::{RecvWindow, SendWindow};

/// State of a stream. The server never initiates streams, so half of the RFC's states do not occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The client has not used this stream id.
    Idle,
    /// Both sides may send.
    Open,
    /// The client has sent END_STREAM and waits for the end of the response.
    HalfClosed,
    /// The stream is closed.
    Closed,
    /// We reset the stream. Frames that the client sent before it saw the reset may still be in
    /// flight.
    LocallyReset,
}

/// What to do with a received frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameAction {
    /// Process the frame.
    Accept,
    /// Discard the frame.
    Ignore,
    /// A stream error with this code.
    EndStream(Reason),
    /// A connection error with this code.
    EndConnection(Reason),
}

impl State {
    /// Decides how to treat a frame of type `kind` in this state (RFC, section 5.1).
    pub(crate) fn action_for(self, kind: u8) -> FrameAction {
        use State::{Closed, HalfClosed, Idle, LocallyReset, Open};
        match (self, kind) {
            (_, PRIORITY) => FrameAction::Ignore,
            (Idle | Open, HEADERS) => FrameAction::Accept,
            (Idle, _) => FrameAction::EndConnection(Reason::ProtocolError),
            (Open, _) => FrameAction::Accept,
            (HalfClosed, RST_STREAM | WINDOW_UPDATE) => FrameAction::Accept,
            (LocallyReset, _) | (Closed, RST_STREAM | WINDOW_UPDATE) => FrameAction::Ignore,
            (HalfClosed, DATA | HEADERS) | (Closed, DATA) => {
                FrameAction::EndStream(Reason::StreamClosed)
            }
            (Closed, HEADERS) => FrameAction::EndConnection(Reason::StreamClosed),
            (HalfClosed | Closed, _) => FrameAction::EndConnection(Reason::ProtocolError),
        }
    }
}

/// An open or half-closed stream.
#[derive(Debug)]
pub(crate) struct Stream {
    /// The request headers.
    pub(crate) head: Arc<RequestHead>,
    /// Whether the client has sent END_STREAM.
    pub(crate) is_read: bool,
    /// Request data that the handler has not read.
    pub(crate) inbound: RecvBuffer,
    /// Whether the handler is waiting for data.
    pub(crate) wants_data: bool,
    /// The stream's receive window.
    pub(crate) receiving: RecvWindow,
    /// Bytes of `content-length` that have yet to arrive. `None` without that header.
    pub(crate) announced: Option<u64>,
    /// The stream's send window.
    pub(crate) sending: SendWindow,
    /// Response data that waits for flow control.
    pub(crate) outbound: VecDeque<Bytes>,
    /// How the response ends after `outbound`.
    pub(crate) ending: ResponseEnd,
    /// Whether the stream is in the connection's send queue.
    pub(crate) is_queued: bool,
    /// Whether the handler is waiting for send capacity on this stream.
    pub(crate) wants_room: bool,
}

impl Stream {
    /// Whether the handler has completed the response.
    pub(crate) fn is_finished(&self) -> bool {
        !matches!(self.ending, ResponseEnd::NotYet)
    }

    pub(crate) fn outbound_bytes(&self) -> usize {
        self.outbound.iter().map(Bytes::len).sum()
    }
}

/// Received request data that the handler has not read.
#[derive(Debug, Default)]
pub(crate) struct RecvBuffer {
    chunks: VecDeque<Bytes>,
    /// Coalesced small frames that follow `chunks`.
    tail: Vec<u8>,
    len: usize,
}

/// Size up to which frames are coalesced. Lease keep-alives arrive as thousands of 15-byte frames.
const COALESCE_BYTES_MAX: Knob<usize> = Knob::new(4 << 10, 1..=64);

impl RecvBuffer {
    /// Number of buffered bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether no data is buffered.
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends a copy of `data`.
    pub(crate) fn push(&mut self, data: &[u8]) {
        self.len += data.len();
        if self.tail.len() + data.len() > COALESCE_BYTES_MAX.get() && !self.tail.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.tail).into());
        }
        if data.len() > COALESCE_BYTES_MAX.get() {
            self.chunks.push_back(Bytes::copy_from_slice(data));
        } else {
            self.tail.extend_from_slice(data);
        }
    }

    /// Removes and returns the oldest chunk, if any.
    pub(crate) fn pop(&mut self) -> Option<Bytes> {
        let next = self.chunks.pop_front().unwrap_or_else(|| std::mem::take(&mut self.tail).into());
        self.len -= next.len();
        (!next.is_empty()).then_some(next)
    }
}

/// How a response ends after its data.
#[derive(Debug, Default)]
pub(crate) enum ResponseEnd {
    /// The response is not finished.
    #[default]
    NotYet,
    /// An empty DATA frame ends the stream.
    Plain,
    /// These trailers end the stream.
    Trailers(Box<[(Bytes, Bytes)]>),
}

/// The streams of a connection by id. They are boxed so that the map does not move large values.
pub(crate) type Streams = BTreeMap<u32, Box<Stream>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_states_follow_the_rfc() {
        use FrameAction::{Accept, EndConnection, EndStream, Ignore};
        let closed = EndStream(Reason::StreamClosed);
        let protocol = EndConnection(Reason::ProtocolError);
        for (state, data, headers, reset, window) in [
            (State::Idle, protocol, Accept, protocol, protocol),
            (State::Open, Accept, Accept, Accept, Accept),
            (State::HalfClosed, closed, closed, Accept, Accept),
            (State::Closed, closed, EndConnection(Reason::StreamClosed), Ignore, Ignore),
            (State::LocallyReset, Ignore, Ignore, Ignore, Ignore),
        ] {
            let judged =
                [DATA, HEADERS, RST_STREAM, WINDOW_UPDATE].map(|kind| state.action_for(kind));
            assert_eq!(judged, [data, headers, reset, window], "{state:?}");
            assert_eq!(state.action_for(PRIORITY), Ignore);
        }
    }
}
