//! The client's requests: headers, data and trailers, at and beyond the server's limits.

use norn_grpc::frame::{CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PADDED, PRIORITIZED};
use norn_grpc::{Backpressure, Reason};
use norn_harness::rng::Rng;

use super::hpack::{self, Fields, field};
use super::timers::Shutdown;
use super::{Episode, PAYLOAD_MAX, Stream};
use crate::components::protocols::{Check, draw_bytes, draw_size};

/// While streams are refused: the limit on an incomplete header block, and on a stream's unread
/// data.
const REFUSED_BLOCK_BYTES_MAX: usize = 64 << 10;
const REFUSED_UNREAD_BYTES_MAX: usize = 32 << 10;

/// The pad length, the most padding, and the priority fields of a HEADERS frame.
const HEADERS_OVERHEAD_MAX: usize = 1 + 255 + 5;

/// The header block that opens a stream, as far as the model needs it.
struct NewRequest {
    id: u32,
    fields: Fields,
    ends_stream: bool,
    content_length: Option<usize>,
    is_malformed: bool,
    dependency: Option<u32>,
}

/// Makes a request malformed (RFC, sections 8.2 and 8.3). The first three fields are required.
fn malform(rng: &mut Rng, fields: &mut Fields) {
    let forbidden = [
        field("Upper", "v"),
        field("", "v"),
        field("a b", "v"),
        field(":status", "200"),
        field("connection", "close"),
        field("keep-alive", "1"),
        field("proxy-connection", "close"),
        field("transfer-encoding", "chunked"),
        field("upgrade", "h2c"),
        field("te", "gzip"),
        field("content-length", "many"),
    ];

    let required = rng.below(3) as usize;
    match rng.below(8) {
        0 => drop(fields.remove(required)),
        1 => fields.insert(0, fields[required].clone()),
        2 => fields.insert(required, field("x-early", "v")),
        3 => {
            for (name, value) in fields {
                if name == b":path" {
                    value.clear();
                }
            }
        }
        4 => fields.extend([field("content-length", "0"), field("content-length", "1")]),
        5 => {
            let index = rng.below(fields.len() as u64) as usize;
            let control_byte = *rng.pick(b"\0\r\n\x1f\x7f");
            let (_, value) = &mut fields[index];
            value.extend([control_byte, b'x']);
        }
        _ => fields.push(rng.pick(&forbidden).clone()),
    }
}

impl Episode<'_> {
    /// Draws the header fields of a valid request.
    fn draw_fields(&mut self) -> Fields {
        let rng = &mut self.rng;
        let mut fields = vec![
            field(":method", rng.pick(&["POST", "GET", "PUT"])),
            field(":scheme", rng.pick(&["http", "https"])),
            field(":path", rng.pick(&["/", "/etcdserverpb.KV/Range", "/health?a=%20"])),
        ];
        fields.rotate_left(rng.below(3) as usize);

        for optional in [field(":authority", "unix:///a,b"), field("te", "trailers")] {
            if rng.chance_permille(600) {
                fields.push(optional);
            }
        }

        // A table that is exactly full, and its oldest entry, show when the server evicts.
        let (oldest, free) = self.encoder.oldest();
        for _ in 0..rng.below(4) {
            let name = *rng.pick(&["x-ok", "x-ok-9_.!#$%&'*+^`|~", "accept", "www-authenticate"]);
            let limit = *rng.pick(&[20, 127, 255, (free + 1).saturating_sub(name.len() + 32)]);
            let len = draw_size(rng, limit);
            let mut value = draw_bytes(rng, len);

            for byte in &mut value {
                if byte.is_ascii_control() {
                    *byte = b'\t';
                }
            }
            fields.push(field(name, value));
        }
        fields.extend(oldest.cloned());
        fields
    }

    /// Sends the headers of a new request, which may be malformed or exceed a limit.
    pub(super) fn open_stream(&mut self) -> Check {
        // A client's stream ids are odd, and it may skip some.
        let id = (self.last_stream + 1 + 2 * self.rng.below(2) as u32) | 1;
        let mut fields = self.draw_fields();
        let ends = self.rng.chance_permille(250);

        // The content-length field may be repeated with the same value.
        let announced = self.rng.chance_permille(200).then(|| draw_size(&mut self.rng, 300));
        for _ in 0..self.rng.between(1, 2) {
            fields.extend(announced.map(|bytes| field("content-length", bytes.to_string())));
        }

        // Some header lists are filled exactly to the limit, or to one byte more.
        if self.rng.chance_permille(60) {
            let target_size = self.limits.header_bytes_max as usize + self.rng.below(2) as usize;
            let size_with_empty_filler = hpack::size(&fields) + hpack::size(&[field("x", "")]);
            if let Some(len) = target_size.checked_sub(size_with_empty_filler) {
                fields.push(field("x", vec![b'x'; len]));
            }
        }

        let is_malformed = self.rng.chance_permille(80);
        if is_malformed {
            malform(&mut self.rng, &mut fields);
        }

        let mut dependency = *self.rng.pick(&[None, None, Some(0), Some(id + 2)]);
        if self.rng.chance_permille(10) {
            dependency = Some(id);
        }

        let block = self.encoder.encode(&mut self.rng, &fields);
        let request = NewRequest {
            id,
            fields,
            ends_stream: ends,
            content_length: announced,
            is_malformed,
            dependency,
        };
        self.send_block(id, ends, dependency, &block, |episode| episode.expect_request(request))
    }

    /// Updates the model for a complete request header block: the server ignores the stream, resets
    /// it or opens it.
    fn expect_request(&mut self, request: NewRequest) {
        let id = request.id;
        self.last_stream = id;

        if self.shutdown == Shutdown::Draining {
            return;
        }

        let is_full = self.streams.len() >= self.limits.streams_max as usize;
        if is_full || self.backpressure == Backpressure::Refuse {
            return self.expect_reset(id, Reason::RefusedStream);
        }
        if hpack::size(&request.fields) > self.limits.header_bytes_max as usize {
            return self.expect_reset(id, Reason::EnhanceYourCalm);
        }

        let depends_on_itself = request.dependency == Some(id);
        let lacks_body = request.ends_stream && request.content_length > Some(0);
        if request.is_malformed || depends_on_itself || lacks_body {
            return self.expect_reset(id, Reason::ProtocolError);
        }

        let stream = Stream {
            fields: request.fields,
            is_request_complete: request.ends_stream,
            announced_bytes: request.content_length,
            recv_window: self.limits.stream_window.into(),
            send_window: self.initial_send_window,
            ..Stream::default()
        };
        self.streams.insert(id, stream);
    }

    pub(super) fn send_trailers(&mut self) -> Check {
        let Some(id) = self.pick_stream(|stream| !stream.is_request_complete) else {
            return Ok(());
        };

        // Headers on a stream that the server did not reset, but that is closed, are a connection
        // error. `violate_protocol` covers that.
        let was_reset = self.closed.get(&id).copied();
        if was_reset == Some(false) {
            return Ok(());
        }

        let ends = was_reset.is_some() || self.rng.chance_permille(800);
        let is_valid = was_reset.is_some() || self.rng.chance_permille(800);
        let last_name = if is_valid { "x-last" } else { ":path" };
        let fields = [field("x-ok", "v"), field(last_name, "/")];
        let block = self.encoder.encode(&mut self.rng, &fields);

        self.send_block(id, ends, None, &block, |episode| match episode.streams.get(&id) {
            None => {}
            Some(stream) if stream.is_request_complete => {
                episode.expect_reset(id, Reason::StreamClosed);
            }
            Some(_) if ends && is_valid => episode.end_request(id),
            Some(_) => episode.expect_reset(id, Reason::ProtocolError),
        })
    }

    /// Sends a header block in one or more frames. `expect` updates the model before the last.
    pub(super) fn send_block(
        &mut self,
        id: u32,
        ends: bool,
        dependency: Option<u32>,
        block: &[u8],
        expect: impl FnOnce(&mut Self),
    ) -> Check {
        let mut bytes_max = self.limits.header_bytes_max as usize;
        if self.backpressure == Backpressure::Refuse {
            bytes_max = bytes_max.min(REFUSED_BLOCK_BYTES_MAX);
        }

        let mut kind = HEADERS;
        let mut sent = 0;
        let (flags, payload) = loop {
            let len_max = (block.len() - sent).min(PAYLOAD_MAX - HEADERS_OVERHEAD_MAX);
            let is_split = self.rng.chance_permille(250);
            let len = if is_split { draw_size(&mut self.rng, len_max) } else { len_max };
            let mut payload = block[sent..sent + len].to_vec();
            sent += len;

            let mut flags = 0;
            if kind == HEADERS {
                if let Some(other) = dependency {
                    let other = other | self.draw_reserved_bit();
                    payload = [&other.to_be_bytes()[..], &[7], &payload].concat();
                    flags |= PRIORITIZED;
                }
                flags |= self.pad(&mut payload, PAYLOAD_MAX);
                if ends {
                    flags |= END_STREAM;
                }
            } else if sent > bytes_max {
                self.expect_failure(Reason::EnhanceYourCalm);
                return self.send(kind, flags, id, &payload);
            }

            if sent == block.len() && !is_split {
                break (flags, payload);
            }

            self.partial_block_bytes = sent;
            self.send(kind, flags, id, &payload)?;
            kind = CONTINUATION;
        };

        self.partial_block_bytes = 0;
        expect(self);
        self.send(kind, flags | END_HEADERS, id, &payload)
    }

    /// Sometimes pads a payload, to at most `bytes_max`. Returns the frame's flag.
    fn pad(&mut self, payload: &mut Vec<u8>, bytes_max: usize) -> u8 {
        if payload.len() >= bytes_max || !self.rng.chance_permille(250) {
            return 0;
        }

        let padding = draw_size(&mut self.rng, (bytes_max - payload.len() - 1).min(255));
        payload.insert(0, padding as u8);
        payload.resize(payload.len() + padding, 0);
        PADDED
    }

    pub(super) fn send_request_data(&mut self) -> Check {
        let Some(id) = self.pick_stream(|stream| !stream.is_request_complete) else {
            return Ok(());
        };

        let mut window = self.recv_window;
        let mut ends = self.rng.chance_permille(100);
        let mut announced = None;
        if let Some(stream) = self.streams.get(&id) {
            let throttle = i64::from(self.limits.stream_window) - self.acknowledged_window;
            // A few clients exceed the window, or ignore backpressure.
            let excess = *self.rng.pick(&[1, 0, 0, 0, 0, 0]);
            let is_obedient = self.rng.chance_permille(850);
            let adjustment = if is_obedient { -throttle } else { excess };
            window = window.min(stream.recv_window + adjustment);
            announced = stream.announced_bytes.filter(|_| is_obedient);
        }

        let bytes_max = window.clamp(0, PAYLOAD_MAX as i64) as usize;
        let mut len = draw_size(&mut self.rng, bytes_max);
        if let Some(rest) = announced {
            len = len.min(rest);
            ends &= len == rest;
        }

        let data = draw_bytes(&mut self.rng, len);
        let mut payload = data.clone();
        let mut flags = self.pad(&mut payload, bytes_max);
        if ends {
            flags |= END_STREAM;
        }

        self.expect_data(id, &data, payload.len() as i64, ends);
        self.send(DATA, flags, id, &payload)
    }

    /// Updates the model for a DATA frame. `frame_bytes` includes the padding, which counts for
    /// flow control.
    fn expect_data(&mut self, id: u32, data: &[u8], frame_bytes: i64, ends: bool) {
        self.recv_window -= frame_bytes;
        let is_refusing = self.backpressure == Backpressure::Refuse && self.has_small_windows();
        let stream = match self.streams.get_mut(&id) {
            None if self.closed[&id] => return,
            Some(stream) if !stream.is_request_complete => stream,
            _ => return self.expect_reset(id, Reason::StreamClosed),
        };

        stream.recv_window -= frame_bytes;
        if stream.recv_window < 0 {
            return self.expect_reset(id, Reason::FlowControlError);
        }

        self.data_bytes += data.len() as u64;
        stream.unread.extend_from_slice(data);

        // An empty frame is allowed in any window (RFC, section 6.9.1).
        if is_refusing && !data.is_empty() && stream.unread.len() > REFUSED_UNREAD_BYTES_MAX {
            return self.expect_reset(id, Reason::FlowControlError);
        }

        match &mut stream.announced_bytes {
            Some(rest) if *rest < data.len() => {
                return self.expect_reset(id, Reason::ProtocolError);
            }
            Some(rest) => *rest -= data.len(),
            None => {}
        }

        if ends {
            self.end_request(id);
        }
    }

    /// Ends a request. It is malformed if its body is shorter than its `content-length`.
    fn end_request(&mut self, id: u32) {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.announced_bytes <= Some(0) => stream.is_request_complete = true,
            _ => self.expect_reset(id, Reason::ProtocolError),
        }
    }
}
