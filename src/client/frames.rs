//! gRPC message framing: a compressed flag byte, a four-byte length, and the payload.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::status::{Code, Status};

const HEAD_BYTES: usize = 5;

/// Encodes a message with its length prefix.
///
/// # Errors
/// The message exceeds `bytes_max`. The error text matches grpc-go.
pub(crate) fn framed(message: &impl Message, bytes_max: usize) -> Result<Bytes, Status> {
    let len = message.encoded_len();
    if len > bytes_max || u32::try_from(len).is_err() {
        let text = format!("trying to send message larger than max ({len} vs. {bytes_max})");
        return Err(Status::new(Code::ResourceExhausted, text));
    }
    let mut frame = BytesMut::with_capacity(HEAD_BYTES + len);
    frame.put_u8(0);
    frame.put_u32(len as u32);
    message.encode(&mut frame).expect("a buffer in memory grows");
    Ok(frame.freeze())
}

/// Splits received bytes into messages.
#[derive(Debug)]
pub(crate) struct Frames {
    /// The latest chunk, if the buffer was empty when it arrived. This avoids a copy.
    whole: Bytes,
    /// Reassembly buffer for a message that spans several chunks.
    joined: BytesMut,
    bytes_max: usize,
}

impl Frames {
    pub fn new(bytes_max: usize) -> Frames {
        Frames { whole: Bytes::new(), joined: BytesMut::new(), bytes_max }
    }

    pub fn push(&mut self, data: Bytes) {
        if self.joined.is_empty() && self.whole.is_empty() {
            self.whole = data;
            return;
        }
        if !self.whole.is_empty() {
            self.joined.extend_from_slice(&std::mem::take(&mut self.whole));
        }
        self.joined.extend_from_slice(&data);
    }

    /// Returns the next complete message, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// The message is too large, or is compressed although the client never offers compression.
    pub fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let head = if self.joined.is_empty() { &self.whole[..] } else { &self.joined[..] };
        let Some(([is_compressed, length @ ..], rest)) = head.split_first_chunk::<HEAD_BYTES>()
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
        if self.joined.is_empty() {
            self.whole.advance(HEAD_BYTES);
            return Ok(Some(self.whole.split_to(len)));
        }
        self.joined.advance(HEAD_BYTES);
        Ok(Some(self.joined.split_to(len).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_wherever_the_pieces_end() {
        let texts = ["", "a", "some text"];
        let sent: Vec<u8> = texts
            .iter()
            .flat_map(|text| framed(&(*text).to_owned(), 100).expect("short enough"))
            .collect();
        for size in 1..=sent.len() {
            let (mut frames, mut found) = (Frames::new(100), Vec::new());
            for piece in sent.chunks(size) {
                frames.push(Bytes::copy_from_slice(piece));
                while let Some(message) = frames.next().expect("a good message") {
                    found.push(String::decode(message).expect("a text"));
                }
            }
            assert_eq!(found, texts, "pieces of {size} bytes");
        }
    }

    #[test]
    fn long_messages_are_refused_in_both_directions() {
        let text = "x".repeat(50);
        let error = framed(&text, 20).expect_err("too long");
        assert_eq!(error.message, "trying to send message larger than max (52 vs. 20)");
        let mut frames = Frames::new(20);
        frames.push(framed(&text, 100).expect("short enough"));
        let error = frames.next().expect_err("too long");
        assert_eq!(error.message, "grpc: received message larger than max (52 vs. 20)");
    }
}
