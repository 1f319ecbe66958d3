//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

norn_alias::reexport! { Change = crate::StreamEvent }
use crate::*;

norn_alias::ty! { Head = RequestHead }

pub(crate) mod in_call {
    use crate::call::*;
    norn_alias::ty! { Messages = MessageDecoder }
    norn_alias::ty! { Refusal = ErrorStatus }
}

pub(crate) mod in_call_message {
    use crate::call::message::*;
    norn_alias::constant! { HEAD_BYTES = PREFIX_BYTES: usize }
    norn_alias::ty! { Messages = MessageDecoder }
    norn_alias::function! { head = prefix(len: usize) -> [u8; 5] }
    norn_alias::function! { lengths = message_lengths(frames: &[u8]) -> impl Iterator<Item = usize> }
}

pub(crate) mod in_call_status {
    use crate::call::status::*;
    norn_alias::ty! { Refusal = ErrorStatus }
}

pub(crate) mod in_call_timeout {
    use crate::call::timeout::*;
    norn_alias::function! { read = parse(value: &[u8]) -> Result<std::time::Duration, crate::call::status::ErrorStatus> }
}

pub(crate) mod in_connection {
    norn_alias::reexport! { Change = crate::connection::StreamEvent }
}

pub(crate) mod in_frame {
    use crate::frame::*;
    norn_alias::ty! { Cutter = FrameDecoder }
}

pub(crate) mod in_head {
    use crate::head::*;
    norn_alias::ty! { Head = RequestHead }
}

pub(crate) mod in_keepalive {
    use crate::keepalive::*;
    norn_alias::reexport! { Pulse = crate::keepalive::KeepaliveAction }
    norn_alias::ty! { Rules = KeepaliveConfig }
}

pub(crate) mod in_reason {
    norn_alias::reexport! { Fault = crate::reason::Http2Error }
}

pub(crate) mod in_stream {
    use crate::stream::*;
    norn_alias::reexport! { Ending = crate::stream::ResponseEnd }
    norn_alias::ty! { Unread = RecvBuffer }
    norn_alias::reexport! { Verdict = crate::stream::FrameAction }
}

pub(crate) mod in_window {
    use crate::window::*;
    norn_alias::ty! { Receiving = RecvWindow }
    norn_alias::ty! { Sending = SendWindow }
}

#[doc(hidden)]
impl crate::output::Output {
    #[deprecated(note = "renamed to `io_slices`")]
    pub fn pieces<'a>(&'a self, slices: &mut [std::io::IoSlice<'a>]) -> usize {
        self.io_slices(slices)
    }
}

mod methods {
    use crate::Time;
    use crate::connection::Connection;
    use crate::keepalive::Keepalive;
    norn_alias::method! { crate::call::compression::Compression: named = from_header(encoding: Option<&[u8]>) -> Result<Self, crate::call::status::ErrorStatus> }
    norn_alias::method! { crate::call::compression::Compression: unpack = decompress(self: Self, flag: u8, message: bytes::Bytes, bytes_max: usize) -> Result<bytes::Bytes, crate::call::status::ErrorStatus> }
    norn_alias::method! { Connection: answer = send_unary_response(self: &mut Self, id: u32, fields: &[crate::connection::Field<'_>], data: [&[u8]; 2], trailers: &[crate::connection::Field<'_>]) }
    norn_alias::method! { Connection: respond = send_headers(self: &mut Self, id: u32, status: u16, fields: &[crate::connection::Field<'_>], end_stream: bool) }
    norn_alias::method! { Connection: give_up = cancel_if_unfinished(self: &mut Self, id: u32) }
    norn_alias::method! { Connection: has_room = has_send_capacity(self: &mut Self, id: u32) -> Option<bool> }
    norn_alias::method! { Connection: take = read_data(self: &mut Self, id: u32) -> crate::Inbound }
    norn_alias::method! { Connection: leave = graceful_shutdown(self: &mut Self, now: Time) }
    norn_alias::method! { Connection: is_over = should_close(self: &Self) -> bool }
    norn_alias::method! { Connection: look = handle_timeout(self: &mut Self, now: Time) -> Option<Time> }
    norn_alias::method! { Connection: wrote = advance_output(self: &mut Self, count: usize) }
    norn_alias::method! { Connection: changes = drain_events(self: &mut Self) -> std::vec::Drain<'_, crate::connection::StreamEvent> }
    norn_alias::method! { crate::frame::FrameHead: has = has_flag(self: Self, flag: u8) -> bool }
    norn_alias::method! { crate::frame::FrameHead: bytes = to_bytes(self: Self) -> [u8; 9] }
    norn_alias::method! { crate::hpack::field::Field: known = from_static_table(at: usize) -> Option<Self> }
    norn_alias::method! { crate::hpack::field::Field: joined = from_concatenated(text: &[u8], name_len: usize) -> Self }
    norn_alias::method! { Keepalive: hear = on_receive(self: &mut Self, now: Time) }
    norn_alias::method! { Keepalive: speak = on_send(self: &mut Self) }
    norn_alias::method! { Keepalive: look = handle_timeout(self: &mut Self, now: Time) -> crate::keepalive::KeepaliveAction }
    norn_alias::method! { crate::stream::State: judge = action_for(self: Self, kind: u8) -> crate::stream::FrameAction }
    norn_alias::method! { crate::window::RecvWindow: take = release(self: &mut Self, bytes: u32) -> Option<u32> }
    norn_alias::method! { crate::window::SendWindow: room = available(self: Self) -> usize }
    norn_alias::method! { crate::window::SendWindow: send = consume(self: &mut Self, bytes: usize) }
}
