//! gRPC message framing: a compressed flag byte, a four-byte length, and the payload.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::status::{Code, Status};

const HEADER_BYTES: usize = 5;

/// Encodes a message with its length prefix.
///
/// # Errors
/// The message exceeds `bytes_max`. The error text matches grpc-go.
pub(crate) fn encode_frame(message: &impl Message, bytes_max: usize) -> Result<Bytes, Status> {
    let len = message.encoded_len();
    if len > bytes_max || u32::try_from(len).is_err() {
        let text = format!("trying to send message larger than max ({len} vs. {bytes_max})");
        return Err(Status::new(Code::ResourceExhausted, text));
    }

    let mut frame = BytesMut::with_capacity(HEADER_BYTES + len);
    frame.put_u8(0);
    frame.put_u32(len as u32);
    message.encode(&mut frame).expect("a buffer in memory grows");
    Ok(frame.freeze())
}

/// Splits received bytes into messages.
#[derive(Debug)]
pub(crate) struct FrameDecoder {
    /// The latest chunk, if the buffer was empty when it arrived. This avoids a copy.
    chunk: Bytes,
    /// Reassembly buffer for a message that spans several chunks.
    buffer: BytesMut,
    bytes_max: usize,
}

impl FrameDecoder {
    pub(crate) fn new(bytes_max: usize) -> FrameDecoder {
        FrameDecoder { chunk: Bytes::new(), buffer: BytesMut::new(), bytes_max }
    }

    pub(crate) fn push(&mut self, data: Bytes) {
        if self.buffer.is_empty() && self.chunk.is_empty() {
            self.chunk = data;
            return;
        }
        if !self.chunk.is_empty() {
            self.buffer.extend_from_slice(&std::mem::take(&mut self.chunk));
        }
        self.buffer.extend_from_slice(&data);
    }

    /// Returns the next complete message, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The message is too large, or is compressed although the client never offers compression.
    pub(crate) fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let head = if self.buffer.is_empty() { &self.chunk[..] } else { &self.buffer[..] };
        let Some(([is_compressed, length @ ..], rest)) = head.split_first_chunk::<HEADER_BYTES>()
        else {
            return Ok(None);
        };
        let len = u32::from_be_bytes(*length) as usize;
        if *is_compressed != 0 {
            return Err(Status::new(
                Code::Internal,
                "the server sent an unexpected compressed message",
            ));
        }
        if len > self.bytes_max {
            let text =
                format!("grpc: received message larger than max ({len} vs. {})", self.bytes_max);
            return Err(Status::new(Code::ResourceExhausted, text));
        }
        if rest.len() < len {
            return Ok(None);
        }

        if self.buffer.is_empty() {
            self.chunk.advance(HEADER_BYTES);
            return Ok(Some(self.chunk.split_to(len)));
        }
        self.buffer.advance(HEADER_BYTES);
        Ok(Some(self.buffer.split_to(len).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_messages_across_chunk_boundaries() {
        let texts = ["", "a", "some text"];
        let sent: Vec<u8> = texts
            .iter()
            .flat_map(|text| encode_frame(&(*text).to_owned(), 100).expect("short enough"))
            .collect();
        for size in 1..=sent.len() {
            let mut frames = FrameDecoder::new(100);
            let mut found = Vec::new();
            for piece in sent.chunks(size) {
                frames.push(Bytes::copy_from_slice(piece));
                while let Some(message) = frames.next().expect("a good message") {
                    found.push(String::decode(message).expect("a text"));
                }
            }
            assert_eq!(found, texts, "chunks of {size} bytes");
        }
    }

    #[test]
    fn oversized_messages_are_rejected_in_both_directions() {
        let text = "x".repeat(50);
        let error = encode_frame(&text, 20).expect_err("too long");
        assert_eq!(error.message, "trying to send message larger than max (52 vs. 20)");
        let mut frames = FrameDecoder::new(20);
        frames.push(encode_frame(&text, 100).expect("short enough"));
        let error = frames.next().expect_err("too long");
        assert_eq!(error.message, "grpc: received message larger than max (52 vs. 20)");
    }
}
