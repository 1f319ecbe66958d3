//! Turns the parts of a response into WebSocket frames.
//!
//! etcd sends a response as one frame, and some clients take each frame for a message. So the parts
//! are collected, although a large response is otherwise sent as it is read. Only a response that
//! would exceed a part of the connection's share of the memory budget is fragmented.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use crate::admission::account::Account;
use crate::admission::budget::Use;
use crate::platform::runtime::io::{AsyncWrite, AsyncWriteExt as _};

/// The collected parts take at most this fraction of the connection's share. The rest of the
/// response needs reservations of its own, which would otherwise wait for them.
const SHARE_DIVISOR: usize = 4;

/// A frame whose payload stays in the memory that is charged for it.
///
/// The library would copy it into a buffer that keeps its size for the life of the connection.
pub(super) struct OutboundFrame {
    header: FrameHeader,
    parts: Vec<Bytes>,
}

impl OutboundFrame {
    /// Writes the frame. The library must not have a frame of its own in progress.
    pub(super) async fn write_to(self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let payload_len: usize = self.parts.iter().map(Bytes::len).sum();
        let mut header = Vec::new();
        self.header.format(payload_len as u64, &mut header).map_err(io::Error::other)?;

        stream.write_all(&header).await?;
        for part in self.parts {
            stream.write_all(&part).await?;
        }
        stream.flush().await
    }
}

pub(super) struct OutboundMessage {
    account: Arc<Account>,
    /// Copies of the parts. Keeping the parts themselves would keep their reservations, for which
    /// the rest of the response may wait.
    collected: Vec<Bytes>,
    collected_bytes: usize,
    /// Whether a frame of this message has been sent.
    is_fragmented: bool,
}

impl OutboundMessage {
    pub(super) fn new(account: &Arc<Account>) -> OutboundMessage {
        OutboundMessage {
            account: Arc::clone(account),
            collected: Vec::new(),
            collected_bytes: 0,
            is_fragmented: false,
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.is_fragmented || self.collected_bytes > 0
    }

    /// Adds a part, and returns the frame that is to be sent now.
    pub(super) fn push(&mut self, part: Bytes, is_final: bool) -> Option<OutboundFrame> {
        // The account already has the collected bytes once.
        let fits = self.account.fits((SHARE_DIVISOR - 1) * self.collected_bytes + part.len());

        if !is_final && !self.is_fragmented && fits {
            let copy = Bytes::copy_from_slice(&part);
            self.collected.push(self.account.charge_buffer(Use::Responses, copy));
            self.collected_bytes += part.len();
            return None;
        }

        let mut parts = std::mem::take(&mut self.collected);
        parts.push(part);
        self.collected_bytes = 0;

        let opcode = OpCode::Data(if self.is_fragmented { Data::Continue } else { Data::Text });
        self.is_fragmented = !is_final;

        let header = FrameHeader { is_final, opcode, ..FrameHeader::default() };
        Some(OutboundFrame { header, parts })
    }
}
