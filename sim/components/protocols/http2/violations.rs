//! Frames that the RFC forbids, with the errors that it demands.

use std::time::Duration;

use norn_grpc::Reason::{
    self, CompressionError, EnhanceYourCalm, FlowControlError, FrameSizeError, ProtocolError,
    StreamClosed,
};
use norn_grpc::frame::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PADDED, PING, PREFACE,
    PRIORITIZED, PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE,
};
use norn_grpc::settings::{ENABLE_PUSH, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE};

use super::frames::{frame, setting};
use super::{Episode, PAYLOAD_MAX, WINDOW_MAX, hpack};
use crate::components::protocols::Check;

/// A client may send this many frames without a response within the window.
const FLOOD_FRAMES_MAX: usize = 100_000;
const FLOOD_WINDOW: Duration = Duration::from_secs(60);
const UNKNOWN_TYPE: u8 = 0x77;

/// The increment that makes a window too large by one byte, if there is one.
fn overflow(window: i64) -> Option<Vec<u8>> {
    (window > 0).then(|| ((WINDOW_MAX - window + 1) as u32).to_be_bytes().to_vec())
}

impl Episode<'_> {
    /// Sends a corrupt preface, or a first frame that is not the client's SETTINGS.
    pub(super) fn violate_handshake(&mut self) -> Check {
        let mut bytes = PREFACE.to_vec();
        match self.rng.below(3) {
            0 => {
                let offset = self.rng.below(PREFACE.len() as u64) as usize;
                bytes[offset] ^= 1;
            }
            1 => bytes.extend(frame(SETTINGS, ACK, 0, &[])),
            _ => bytes.extend(frame(PING, 0, 0, &[0; 8])),
        }
        self.fail_with(ProtocolError, &bytes)
    }

    /// Causes a stream error.
    pub(super) fn violate_stream(&mut self) -> Check {
        let Some(id) = self.pick_open(|_| true) else { return Ok(()) };

        // A stream must not depend on itself.
        let own_id = (id | self.draw_reserved_bit()).to_be_bytes();
        let mut violations = vec![
            (ProtocolError, WINDOW_UPDATE, vec![0; 4]),
            (ProtocolError, PRIORITY, [&own_id[..], &[0]].concat()),
            (FrameSizeError, PRIORITY, vec![0; 4]),
            (FrameSizeError, PRIORITY, vec![0; 6]),
        ];
        if let Some(increment) = overflow(self.streams[&id].send_window) {
            violations.push((FlowControlError, WINDOW_UPDATE, increment));
        }

        let (reason, kind, payload) = self.rng.pick(&violations);
        self.expect_reset(id, *reason);
        self.send(*kind, 0, id, payload)
    }

    /// Causes a connection error.
    pub(super) fn violate_protocol(&mut self) -> Check {
        if self.rng.chance_permille(30) {
            return self.flood();
        }

        let violations = self.connection_errors();
        let (reason, bytes) = self.rng.pick(&violations);
        self.fail_with(*reason, bytes)
    }

    /// Lists the byte sequences that are a connection error in the current state, each with the
    /// error code that the server must send.
    fn connection_errors(&mut self) -> Vec<(Reason, Vec<u8>)> {
        let new_stream = (self.last_stream + 1) | 1;
        let idle_stream = *self.rng.pick(&[0, 2, new_stream]);
        let open_block = frame(HEADERS, 0, new_stream, &[]);
        let unused_index = self.encoder.first_unused_index();

        let settings = |id, value| frame(SETTINGS, 0, 0, &setting(id, value));
        let block = |bytes: &[u8]| frame(HEADERS, END_HEADERS, new_stream, bytes);
        let integer = |first, prefix_bits, value| {
            let mut bytes = Vec::new();
            hpack::write_integer(&mut bytes, first, prefix_bits, value);
            bytes
        };

        let mut violations = vec![
            (FrameSizeError, frame(UNKNOWN_TYPE, 0, 0, &[0; PAYLOAD_MAX + 1])),
            (FrameSizeError, frame(RST_STREAM, 0, self.last_stream | 1, &[0; 5])),
            (FrameSizeError, frame(SETTINGS, 0, 0, &[0; 7])),
            (FrameSizeError, frame(SETTINGS, ACK, 0, &[0; 6])),
            (FrameSizeError, frame(PING, 0, 0, &[0; 9])),
            (FrameSizeError, frame(WINDOW_UPDATE, 0, 0, &[1; 3])),
            (FrameSizeError, frame(HEADERS, PRIORITIZED | END_HEADERS, new_stream, &[0; 4])),
            (ProtocolError, frame(DATA, 0, idle_stream, &[])),
            (ProtocolError, frame(RST_STREAM, 0, idle_stream, &[0; 4])),
            (ProtocolError, frame(WINDOW_UPDATE, 0, new_stream, &[0, 0, 0, 1])),
            (ProtocolError, frame(WINDOW_UPDATE, 0, 0, &[0; 4])),
            (ProtocolError, frame(HEADERS, END_HEADERS, idle_stream & !1, &[])),
            (ProtocolError, frame(HEADERS, PADDED | END_HEADERS, new_stream, &[2, 0])),
            (ProtocolError, frame(PRIORITY, 0, 0, &[0, 0, 0, 1, 0])),
            (ProtocolError, frame(SETTINGS, 0, 1, &[])),
            (ProtocolError, frame(PING, 0, 1, &[0; 8])),
            (ProtocolError, frame(GOAWAY, 0, 1, &[0; 8])),
            (ProtocolError, frame(PUSH_PROMISE, END_HEADERS, 1, &[0, 0, 0, 2])),
            (ProtocolError, frame(CONTINUATION, END_HEADERS, new_stream, &[])),
            (
                ProtocolError,
                [open_block.clone(), frame(CONTINUATION, 0, new_stream + 2, &[])].concat(),
            ),
            (ProtocolError, [open_block, frame(UNKNOWN_TYPE, 0, new_stream, &[])].concat()),
            (ProtocolError, settings(ENABLE_PUSH, 2)),
            (ProtocolError, settings(MAX_FRAME_SIZE, (1 << 14) - 1)),
            (ProtocolError, settings(MAX_FRAME_SIZE, 1 << 24)),
            (FlowControlError, settings(INITIAL_WINDOW_SIZE, 1 << 31)),
            (CompressionError, block(&[0x80])),
            (CompressionError, block(&integer(0x80, 7, unused_index))),
            (CompressionError, block(&[&integer(0, 4, unused_index)[..], &[0]].concat())),
            (CompressionError, block(&integer(0x20, 5, hpack::TABLE_BYTES + 1))),
            // A late size update, a truncated string, an overlong integer, and Huffman codes with
            // wrong padding, too much padding and the EOS symbol.
            (CompressionError, block(&[0x82, 0x20])),
            (CompressionError, block(&[1, 2, b'a'])),
            (CompressionError, block(&[0x3f, 0x80, 0x80, 0x80, 0x80, 0x80, 0])),
            (CompressionError, block(&[1, 0x81, 0x06])),
            (CompressionError, block(&[1, 0x81, 0xff])),
            (CompressionError, block(&[1, 0x84, 0xff, 0xff, 0xff, 0xff])),
        ];

        // The remaining violations are possible only in some states.
        if let Some(increment) = overflow(self.send_window) {
            violations.push((FlowControlError, frame(WINDOW_UPDATE, 0, 0, &increment)));
        }
        if let Some((id, _)) = self.closed.iter().find(|(_, was_reset)| !**was_reset) {
            violations.push((StreamClosed, frame(HEADERS, END_HEADERS | END_STREAM, *id, &[])));
        }
        if let Some(id) = self.pick_open(|stream| !stream.is_request_complete) {
            match self.recv_window as usize {
                window @ ..PAYLOAD_MAX => {
                    violations.push((FlowControlError, frame(DATA, 0, id, &vec![0; window + 1])));
                }
                _ => violations.push((ProtocolError, frame(DATA, PADDED, id, &[1]))),
            }
        }
        violations
    }

    /// Sends as many useless frames as are allowed, twice, and then one more.
    fn flood(&mut self) -> Check {
        let useless = frame(UNKNOWN_TYPE, 0, 0, &[]);
        for _ in 0..2 {
            self.steps.note(format!("client: {FLOOD_FRAMES_MAX} frames of an unknown type"));
            self.now += FLOOD_WINDOW + Duration::from_nanos(1);
            self.server.receive(&useless.repeat(FLOOD_FRAMES_MAX), self.now);
            self.observe()?;
        }

        self.now += FLOOD_WINDOW;
        self.fail_with(EnhanceYourCalm, &useless)
    }

    /// Delivers bytes that are a connection error. The server must ignore the frame that follows
    /// them.
    fn fail_with(&mut self, reason: Reason, bytes: &[u8]) -> Check {
        self.steps.note(format!("client: {:?}", &bytes[..bytes.len().min(40)]));
        self.expect_failure(reason);
        self.deliver(&[bytes, &frame(SETTINGS, 0, 0, &[])].concat());
        self.observe()
    }
}
