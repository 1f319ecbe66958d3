//! The send side of a connection: response headers, data and trailers.

use bytes::Bytes;

use super::{BUFFERED_BYTES_MAX, Connection, OUTPUT_BYTES_MAX, RESET_STREAMS_MAX, StreamEvent};
use crate::frame::{self, FrameHead, HEAD_BYTES, PAYLOAD_BYTES_MAX};
use crate::hpack::Encoder;
use crate::reason::{Http2Error, Reason};
use crate::stream::ResponseEnd;

/// Bytes that a round over all waiting streams should take. That is a sixth of a second at 1.5
/// MB/s, and up to 16 streams still send full frames.
const ROUND_BYTES: usize = 256 << 10;
/// The smallest turn of a stream. The frame's header then takes less than 4 %.
const TURN_BYTES_MIN: usize = 256;

/// A response header field: lowercase name and value.
pub type Field<'a> = (&'a [u8], &'a [u8]);

impl Connection {
    /// Sends a complete response: headers, one DATA frame given in two parts, and trailers. This is
    /// the fast path for unary calls.
    pub fn send_unary_response(
        &mut self,
        id: u32,
        fields: &[Field<'_>],
        data: [&[u8]; 2],
        trailers: &[Field<'_>],
    ) {
        let Some(stream) = self.streams.get(&id) else { return };
        let len = data[0].len() + data[1].len();
        let capacity =
            stream.sending.available().min(self.send_window.available()).min(PAYLOAD_BYTES_MAX);
        let is_first = self.queue.is_empty() && self.output.len() < OUTPUT_BYTES_MAX.get();
        if len > capacity || !is_first {
            self.send_headers(id, 200, fields, false);
            self.send(id, data.concat().into());
            return self.finish(id, trailers);
        }

        self.on_send();
        self.send_window.consume(len);
        self.data_bytes += len as u64;

        self.write_headers(id, 0, Some(200), fields);
        let out = &mut self.output.tail;
        FrameHead { len, kind: frame::DATA, flags: 0, stream: id }.write(out);
        for part in data {
            out.extend_from_slice(part);
        }
        self.write_headers(id, frame::END_STREAM, None, trailers);
        self.close(id);
    }

    /// Sends the response headers. With `end_stream`, they are the whole response.
    pub fn send_headers(&mut self, id: u32, status: u16, fields: &[Field<'_>], end_stream: bool) {
        if !self.streams.contains_key(&id) {
            return;
        }
        self.on_send();
        let flags = if end_stream { frame::END_STREAM } else { 0 };
        self.write_headers(id, flags, Some(status), fields);
        if end_stream {
            self.close(id);
        }
    }

    /// Queues response data. It is buffered until flow control allows sending it.
    pub fn send(&mut self, id: u32, data: Bytes) {
        if let Some(stream) = self.streams.get_mut(&id)
            && !data.is_empty()
        {
            assert!(
                matches!(stream.ending, ResponseEnd::NotYet),
                "data after the end of stream {id}"
            );

            self.buffered_bytes += data.len();
            stream.outbound.push_back(data);
            self.schedule_send(id);
            self.fill_output();
            if self.buffered_bytes > BUFFERED_BYTES_MAX {
                self.fail(Reason::EnhanceYourCalm, b"answers are not read");
            }
        }
    }

    /// Ends the response after its queued data, with trailers if there are any.
    pub fn finish(&mut self, id: u32, trailers: &[Field<'_>]) {
        if let Some(stream) = self.streams.get_mut(&id) {
            let owned = |(name, value): &Field<'_>| {
                (Bytes::copy_from_slice(name), Bytes::copy_from_slice(value))
            };
            if !stream.is_finished() {
                self.finished_bytes += stream.outbound_bytes();
            }
            stream.ending = match trailers {
                [] => ResponseEnd::Plain,
                trailers => ResponseEnd::Trailers(trailers.iter().map(owned).collect()),
            };
            self.schedule_send(id);
            self.fill_output();
        }
    }

    /// Resets a stream with RST_STREAM.
    pub fn reset(&mut self, id: u32, reason: Reason) {
        let was_open = self.remove_stream(id).is_some();
        self.send_reset(id, reason);
        if was_open {
            self.events.push(StreamEvent::Reset(id));
        }
    }

    /// Cancels a stream whose response is incomplete. A complete response that only waits for flow
    /// control is still sent.
    pub fn cancel_if_unfinished(&mut self, id: u32) {
        if self.streams.get(&id).is_some_and(|stream| matches!(stream.ending, ResponseEnd::NotYet))
        {
            self.reset(id, Reason::Cancel);
        }
    }

    fn send_reset(&mut self, id: u32, reason: Reason) {
        FrameHead { len: 4, kind: frame::RST_STREAM, flags: 0, stream: id }
            .write(&mut self.output.tail);
        self.output.tail.extend_from_slice(&(reason as u32).to_be_bytes());

        if self.reset_streams.len() == RESET_STREAMS_MAX {
            self.reset_streams.pop_front();
        }
        self.reset_streams.push_back(id);
    }

    /// Whether data on this stream would be sent at once. If not, [`StreamEvent::Writable`] signals
    /// when to try again. `None` if the stream is closed.
    pub fn has_send_capacity(&mut self, id: u32) -> Option<bool> {
        let is_free =
            self.send_window.available() > 0 && self.output.len() < OUTPUT_BYTES_MAX.get();
        let stream = self.streams.get_mut(&id)?;
        if !stream.outbound.is_empty() || stream.sending.available() == 0 {
            stream.wants_room = true;
            return Some(false);
        }
        if !is_free {
            self.awaiting_capacity.push(id);
        }
        Some(is_free)
    }

    /// Whether all data of this stream has been framed. If not, [`StreamEvent::Writable`] signals
    /// when it has. `None` if the stream is closed.
    ///
    /// Producers that wait for this after each part share a saturated connection evenly, because
    /// all of them have a part in its round-robin queue.
    pub fn is_flushed(&mut self, id: u32) -> Option<bool> {
        let stream = self.streams.get_mut(&id)?;
        stream.wants_room |= !stream.outbound.is_empty();

        Some(stream.outbound.is_empty())
    }

    /// Whether the stream exists and is not closed.
    pub fn is_open(&self, id: u32) -> bool {
        self.streams.contains_key(&id)
    }

    /// Removes a stream whose response is complete. If the client is still sending, resets it with
    /// NO_ERROR (RFC, section 8.1).
    fn close(&mut self, id: u32) {
        if self.remove_stream(id).is_some_and(|stream| !stream.is_read) {
            self.send_reset(id, Reason::NoError);
            // The handler may still be waiting for request data.
            self.events.push(StreamEvent::Reset(id));
        }
    }

    /// Adds a stream to the round-robin send queue.
    fn schedule_send(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id)
            && !std::mem::replace(&mut stream.is_queued, true)
        {
            self.queue.push_back(id);
        }
    }

    /// Frames queued data round-robin until the send buffer is full.
    pub(super) fn fill_output(&mut self) {
        while self.output.len() < OUTPUT_BYTES_MAX.get()
            && let Some(id) = self.queue.pop_front()
        {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            stream.is_queued = false;

            let is_finished = stream.is_finished();
            let Some(data) = stream.outbound.front_mut() else {
                match std::mem::take(&mut stream.ending) {
                    ResponseEnd::NotYet => continue,
                    ResponseEnd::Plain => {
                        let last = FrameHead {
                            len: 0,
                            kind: frame::DATA,
                            flags: frame::END_STREAM,
                            stream: id,
                        };
                        last.write(&mut self.output.tail);
                    }
                    ResponseEnd::Trailers(trailers) => {
                        let trailers: Vec<Field<'_>> =
                            trailers.iter().map(|(name, value)| (&name[..], &value[..])).collect();
                        self.write_headers(id, frame::END_STREAM, None, &trailers);
                    }
                }
                self.on_send();
                self.close(id);
                continue;
            };

            // The more streams wait, the shorter are the turns of those with small messages, such
            // as watches. A large message or a complete response is of no use before its last byte.
            let waiting = 1 + self.queue.len() + self.blocked.len();
            let turn_bytes = if is_finished || data.len() > PAYLOAD_BYTES_MAX {
                PAYLOAD_BYTES_MAX
            } else {
                (ROUND_BYTES / waiting).max(TURN_BYTES_MIN)
            };

            let len = data.len().min(turn_bytes).min(stream.sending.available());
            if len == 0 {
                // The next WINDOW_UPDATE for this stream queues it again.
                continue;
            }
            let len = len.min(self.send_window.available());
            if len == 0 {
                stream.is_queued = true;
                self.blocked.push(id);
                continue;
            }

            let chunk = data.split_to(len);
            if data.is_empty() {
                stream.outbound.pop_front();
            }
            stream.sending.consume(len);
            self.send_window.consume(len);
            self.buffered_bytes -= len;
            if is_finished {
                self.finished_bytes -= len;
            }
            self.data_bytes += len as u64;
            if stream.outbound.is_empty() && std::mem::take(&mut stream.wants_room) {
                self.events.push(StreamEvent::Writable(id));
            }

            self.on_send();
            FrameHead { len, kind: frame::DATA, flags: 0, stream: id }.write(&mut self.output.tail);
            self.output.push(chunk);
            self.schedule_send(id);
        }

        if self.output.len() < OUTPUT_BYTES_MAX.get() && self.send_window.available() > 0 {
            self.events.extend(self.awaiting_capacity.drain(..).map(StreamEvent::Writable));
        }
    }

    pub(super) fn handle_window_update(
        &mut self,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<(), Http2Error> {
        let Ok(bytes) = payload.try_into().map(u32::from_be_bytes) else {
            return Err(Http2Error::Connection(Reason::FrameSizeError));
        };
        let bytes = i64::from(bytes & !(1 << 31));
        if head.stream == 0 {
            if bytes == 0 {
                return Err(Http2Error::Connection(Reason::ProtocolError));
            }
            self.send_window.grow(bytes).map_err(Http2Error::Connection)?;
            // These streams are still marked as queued.
            self.queue.extend(self.blocked.drain(..));
        } else {
            let is_accepted = self.accepts(head)?;
            if bytes == 0 {
                return Err(Http2Error::Stream(head.stream, Reason::ProtocolError));
            }
            if !is_accepted {
                return Ok(());
            }
            self.adjust_send_window(head.stream, bytes)
                .map_err(|reason| Http2Error::Stream(head.stream, reason))?;
        }

        self.fill_output();
        Ok(())
    }

    /// Applies a new initial size to all streams (RFC, section 6.9.2).
    pub(super) fn resize_windows(&mut self, size: u32) -> Result<(), Http2Error> {
        let change = i64::from(size) - i64::from(self.client_window);
        self.client_window = size;
        let ids: Vec<u32> = self.streams.keys().copied().collect();
        for id in ids {
            self.adjust_send_window(id, change).map_err(Http2Error::Connection)?;
        }
        Ok(())
    }

    fn adjust_send_window(&mut self, id: u32, bytes: i64) -> Result<(), Reason> {
        let stream = self.streams.get_mut(&id).expect("an open stream");
        stream.sending.grow(bytes)?;
        if stream.outbound.is_empty() {
            if std::mem::take(&mut stream.wants_room) {
                self.events.push(StreamEvent::Writable(id));
            }
        } else {
            self.schedule_send(id);
        }
        Ok(())
    }

    /// Writes a HEADERS frame, and CONTINUATION frames if needed.
    fn write_headers(&mut self, id: u32, flags: u8, status: Option<u16>, fields: &[Field<'_>]) {
        let out = &mut self.output.tail;
        let start = out.len();
        out.extend_from_slice(&[0; HEAD_BYTES]);
        self.encoder.begin(out);
        if let Some(status) = status {
            Encoder::status(out, status);
        }
        for (name, value) in fields {
            self.encoder.field(out, name, value);
        }

        let len = out.len() - start - HEAD_BYTES;
        if len <= PAYLOAD_BYTES_MAX {
            let flags = flags | frame::END_HEADERS;
            let head = FrameHead { len, kind: frame::HEADERS, flags, stream: id }.to_bytes();
            out[start..start + HEAD_BYTES].copy_from_slice(&head);
            return;
        }

        let block = out.split_off(start + HEAD_BYTES);
        out.truncate(start);
        let count = block.len().div_ceil(PAYLOAD_BYTES_MAX);
        for (at, part) in block.chunks(PAYLOAD_BYTES_MAX).enumerate() {
            let kind = if at == 0 { frame::HEADERS } else { frame::CONTINUATION };
            let flags = if at == 0 { flags } else { 0 };
            let last = if at + 1 == count { frame::END_HEADERS } else { 0 };
            FrameHead { len: part.len(), kind, flags: flags | last, stream: id }.write(out);
            out.extend_from_slice(part);
        }
    }
}
