//! Deprecated names from earlier releases.

// The deprecation notes name the documented items.
#![allow(missing_docs)]

#[deprecated(note = "renamed to `StreamEvent`")]
pub use crate::StreamEvent as Change;
#[deprecated(note = "renamed to `RequestHead`")]
pub type Head = crate::RequestHead;

pub(crate) mod in_call {
    #[deprecated(note = "renamed to `MessageDecoder`")]
    pub type Messages = crate::call::MessageDecoder;
    #[deprecated(note = "renamed to `ErrorStatus`")]
    pub type Refusal = crate::call::ErrorStatus;
}

pub(crate) mod in_call_message {
    #[deprecated(note = "renamed to `PREFIX_BYTES`")]
    pub const HEAD_BYTES: usize = crate::call::message::PREFIX_BYTES;
    #[deprecated(note = "renamed to `MessageDecoder`")]
    pub type Messages = crate::call::message::MessageDecoder;
    #[deprecated(note = "renamed to `prefix`")]
    pub fn head(len: usize) -> [u8; 5] {
        crate::call::message::prefix(len)
    }
    #[deprecated(note = "renamed to `message_lengths`")]
    pub fn lengths(frames: &[u8]) -> impl Iterator<Item = usize> {
        crate::call::message::message_lengths(frames)
    }
}

pub(crate) mod in_call_status {
    #[deprecated(note = "renamed to `ErrorStatus`")]
    pub type Refusal = crate::call::status::ErrorStatus;
}

pub(crate) mod in_call_timeout {
    #[deprecated(note = "renamed to `parse`")]
    pub fn read(value: &[u8]) -> Result<std::time::Duration, crate::call::status::ErrorStatus> {
        crate::call::timeout::parse(value)
    }
}

pub(crate) mod in_connection {
    #[deprecated(note = "renamed to `StreamEvent`")]
    pub use crate::connection::StreamEvent as Change;
}

pub(crate) mod in_frame {
    #[deprecated(note = "renamed to `FrameDecoder`")]
    pub type Cutter = crate::frame::FrameDecoder;
}

pub(crate) mod in_head {
    #[deprecated(note = "renamed to `RequestHead`")]
    pub type Head = crate::head::RequestHead;
}

pub(crate) mod in_keepalive {
    #[deprecated(note = "renamed to `KeepaliveAction`")]
    pub use crate::keepalive::KeepaliveAction as Pulse;
    #[deprecated(note = "renamed to `KeepaliveConfig`")]
    pub type Rules = crate::keepalive::KeepaliveConfig;
}

pub(crate) mod in_reason {
    #[deprecated(note = "renamed to `Http2Error`")]
    pub use crate::reason::Http2Error as Fault;
}

pub(crate) mod in_stream {
    #[deprecated(note = "renamed to `ResponseEnd`")]
    pub use crate::stream::ResponseEnd as Ending;
    #[deprecated(note = "renamed to `RecvBuffer`")]
    pub type Unread = crate::stream::RecvBuffer;
    #[deprecated(note = "renamed to `FrameAction`")]
    pub use crate::stream::FrameAction as Verdict;
}

pub(crate) mod in_window {
    #[deprecated(note = "renamed to `RecvWindow`")]
    pub type Receiving = crate::window::RecvWindow;
    #[deprecated(note = "renamed to `SendWindow`")]
    pub type Sending = crate::window::SendWindow;
}

#[doc(hidden)]
impl crate::call::compression::Compression {
    #[deprecated(note = "renamed to `from_header`")]
    pub fn named(
        encoding: Option<&[u8]>,
    ) -> Result<crate::call::compression::Compression, crate::call::status::ErrorStatus> {
        Self::from_header(encoding)
    }
    #[deprecated(note = "renamed to `decompress`")]
    pub fn unpack(
        self,
        flag: u8,
        message: bytes::Bytes,
        bytes_max: usize,
    ) -> Result<bytes::Bytes, crate::call::status::ErrorStatus> {
        self.decompress(flag, message, bytes_max)
    }
}

#[doc(hidden)]
impl crate::connection::Connection {
    #[deprecated(note = "renamed to `send_unary_response`")]
    pub fn answer(
        &mut self,
        id: u32,
        fields: &[crate::connection::Field<'_>],
        data: [&[u8]; 2],
        trailers: &[crate::connection::Field<'_>],
    ) {
        self.send_unary_response(id, fields, data, trailers);
    }
    #[deprecated(note = "renamed to `send_headers`")]
    pub fn respond(
        &mut self,
        id: u32,
        status: u16,
        fields: &[crate::connection::Field<'_>],
        end_stream: bool,
    ) {
        self.send_headers(id, status, fields, end_stream);
    }
    #[deprecated(note = "renamed to `cancel_if_unfinished`")]
    pub fn give_up(&mut self, id: u32) {
        self.cancel_if_unfinished(id);
    }
    #[deprecated(note = "renamed to `has_send_capacity`")]
    pub fn has_room(&mut self, id: u32) -> Option<bool> {
        self.has_send_capacity(id)
    }
    #[deprecated(note = "renamed to `read_data`")]
    pub fn take(&mut self, id: u32) -> crate::Inbound {
        self.read_data(id)
    }
    #[deprecated(note = "renamed to `graceful_shutdown`")]
    pub fn leave(&mut self, now: crate::Time) {
        self.graceful_shutdown(now);
    }
    #[deprecated(note = "renamed to `should_close`")]
    pub fn is_over(&self) -> bool {
        self.should_close()
    }
    #[deprecated(note = "renamed to `handle_timeout`")]
    pub fn look(&mut self, now: crate::Time) -> Option<crate::Time> {
        self.handle_timeout(now)
    }
    #[deprecated(note = "renamed to `advance_output`")]
    pub fn wrote(&mut self, count: usize) {
        self.advance_output(count);
    }
    #[deprecated(note = "renamed to `drain_events`")]
    pub fn changes(&mut self) -> std::vec::Drain<'_, crate::connection::StreamEvent> {
        self.drain_events()
    }
}

#[doc(hidden)]
impl crate::output::Output {
    #[deprecated(note = "renamed to `io_slices`")]
    pub fn pieces<'a>(&'a self, slices: &mut [std::io::IoSlice<'a>]) -> usize {
        self.io_slices(slices)
    }
}

#[doc(hidden)]
impl crate::frame::FrameHead {
    #[deprecated(note = "renamed to `has_flag`")]
    pub fn has(self, flag: u8) -> bool {
        self.has_flag(flag)
    }
    #[deprecated(note = "renamed to `to_bytes`")]
    pub fn bytes(self) -> [u8; 9] {
        self.to_bytes()
    }
}

#[doc(hidden)]
impl crate::hpack::field::Field {
    #[deprecated(note = "renamed to `from_static_table`")]
    pub fn known(at: usize) -> Option<crate::hpack::field::Field> {
        Self::from_static_table(at)
    }
    #[deprecated(note = "renamed to `from_concatenated`")]
    pub fn joined(text: &[u8], name_len: usize) -> crate::hpack::field::Field {
        Self::from_concatenated(text, name_len)
    }
}

#[doc(hidden)]
impl crate::keepalive::Keepalive {
    #[deprecated(note = "renamed to `on_receive`")]
    pub fn hear(&mut self, now: crate::Time) {
        self.on_receive(now);
    }
    #[deprecated(note = "renamed to `on_send`")]
    pub fn speak(&mut self) {
        self.on_send();
    }
    #[deprecated(note = "renamed to `handle_timeout`")]
    pub fn look(&mut self, now: crate::Time) -> crate::keepalive::KeepaliveAction {
        self.handle_timeout(now)
    }
}

#[doc(hidden)]
impl crate::stream::State {
    #[deprecated(note = "renamed to `action_for`")]
    pub fn judge(self, kind: u8) -> crate::stream::FrameAction {
        self.action_for(kind)
    }
}

#[doc(hidden)]
impl crate::window::RecvWindow {
    #[deprecated(note = "renamed to `release`")]
    pub fn take(&mut self, bytes: u32) -> Option<u32> {
        self.release(bytes)
    }
}

#[doc(hidden)]
impl crate::window::SendWindow {
    #[deprecated(note = "renamed to `available`")]
    pub fn room(self) -> usize {
        self.available()
    }
    #[deprecated(note = "renamed to `consume`")]
    pub fn send(&mut self, bytes: usize) {
        self.consume(bytes);
    }
}
