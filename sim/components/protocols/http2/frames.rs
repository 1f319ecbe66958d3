//! The client's transport, and its control frames.

use norn_grpc::Reason;
use norn_grpc::frame::{ACK, GOAWAY, PREFACE, PRIORITY, RST_STREAM, SETTINGS, WINDOW_UPDATE};
use norn_grpc::settings::{
    ENABLE_PUSH, HEADER_TABLE_SIZE, INITIAL_WINDOW_SIZE, MAX_CONCURRENT_STREAMS, MAX_FRAME_SIZE,
};

use super::{Control, Episode, PAYLOAD_MAX, WINDOW_MAX, hpack};
use crate::components::protocols::{Check, draw_bytes, draw_size};

/// The reserved bit of a stream id or window increment, which receivers ignore.
const RESERVED_BIT: u32 = 1 << 31;

pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

pub(super) fn setting(id: u16, value: u32) -> Vec<u8> {
    [&id.to_be_bytes()[..], &value.to_be_bytes()].concat()
}

impl Episode<'_> {
    /// Delivers bytes in chunks of any size.
    pub(super) fn deliver(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let len = draw_size(&mut self.rng, bytes.len()).max(1);
            self.server.receive(&bytes[..len], self.now);
            bytes = &bytes[len..];
        }
        self.timers.on_receive(self.now);
    }

    /// Delivers a frame, and checks the reaction that the model expects by now.
    pub(super) fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Check {
        let start = &payload[..payload.len().min(12)];
        self.steps.note(format!(
            "client: type {kind}, flags {flags:#x}, stream {stream}, {} bytes {start:?}",
            payload.len()
        ));

        // No frame type defines these flags.
        let unknown_flags = self.rng.next() as u8 & 0xd2;
        let stream = stream | self.draw_reserved_bit();
        self.deliver(&frame(kind, flags | unknown_flags, stream, payload));
        self.observe()
    }

    pub(super) fn draw_reserved_bit(&mut self) -> u32 {
        self.rng.next() as u32 & RESERVED_BIT
    }

    pub(super) fn handshake(&mut self) -> Check {
        self.observe()?;
        require_eq!(self.recv_window, i64::from(self.limits.connection_window));

        if self.rng.chance_permille(40) {
            return self.violate_handshake();
        }
        self.deliver(PREFACE);
        self.change_settings()
    }

    pub(super) fn change_settings(&mut self) -> Check {
        let (id, values): (u16, &[u32]) = *self.rng.pick(&[
            (INITIAL_WINDOW_SIZE, &[0, 1, 50, 20_000, 1 << 20, WINDOW_MAX as u32][..]),
            (INITIAL_WINDOW_SIZE, &[100, 65_535]),
            (HEADER_TABLE_SIZE, &[0, 60, 4_095, 4_096, 4_096, 65_536]),
            (ENABLE_PUSH, &[0, 1]),
            (MAX_CONCURRENT_STREAMS, &[0, u32::MAX]),
            (MAX_FRAME_SIZE, &[1 << 14, (1 << 24) - 1]),
            (0xf00d, &[u32::MAX]),
        ]);
        let value = *self.rng.pick(values);

        // A new initial size changes the window of every open stream (RFC 9113, section 6.9.2).
        if id == INITIAL_WINDOW_SIZE {
            let growth = i64::from(value) - self.initial_send_window;
            if self.streams.values().any(|stream| stream.send_window + growth > WINDOW_MAX) {
                self.expect_failure(Reason::FlowControlError);
                return self.send(SETTINGS, 0, 0, &setting(id, value));
            }
            self.initial_send_window += growth;
            for stream in self.streams.values_mut() {
                stream.send_window += growth;
            }
        }
        if id == HEADER_TABLE_SIZE && (value as usize) < hpack::TABLE_BYTES {
            // Only a size update from the server makes the table usable again.
            self.decoder.set_max_table_size(0);
        }

        self.expected.push_back(Control::SettingsAck);
        self.send(SETTINGS, 0, 0, &setting(id, value))
    }

    pub(super) fn acknowledge_settings(&mut self) -> Check {
        let Some(window) = self.unacknowledged.pop_front() else { return Ok(()) };
        self.acknowledged_window = window;
        self.send(SETTINGS, ACK, 0, &[])
    }

    /// Sends a WINDOW_UPDATE for a stream or for the connection. It never overflows the window.
    pub(super) fn grant_window(&mut self) -> Check {
        let id = if self.rng.chance_permille(400) { None } else { self.pick_stream(|_| true) };
        let limit = *self.rng.pick(&[100, PAYLOAD_MAX, PAYLOAD_MAX, 200_000, 200_000]);
        let mut bytes = draw_size(&mut self.rng, limit).max(1) as i64;

        let window = match id {
            None => Some(&mut self.send_window),
            Some(id) => self.streams.get_mut(&id).map(|stream| &mut stream.send_window),
        };
        if let Some(window) = window {
            let free = (WINDOW_MAX - *window).min(WINDOW_MAX);
            bytes = if self.rng.chance_permille(15) { free } else { bytes.min(free) };
            *window += bytes;
        }
        if bytes == 0 {
            return Ok(());
        }

        let increment = bytes as u32 | self.draw_reserved_bit();
        self.send(WINDOW_UPDATE, 0, id.unwrap_or(0), &increment.to_be_bytes())
    }

    pub(super) fn cancel_stream(&mut self) -> Check {
        let Some(id) = self.pick_stream(|_| true) else { return Ok(()) };
        if self.streams.remove(&id).is_some() {
            self.expected_resets.insert(id);
            self.closed.insert(id, false);
        }
        self.send(RST_STREAM, 0, id, &(Reason::Cancel as u32).to_be_bytes())
    }

    /// Sends a frame that must have no effect: PRIORITY, GOAWAY, or one of an unknown type.
    pub(super) fn send_ignored_frame(&mut self) -> Check {
        let any_stream = self.rng.below(u64::from(self.last_stream) + 9) as u32;
        match self.rng.below(3) {
            0 => self.send(PRIORITY, 0, any_stream + 1, &[0, 0, 0, 0, 16]),
            1 => self.send(GOAWAY, 0, 0, &[0; 8]),
            _ => {
                let len = draw_size(&mut self.rng, PAYLOAD_MAX);
                let kind = self.rng.between(10, 255);
                let payload = draw_bytes(&mut self.rng, len);
                self.send(kind as u8, 0xff, any_stream, &payload)
            }
        }
    }
}
