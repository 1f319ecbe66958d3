//! Turns the parts of a response into WebSocket frames.
//!
//! etcd sends a response as one frame, and some clients take each frame for a message. So the parts
//! are collected, although a large response is otherwise sent as it is read. Only a response that
//! would exceed the connection's share of the memory budget is fragmented.

use std::sync::Arc;

use bytes::Bytes;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use crate::admission::account::{Account, Charge};
use crate::admission::budget::Use;

/// The memory that a frame takes at its peak, in multiples of its payload. The vector grows by
/// doubling, and the library copies the frame into a buffer of its own.
const PEAK_FACTOR: usize = 4;

pub(super) struct OutboundMessage {
    account: Arc<Account>,
    /// A copy of the parts. Keeping the parts themselves would keep their reservations, for which
    /// the rest of the response may wait.
    collected: Vec<u8>,
    charge: Charge,
    /// Whether a frame of this message has been sent.
    is_fragmented: bool,
}

impl OutboundMessage {
    pub(super) fn new(account: &Arc<Account>) -> OutboundMessage {
        OutboundMessage {
            account: Arc::clone(account),
            collected: Vec::new(),
            charge: account.charge(Use::Responses, 0),
            is_fragmented: false,
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.is_fragmented || !self.collected.is_empty()
    }

    /// Adds a part, and returns the frame that is to be sent now.
    pub(super) fn push(&mut self, part: Bytes, is_final: bool) -> Option<Frame> {
        // The account already has the collected bytes once.
        let fits = self.account.fits((PEAK_FACTOR - 1) * self.collected.len() + part.len());

        if !is_final && !self.is_fragmented && fits {
            self.collected.extend_from_slice(&part);
            self.charge.resize(self.collected.len());
            return None;
        }

        let payload = if self.collected.is_empty() { part } else { self.take_collected(&part) };
        let opcode = if self.is_fragmented { Data::Continue } else { Data::Text };
        self.is_fragmented = !is_final;

        Some(Frame::message(payload, OpCode::Data(opcode), is_final))
    }

    fn take_collected(&mut self, last_part: &[u8]) -> Bytes {
        let mut payload = std::mem::take(&mut self.collected);
        payload.extend_from_slice(last_part);
        self.charge.resize(0);

        self.account.charge_buffer(Use::Responses, payload.into())
    }
}
