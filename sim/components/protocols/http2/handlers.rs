//! The server's side of the API: handlers, the memory budget and the socket.

use norn_grpc::{Backpressure, Inbound, Reason};
use norn_harness::rng::Rng;

use super::hpack::{Fields, field};
use super::{Control, Ending, Episode, PAYLOAD_MAX, Stream};
use crate::components::protocols::{Check, draw_bytes, draw_size};

fn borrowed(fields: &Fields) -> Vec<(&[u8], &[u8])> {
    fields.iter().map(|(name, value)| (&name[..], &value[..])).collect()
}

fn with_status(status: u16, fields: &Fields) -> Fields {
    [vec![field(":status", status.to_string())], fields.clone()].concat()
}

fn draw_fields(rng: &mut Rng) -> Fields {
    let first = match rng.below(3) {
        0 => field("content-type", rng.pick(&["application/grpc", "text/plain", "0"])),
        _ => field("grpc-status", draw_size(rng, 200).to_string()),
    };
    let mut fields = vec![first];

    if rng.chance_permille(300) {
        let len = match rng.below(8) {
            // The whole block is about as long as one or two frames.
            0 => rng.between(1, 2) as usize * PAYLOAD_MAX - rng.between(10, 50) as usize,
            _ => *rng.pick(&[0, 126, 127, 128, 254, 255]),
        };
        fields.push(field("grpc-message", vec![b'm'; len]));
    }
    fields
}

impl Episode<'_> {
    /// Takes the next request from the server. Requests must arrive in order, with their fields
    /// intact.
    pub(super) fn dispatch(&mut self) -> Check {
        let next = self.streams.iter_mut().find(|(_, stream)| !stream.is_dispatched);
        let request = self.server.next_request();
        require_eq!(request.as_ref().map(|(id, _)| *id), next.as_ref().map(|(id, _)| **id));

        let (Some((_, head)), Some((_, stream))) = (request, next) else { return Ok(()) };
        stream.is_dispatched = true;

        let sent = borrowed(&stream.fields);
        require_eq!(head.iter().collect::<Vec<_>>(), sent);

        let first =
            |wanted: &[u8]| sent.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
        require_eq!(Some(head.method()), first(b":method"));
        require_eq!(Some(head.path()), first(b":path"));
        require_eq!(head.get(b"x-ok"), first(b"x-ok"));
        Ok(())
    }

    pub(super) fn read_request(&mut self) -> Check {
        let Some(id) = self.pick_stream(|stream| stream.is_dispatched) else { return Ok(()) };
        self.steps.note(format!("handler {id}: reads"));

        let inbound = self.server.read_data(id);
        let Some(stream) = self.streams.get_mut(&id) else {
            require_eq!(inbound, Inbound::Closed);
            return Ok(());
        };

        match inbound {
            Inbound::Data(data) => {
                require!(!data.is_empty() && stream.unread.starts_with(&data));
                stream.unread.drain(..data.len());
            }
            other => {
                require!(stream.unread.is_empty());
                stream.awaits_readable = !stream.is_request_complete;
                let expected = if stream.awaits_readable { Inbound::Pending } else { Inbound::End };
                require_eq!(other, expected);
            }
        }
        Ok(())
    }

    /// Takes the next step of a response. On a closed stream, none has any effect.
    pub(super) fn respond(&mut self) -> Check {
        let Some(id) = self.pick_stream(|stream| stream.is_dispatched) else { return Ok(()) };
        let is_open = self.streams.contains_key(&id);

        // For a closed stream, the steps update a stand-in that is then discarded.
        let mut closed = Stream { has_response: self.rng.below(2) == 0, ..Stream::default() };
        let stream = self.streams.get_mut(&id).unwrap_or(&mut closed);

        // The length of the data is often at the limit of the window or of a frame.
        let window = stream.send_window.min(self.send_window).clamp(0, 70_000) as usize;
        let limit = *self.rng.pick(&[window, window + 1, PAYLOAD_MAX + 1, 200, 200, 50_000]);
        let len = draw_size(&mut self.rng, limit);
        let fields = draw_fields(&mut self.rng);

        let step = match (stream.has_response, self.rng.below(40)) {
            (_, 0) if is_open => {
                self.server.reset(id, Reason::InternalError);
                self.expect_reset(id, Reason::InternalError);
                "resets"
            }
            (_, 1) => {
                self.server.cancel_if_unfinished(id);
                if is_open && stream.ending.is_none() {
                    self.expect_reset(id, Reason::Cancel);
                }
                "is dropped"
            }
            _ if stream.ending.is_some() => return Ok(()),
            (false, ..12) => {
                let trailers = draw_fields(&mut self.rng);
                stream.unsent = draw_bytes(&mut self.rng, len);

                let (prefix, message) = stream.unsent.split_at(len.min(5));
                self.server.send_unary_response(
                    id,
                    &borrowed(&fields),
                    [prefix, message],
                    &borrowed(&trailers),
                );

                stream.unsent_headers = Some((with_status(200, &fields), false));
                stream.has_response = true;
                stream.ending = Some(Ending::Trailers(trailers));
                "sends a unary response"
            }
            (false, drawn) => {
                let status = *self.rng.pick(&[200, 200, 404, 503]);
                let ends = drawn < 16;

                self.server.send_headers(id, status, &borrowed(&fields), ends);
                stream.unsent_headers = Some((with_status(status, &fields), ends));
                stream.has_response = true;
                "sends headers"
            }
            (true, ..4) => {
                self.server.finish(id, &[]);
                stream.ending = Some(Ending::EmptyData);
                "finishes"
            }
            (true, 4..8) => {
                self.server.finish(id, &borrowed(&fields));
                stream.ending = Some(Ending::Trailers(fields));
                "sends trailers"
            }
            (true, 8..20) => return self.check_capacity(id),
            (true, _) => {
                let data = draw_bytes(&mut self.rng, len);
                stream.unsent.extend_from_slice(&data);
                self.server.send(id, data.into());
                "sends data"
            }
        };

        self.steps.note(format!("handler {id}: {step} ({len} bytes)"));
        Ok(())
    }

    fn check_capacity(&mut self, id: u32) -> Check {
        self.steps.note(format!("handler {id}: checks the send capacity"));
        let has_capacity = self.server.has_send_capacity(id);
        require_eq!(has_capacity.is_some(), self.streams.contains_key(&id));
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };

        // `observe` checks that a handler does not wait without a reason.
        stream.awaits_writable = has_capacity == Some(false);
        let is_free = stream.unsent.is_empty() && stream.send_window > 0 && self.send_window > 0;
        require!(stream.awaits_writable || is_free);
        Ok(())
    }

    pub(super) fn change_backpressure(&mut self) -> Check {
        use Backpressure::{Off, Refuse, Throttle};
        let level = *self.rng.pick(&[Off, Off, Off, Throttle, Refuse]);
        self.steps.note(format!("server: backpressure {level:?}"));

        // The server announces other stream windows when it starts or stops to throttle.
        if (level == Off) != (self.backpressure == Off) {
            self.expected.push_back(Control::Settings);
        }

        self.backpressure = level;
        self.server.set_backpressure(level);
        require_eq!(self.server.backpressure(), level);
        Ok(())
    }

    /// Lets the socket take all or some of the server's output.
    pub(super) fn write_output(&mut self) -> Check {
        let all = self.unwritten.len();
        let count = if self.rng.chance_permille(500) { all } else { draw_size(&mut self.rng, all) };
        self.steps.note(format!("socket: takes {count} of {all} bytes"));

        self.unwritten.drain(..count);
        self.server.advance_output(count);
        Ok(())
    }
}
