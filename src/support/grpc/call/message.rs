//! gRPC message framing: each message has a five-byte prefix and may arrive in chunks of any size.

use bytes::{Buf, Bytes, BytesMut};

use super::status::RESOURCE_EXHAUSTED;
use super::{Compression, ErrorStatus};

/// Length of the message prefix.
pub const PREFIX_BYTES: usize = 5;

/// Returns the prefix of an uncompressed message: the compression flag and the length.
pub fn prefix(len: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = (len as u32).to_be_bytes();
    [0, a, b, c, d]
}

/// Returns the prefix of a message that has `len` bytes after its compression.
pub fn compressed_prefix(len: usize) -> [u8; PREFIX_BYTES] {
    let [_, a, b, c, d] = prefix(len);
    [1, a, b, c, d]
}

/// Returns the message with its prefix.
pub fn framed(message: &[u8]) -> Bytes {
    let mut frame = Vec::with_capacity(message.len() + PREFIX_BYTES);
    frame.extend_from_slice(&prefix(message.len()));
    frame.extend_from_slice(message);
    frame.into()
}

/// Returns the lengths of the messages in these frames.
pub fn message_lengths(mut frames: &[u8]) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let (head, rest) = frames.split_first_chunk::<PREFIX_BYTES>()?;
        let [_, len @ ..] = *head;
        let len = u32::from_be_bytes(len) as usize;
        frames = rest.get(len..).unwrap_or_default();
        Some(len)
    })
}

/// # Errors
/// The message is too long. The error message is grpc-go's.
pub fn check_len(len: usize, bytes_max: usize) -> Result<(), ErrorStatus> {
    if len <= bytes_max {
        return Ok(());
    }
    let message = format!("grpc: received message larger than max ({len} vs. {bytes_max})");
    Err(ErrorStatus { code: RESOURCE_EXHAUSTED, message })
}

/// A complete message as it has arrived, which may be compressed.
#[derive(Debug)]
pub struct ReceivedMessage {
    flag: u8,
    bytes: Bytes,
    compression: Compression,
    bytes_max: usize,
}

impl ReceivedMessage {
    /// The length of the message if it is compressed, and otherwise 0.
    pub fn compressed_len(&self) -> usize {
        if self.flag == 0 { 0 } else { self.bytes.len() }
    }

    /// Returns the uncompressed message.
    ///
    /// # Errors
    /// It cannot be decompressed, or is too long afterwards.
    pub fn decompress(self) -> Result<Bytes, ErrorStatus> {
        self.compression.decompress(self.flag, self.bytes, self.bytes_max)
    }
}

/// Splits a request body into messages.
pub struct MessageDecoder {
    buffer: BytesMut,
    /// The only pending chunk, kept without copying.
    single_chunk: Option<Bytes>,
    compression: Compression,
    bytes_max: usize,
}

impl MessageDecoder {
    /// Creates a decoder that accepts messages of up to `bytes_max` bytes.
    pub fn new(bytes_max: usize, compression: Compression) -> MessageDecoder {
        MessageDecoder { buffer: BytesMut::new(), single_chunk: None, compression, bytes_max }
    }

    /// Appends a chunk of the request body.
    pub fn push(&mut self, data: Bytes) {
        if self.buffer.is_empty() && self.single_chunk.is_none() {
            self.single_chunk = Some(data);
            return;
        }
        if let Some(chunk) = self.single_chunk.take() {
            self.buffer.extend_from_slice(&chunk);
        }
        self.buffer.extend_from_slice(&data);
    }

    /// The length of the incomplete message at the start of the body, once its prefix has arrived.
    pub fn next_len(&self) -> Option<usize> {
        message_lengths(self.buffered()).next()
    }

    /// The bytes of the body that have arrived and are not returned yet, from a prefix on.
    pub fn buffered(&self) -> &[u8] {
        self.single_chunk.as_deref().unwrap_or(&self.buffer)
    }

    /// The limit on the length of a message.
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Allocates the memory for the incomplete message at once, instead of doubling it.
    pub fn reserve(&mut self) {
        let Some(len) = self.next_len().filter(|len| *len <= self.bytes_max) else { return };
        if self.buffered().len() < PREFIX_BYTES + len {
            let first = self.single_chunk.take().unwrap_or_default();
            self.buffer.reserve(PREFIX_BYTES + len - self.buffer.len());
            self.buffer.extend_from_slice(&first);
        }
    }

    /// Returns the next complete message. A length over the limit is rejected before memory is
    /// reserved for it.
    pub fn next_message(&mut self) -> Result<Option<Bytes>, ErrorStatus> {
        self.next_received()?.map(ReceivedMessage::decompress).transpose()
    }

    /// Like [`next_message`](Self::next_message), but leaves the decompression to the caller.
    pub fn next_received(&mut self) -> Result<Option<ReceivedMessage>, ErrorStatus> {
        let head = self.buffered();
        if head.len() < PREFIX_BYTES {
            return Ok(None);
        }

        let flag = head[0];
        let len = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        check_len(len, self.bytes_max)?;
        if head.len() < PREFIX_BYTES + len {
            return Ok(None);
        }

        let bytes = if let Some(chunk) = &mut self.single_chunk {
            chunk.advance(PREFIX_BYTES);
            chunk.split_to(len)
        } else {
            self.buffer.advance(PREFIX_BYTES);
            self.buffer.split_to(len).freeze()
        };
        self.single_chunk.take_if(|rest| rest.is_empty());

        let MessageDecoder { compression, bytes_max, .. } = *self;
        Ok(Some(ReceivedMessage { flag, bytes, compression, bytes_max }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_messages_across_chunk_boundaries() {
        let mut stream = framed(b"hello").to_vec();
        stream.extend_from_slice(&framed(b""));
        stream.extend_from_slice(&framed(b"world"));
        for step in 1..stream.len() {
            let mut frames = MessageDecoder::new(10, Compression::None);
            let mut got = Vec::new();
            for chunk in stream.chunks(step) {
                frames.push(Bytes::copy_from_slice(chunk));
                while let Some(message) = frames.next_message().unwrap() {
                    got.push(message);
                }
            }
            assert_eq!(got, ["hello", "", "world"], "in chunks of {step}");
        }
        let mut frames = MessageDecoder::new(10, Compression::None);
        frames.push(Bytes::from_static(&[0, 0xff, 0xff, 0xff, 0xff]));
        let status = frames.next_message().unwrap_err();
        assert_eq!(status.message, "grpc: received message larger than max (4294967295 vs. 10)");
    }
}
