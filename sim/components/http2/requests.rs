//! The client's requests: headers, data and trailers, at and beyond the server's limits.

use norn_grpc::frame::{CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PADDED, PRIORITIZED};
use norn_grpc::{Backpressure, Reason};

use super::hpack::{self, Fields, field};
use super::timers::Shutdown;
use super::{Episode, PAYLOAD_MAX, Stream};
use crate::components::{Check, draw_bytes, draw_size};
use crate::rng::Rng;

/// While streams are refused: the limit on an incomplete header block, and on a stream's unread
/// data.
const REFUSED_BLOCK_BYTES_MAX: usize = 64 << 10;
const REFUSED_UNREAD_BYTES_MAX: usize = 32 << 10;

/// Makes a request malformed (RFC, sections 8.2 and 8.3). The first three fields are required.
fn malform(rng: &mut Rng, fields: &mut Fields) {
    let bad = [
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
        3 => fields.iter_mut().filter(|(name, _)| name == b":path").for_each(|f| f.1.clear()),
        4 => fields.extend([field("content-length", "0"), field("content-length", "1")]),
        5 => {
            let at = rng.below(fields.len() as u64) as usize;
            fields[at].1.extend([*rng.pick(b"\0\r\n\x1f\x7f"), b'x']);
        }
        _ => fields.push(rng.pick(&bad).clone()),
    }
}

impl Episode<'_> {
    fn draw_fields(&mut self) -> Fields {
        let rng = &mut self.rng;
        let mut fields = vec![
            field(":method", rng.pick(&["POST", "GET", "PUT"])),
            field(":scheme", rng.pick(&["http", "https"])),
            field(":path", rng.pick(&["/", "/etcdserverpb.KV/Range", "/health?a=%20"])),
        ];
        fields.rotate_left(rng.below(3) as usize);
        let optional = [field(":authority", "unix:///a,b"), field("te", "trailers")];
        fields.extend(optional.into_iter().filter(|_| rng.chance_permille(600)));
        // A table that is exactly full, and its oldest entry, show when the server evicts.
        let (oldest, free) = self.encoder.oldest();
        for _ in 0..rng.below(4) {
            let name = *rng.pick(&["x-ok", "x-ok-9_.!#$%&'*+^`|~", "accept", "www-authenticate"]);
            let limit = *rng.pick(&[20, 127, 255, (free + 1).saturating_sub(name.len() + 32)]);
            let len = draw_size(rng, limit);
            let mut value = draw_bytes(rng, len);
            value.iter_mut().filter(|byte| byte.is_ascii_control()).for_each(|byte| *byte = b'\t');
            fields.push(field(name, value));
        }
        fields.extend(oldest.cloned());
        fields
    }

    pub(super) fn open_stream(&mut self) -> Check {
        let id = (self.last_stream + 1 + 2 * self.rng.below(2) as u32) | 1;
        let mut fields = self.draw_fields();
        let ends = self.rng.chance_permille(250);
        let announced = self.rng.chance_permille(200).then(|| draw_size(&mut self.rng, 300));
        for _ in 0..self.rng.between(1, 2) {
            fields.extend(announced.map(|bytes| field("content-length", bytes.to_string())));
        }
        let bytes_max = self.limits.header_bytes_max as usize;
        if self.rng.chance_permille(60) {
            let free = (bytes_max + self.rng.below(2) as usize).checked_sub(hpack::size(&fields));
            let filler = free.and_then(|free| free.checked_sub(33));
            fields.extend(filler.map(|len| field("x", vec![b'x'; len])));
        }
        let is_malformed = self.rng.chance_permille(80);
        if is_malformed {
            malform(&mut self.rng, &mut fields);
        }
        let dependency = *self.rng.pick(&[None, None, Some(0), Some(id + 2)]);
        let dependency = if self.rng.chance_permille(10) { Some(id) } else { dependency };
        let block = self.encoder.encode(&mut self.rng, &fields);
        self.send_block(id, ends, dependency, &block, |e| {
            e.last_stream = id;
            if e.shutdown == Shutdown::Draining {
                return;
            }
            let is_full = e.streams.len() >= e.limits.streams_max as usize;
            if is_full || e.backpressure == Backpressure::Refuse {
                return e.expect_reset(id, Reason::RefusedStream);
            }
            if hpack::size(&fields) > bytes_max {
                return e.expect_reset(id, Reason::EnhanceYourCalm);
            }
            if is_malformed || dependency == Some(id) || (ends && announced > Some(0)) {
                return e.expect_reset(id, Reason::ProtocolError);
            }
            let stream = Stream {
                fields,
                is_request_complete: ends,
                announced_bytes: announced,
                recv_window: e.limits.stream_window.into(),
                send_window: e.initial_send_window,
                ..Stream::default()
            };
            e.streams.insert(id, stream);
        })
    }

    pub(super) fn send_trailers(&mut self) -> Check {
        let Some(id) = self.pick_stream(|stream| !stream.is_request_complete) else {
            return Ok(());
        };
        let was_reset = self.closed.get(&id).copied();
        // That ends the connection, and is one of the violations.
        if was_reset == Some(false) {
            return Ok(());
        }
        let ends = was_reset.is_some() || self.rng.chance_permille(800);
        let is_valid = was_reset.is_some() || self.rng.chance_permille(800);
        let fields = [field("x-ok", "v"), field(if is_valid { "x-last" } else { ":path" }, "/")];
        let block = self.encoder.encode(&mut self.rng, &fields);
        self.send_block(id, ends, None, &block, |e| match e.streams.get(&id) {
            None => {}
            Some(stream) if stream.is_request_complete => e.expect_reset(id, Reason::StreamClosed),
            Some(_) if ends && is_valid => e.end_request(id),
            Some(_) => e.expect_reset(id, Reason::ProtocolError),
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
            // Leaves space for padding and priority.
            let most = (block.len() - sent).min(PAYLOAD_MAX - 261);
            let is_split = self.rng.chance_permille(250);
            let len = if is_split { draw_size(&mut self.rng, most) } else { most };
            let mut flags = 0;
            let mut payload = block[sent..sent + len].to_vec();
            sent += len;
            if kind == HEADERS {
                if let Some(other) = dependency {
                    let other = other | self.draw_reserved_bit();
                    payload = [&other.to_be_bytes()[..], &[7], &payload].concat();
                    flags |= PRIORITIZED;
                }
                flags |= self.pad(&mut payload, PAYLOAD_MAX) | if ends { END_STREAM } else { 0 };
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
            window = window.min(stream.recv_window + if is_obedient { -throttle } else { excess });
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
        let flags = self.pad(&mut payload, bytes_max) | if ends { END_STREAM } else { 0 };
        self.expect_data(id, &data, payload.len() as i64, ends);
        self.send(DATA, flags, id, &payload)
    }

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

    fn end_request(&mut self, id: u32) {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.announced_bytes <= Some(0) => stream.is_request_complete = true,
            _ => self.expect_reset(id, Reason::ProtocolError),
        }
    }
}
