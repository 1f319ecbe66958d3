//! The receive side of a connection: request headers and data.

use std::sync::Arc;

use bytes::Bytes;

use super::backpressure::{THROTTLED_UNREAD_MAX, stream_bytes};
use super::{Backpressure, Connection, GoAwayState, StreamEvent, write_window_update};
use crate::frame::{self, FrameHead};
use crate::head::RequestHead;
use crate::hpack::decoder::Fields;
use crate::hpack::field::Kind;
use crate::reason::{Http2Error, Reason};
use crate::stream::{RecvBuffer, ResponseEnd, Stream};
use crate::window::{RecvWindow, SendWindow};

/// An incomplete header block that spans several frames.
#[derive(Debug)]
pub(crate) struct PartialHeaderBlock {
    stream: u32,
    ends_stream: bool,
    depends_on_itself: bool,
    pub(super) bytes: Vec<u8>,
}

/// Maximum size of an incomplete header block while new streams are refused.
const REFUSED_BLOCK_BYTES_MAX: u32 = 64 << 10;

/// The result of reading a request body.
#[derive(Debug, PartialEq, Eq)]
pub enum Inbound {
    /// The next chunk of the body.
    Data(Bytes),
    /// No data is available. [`StreamEvent::Readable`] signals when there is more.
    Pending,
    /// The client has sent everything.
    End,
    /// The stream is closed.
    Closed,
}

/// Whether a stream would depend on itself (RFC 7540, section 5.3.1).
pub(crate) fn is_self_dependency(stream: u32, dependency: [u8; 4]) -> bool {
    u32::from_be_bytes(dependency) & !(1 << 31) == stream
}

impl Connection {
    /// Returns the next new request with its stream id. Skips requests that were cancelled in the
    /// meantime.
    pub fn next_request(&mut self) -> Option<(u32, Arc<RequestHead>)> {
        loop {
            let id = self.requests.pop_front()?;
            if let Some(stream) = self.streams.get(&id) {
                return Some((id, Arc::clone(&stream.head)));
            }
        }
    }

    /// Reads the next chunk of a request body and releases its flow-control capacity.
    pub fn read_data(&mut self, id: u32) -> Inbound {
        let threshold = self.stream_update_bytes();
        let Some(stream) = self.streams.get_mut(&id) else { return Inbound::Closed };
        let Some(data) = stream.inbound.pop() else {
            stream.wants_data = !stream.is_read;
            return if stream.is_read { Inbound::End } else { Inbound::Pending };
        };

        let len = data.len() as u32;
        if !stream.is_read
            && let Some(bytes) = stream.receiving.release_from(len, threshold)
        {
            write_window_update(&mut self.output, id, bytes);
        }
        self.consume_unread(data.len());
        Inbound::Data(data)
    }

    /// Releases capacity in the connection's receive window.
    pub(super) fn release_capacity(&mut self, bytes: u32) {
        if let Some(bytes) = self.recv_window.release(bytes) {
            write_window_update(&mut self.output, 0, bytes);
        }
    }

    pub(super) fn handle_data(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<(), Http2Error> {
        let id = head.stream;
        self.recv_window.receive(head.len as u32).map_err(Http2Error::Connection)?;
        let accepted = self.accepts(head);
        if accepted != Ok(true) {
            self.release_capacity(head.len as u32);
            return accepted.map(|_| ());
        }

        let data = frame::without_padding(head, payload)?;
        let padding = (head.len - data.len()) as u32;
        if padding > 0 {
            self.release_capacity(padding);
        }

        let threshold = self.stream_update_bytes();
        let stream = self.streams.get_mut(&id).expect("an open stream");
        if let Err(reason) = stream.receiving.receive(head.len as u32) {
            self.release_capacity(data.len() as u32);
            return Err(Http2Error::Stream(id, reason));
        }
        if padding > 0
            && let Some(bytes) = stream.receiving.release_from(padding, threshold)
        {
            write_window_update(&mut self.output, id, bytes);
        }

        stream.inbound.push(data);
        let is_announced = match &mut stream.announced {
            None => true,
            Some(left) if *left < data.len() as u64 => false,
            Some(left) => {
                *left -= data.len() as u64;
                true
            }
        };
        // An empty frame, which may end the request, is allowed in any window (RFC, section 6.9.1).
        let allowed = THROTTLED_UNREAD_MAX + stream.receiving.ahead();
        let exceeds_throttle = !data.is_empty() && stream.inbound.len() > allowed;

        self.unread_bytes += data.len();
        self.data_bytes += data.len() as u64;
        self.transferred_bytes += data.len() as u64;
        self.release_unread();
        self.sample_data(head.len as u32);

        if exceeds_throttle && self.has_small_windows() && self.backpressure == Backpressure::Refuse
        {
            return Err(Http2Error::Stream(id, Reason::FlowControlError));
        }
        if !is_announced {
            return Err(Http2Error::Stream(id, Reason::ProtocolError));
        }

        if head.has_flag(frame::END_STREAM) {
            return self.handle_end_stream(id);
        }
        if !data.is_empty() {
            self.notify_readable(id);
        }
        Ok(())
    }

    /// Handles END_STREAM from the client.
    fn handle_end_stream(&mut self, id: u32) -> Result<(), Http2Error> {
        let stream = self.streams.get_mut(&id).expect("an open stream");
        if stream.announced.is_some_and(|left| left > 0) {
            // RFC, section 8.1.1.
            return Err(Http2Error::Stream(id, Reason::ProtocolError));
        }
        stream.is_read = true;
        self.notify_readable(id);
        Ok(())
    }

    fn notify_readable(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id)
            && std::mem::take(&mut stream.wants_data)
        {
            self.events.push(StreamEvent::Readable(id));
        }
    }

    pub(super) fn handle_headers(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<(), Http2Error> {
        let stream = head.stream;
        if stream.is_multiple_of(2) {
            return Err(Http2Error::Connection(Reason::ProtocolError));
        }

        let mut block = frame::without_padding(head, payload)?;
        let mut depends_on_itself = false;
        if head.has_flag(frame::PRIORITIZED) {
            let Some(([a, b, c, d, _], rest)) = block.split_first_chunk() else {
                return Err(Http2Error::Connection(Reason::FrameSizeError));
            };
            depends_on_itself = is_self_dependency(stream, [*a, *b, *c, *d]);
            block = rest;
        }

        let ends_stream = head.has_flag(frame::END_STREAM);
        if head.has_flag(frame::END_HEADERS) {
            return self.handle_header_block(stream, ends_stream, depends_on_itself, block);
        }
        let bytes = block.to_vec();
        self.block = Some(PartialHeaderBlock { stream, ends_stream, depends_on_itself, bytes });
        Ok(())
    }

    pub(super) fn handle_continuation(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<(), Http2Error> {
        let block = self.block.as_mut().filter(|block| block.stream == head.stream);
        let block = block.ok_or(Http2Error::Connection(Reason::ProtocolError))?;
        block.bytes.extend_from_slice(payload);

        let bytes_max = match self.backpressure {
            Backpressure::Refuse => self.limits.header_bytes_max.min(REFUSED_BLOCK_BYTES_MAX),
            _ => self.limits.header_bytes_max,
        };
        if block.bytes.len() > bytes_max as usize {
            return Err(Http2Error::Connection(Reason::EnhanceYourCalm));
        }

        if !head.has_flag(frame::END_HEADERS) {
            return Ok(());
        }
        let block = self.block.take().expect("checked above");
        self.handle_header_block(
            block.stream,
            block.ends_stream,
            block.depends_on_itself,
            &block.bytes,
        )
    }

    /// Handles a complete header block: a new request, or its trailers.
    fn handle_header_block(
        &mut self,
        id: u32,
        ends_stream: bool,
        depends_on_itself: bool,
        block: &[u8],
    ) -> Result<(), Http2Error> {
        // Every block must be decoded, because it updates the HPACK dynamic table.
        let fields = self.decoder.decode(block, self.limits.header_bytes_max as usize);
        let fields = fields.map_err(|_| Http2Error::Connection(Reason::CompressionError))?;
        let malformed = Err(Http2Error::Stream(id, Reason::ProtocolError));
        let head = FrameHead { kind: frame::HEADERS, stream: id, ..FrameHead::default() };
        let is_accepted = self.accepts(head)?;

        if id <= self.last_stream {
            // A gRPC server does not use request trailers.
            let is_valid = match fields {
                Fields::Complete(fields) => {
                    let may_follow = |kind| matches!(kind, Kind::Ordinary | Kind::ContentLength);
                    fields.iter().all(|field| may_follow(field.kind))
                }
                Fields::TooLarge => true,
            };
            return match (ends_stream && is_valid, is_accepted) {
                (false, _) => malformed,
                (true, true) => self.handle_end_stream(id),
                (true, false) => Ok(()),
            };
        }

        self.last_stream = id;
        if self.go_away_state == GoAwayState::Draining {
            // RFC, section 6.8: the GOAWAY tells the client to retry elsewhere.
            return Ok(());
        }
        if self.streams.len() >= self.limits.streams_max as usize
            || self.backpressure == Backpressure::Refuse
        {
            return Err(Http2Error::Stream(id, Reason::RefusedStream));
        }
        let Fields::Complete(fields) = fields else {
            return Err(Http2Error::Stream(id, Reason::EnhanceYourCalm));
        };
        let Some(head) = RequestHead::new(fields).filter(|_| !depends_on_itself) else {
            return malformed;
        };
        let announced = head.content_length;
        if ends_stream && announced.is_some_and(|bytes| bytes > 0) {
            return malformed;
        }

        self.stream_bytes += stream_bytes(&head);
        let stream = Stream {
            head: Arc::new(head),
            is_read: ends_stream,
            inbound: RecvBuffer::default(),
            wants_data: false,
            receiving: RecvWindow::new(self.limits.stream_window),
            announced,
            sending: SendWindow::new(self.client_window),
            outbound: Default::default(),
            ending: ResponseEnd::NotYet,
            is_queued: false,
            wants_room: false,
        };
        self.streams.insert(id, Box::new(stream));
        self.requests.push_back(id);
        Ok(())
    }

    pub(super) fn handle_rst_stream(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<(), Http2Error> {
        if payload.len() != 4 {
            return Err(Http2Error::Connection(Reason::FrameSizeError));
        }
        if self.accepts(head)? {
            self.remove_stream(head.stream);
            self.events.push(StreamEvent::Reset(head.stream));
        }
        Ok(())
    }

    /// Removes a closed stream and releases the connection capacity of its unread data.
    pub(super) fn remove_stream(&mut self, id: u32) -> Option<Box<Stream>> {
        let stream = self.streams.remove(&id)?;
        self.unanswered = self.unanswered.saturating_sub(1);
        self.buffered_bytes -= stream.outbound_bytes();
        if stream.is_finished() {
            self.finished_bytes -= stream.outbound_bytes();
        }
        self.stream_bytes -= stream_bytes(&stream.head);
        debug_assert!(
            !self.streams.is_empty() || self.stream_bytes == 0,
            "closed streams are charged"
        );
        if !stream.inbound.is_empty() {
            self.consume_unread(stream.inbound.len());
        }
        Some(stream)
    }
}
