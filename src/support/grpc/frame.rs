//! HTTP/2 frames: a nine-byte header and a payload (RFC, section 4.1).

use crate::reason::{Http2Error, Reason};

/// Frame type DATA (RFC, section 6.1).
pub const DATA: u8 = 0;
/// Frame type HEADERS (RFC, section 6.2).
pub const HEADERS: u8 = 1;
/// Frame type PRIORITY (RFC, section 6.3).
pub const PRIORITY: u8 = 2;
/// Frame type RST_STREAM (RFC, section 6.4).
pub const RST_STREAM: u8 = 3;
/// Frame type SETTINGS (RFC, section 6.5).
pub const SETTINGS: u8 = 4;
/// Frame type PUSH_PROMISE (RFC, section 6.6).
pub const PUSH_PROMISE: u8 = 5;
/// Frame type PING (RFC, section 6.7).
pub const PING: u8 = 6;
/// Frame type GOAWAY (RFC, section 6.8).
pub const GOAWAY: u8 = 7;
/// Frame type WINDOW_UPDATE (RFC, section 6.9).
pub const WINDOW_UPDATE: u8 = 8;
/// Frame type CONTINUATION (RFC, section 6.10).
pub const CONTINUATION: u8 = 9;

/// Flag of DATA and HEADERS: the sender sends no more on this stream.
pub const END_STREAM: u8 = 0x1;
/// Flag of SETTINGS and PING.
pub const ACK: u8 = 0x1;
/// Flag of HEADERS and CONTINUATION: the header block ends here.
pub const END_HEADERS: u8 = 0x4;
/// Flag of DATA and HEADERS.
pub const PADDED: u8 = 0x8;
/// Flag of HEADERS: five bytes of priority come first.
pub const PRIORITIZED: u8 = 0x20;

/// Length of a frame header.
pub(crate) const HEAD_BYTES: usize = 9;
/// Size of the largest payload that we accept. It is the smallest limit that the RFC allows, and
/// the default of all clients.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// The first bytes of every connection (RFC, section 3.4).
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Buffer capacity kept for the next partial frame. Larger buffers are shrunk, because most
/// connections are idle.
const IDLE_BUFFER_CAPACITY: usize = 512;

/// The header of a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameHead {
    /// Length of the payload in bytes.
    pub len: usize,
    /// The frame type, such as [`DATA`].
    pub kind: u8,
    /// Flags, whose meaning depends on the frame type.
    pub flags: u8,
    /// The stream id, or 0 for the connection.
    pub stream: u32,
}

impl FrameHead {
    /// Whether `flag` is set.
    pub fn has_flag(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Decodes a frame header.
    pub fn read(bytes: &[u8; HEAD_BYTES]) -> FrameHead {
        let [a, b, c, kind, flags, stream @ ..] = *bytes;
        // The highest bit is reserved, and ignored.
        let stream = u32::from_be_bytes(stream) & !(1 << 31);
        let len = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
        FrameHead { len, kind, flags, stream }
    }

    /// Encodes the frame header.
    pub(crate) fn to_bytes(self) -> [u8; HEAD_BYTES] {
        let [_, a, b, c] = (self.len as u32).to_be_bytes();
        let [d, e, f, g] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, d, e, f, g]
    }

    /// Appends the encoded header to `out`.
    pub fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.to_bytes());
    }
}

/// Splits the client's byte stream into frames, regardless of chunk boundaries.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    /// Number of connection preface bytes received.
    preface: usize,
    /// A partial frame, or the complete frame that was returned last.
    buffer: Vec<u8>,
    is_returned: bool,
}

impl FrameDecoder {
    /// Decodes the next frame from the front of `bytes`. `None` means that `bytes` is consumed and
    /// more input is needed.
    ///
    /// # Errors
    /// The connection preface is invalid, or the frame is too large.
    pub fn next<'a, 'b: 'a>(
        &'a mut self,
        bytes: &mut &'b [u8],
    ) -> Result<Option<(FrameHead, &'a [u8])>, Http2Error> {
        if self.preface < PREFACE.len() {
            let count = (PREFACE.len() - self.preface).min(bytes.len());
            let (front, rest) = bytes.split_at(count);
            if front != &PREFACE[self.preface..self.preface + count] {
                return Err(Http2Error::Connection(Reason::ProtocolError));
            }
            self.preface += count;
            *bytes = rest;
        }

        if std::mem::take(&mut self.is_returned) {
            self.buffer.clear();
            self.buffer.shrink_to(IDLE_BUFFER_CAPACITY);
        }

        // A frame that is complete in the input is returned without a copy.
        if self.buffer.is_empty()
            && let Some((head, rest)) = bytes.split_first_chunk()
        {
            let head = FrameHead::read(head);
            check_len(head)?;
            if let Some((payload, rest)) = rest.split_at_checked(head.len) {
                *bytes = rest;
                return Ok(Some((head, payload)));
            }
        }

        // Otherwise the frame is collected in the buffer: its header, and then its payload.
        self.fill_buffer(HEAD_BYTES, bytes);
        let Some((head, _)) = self.buffer.split_first_chunk() else { return Ok(None) };
        let head = FrameHead::read(head);
        check_len(head)?;
        self.fill_buffer(HEAD_BYTES + head.len, bytes);
        if self.buffer.len() < HEAD_BYTES + head.len {
            return Ok(None);
        }
        self.is_returned = true;
        Ok(Some((head, &self.buffer[HEAD_BYTES..])))
    }

    /// Moves input into the buffer until it holds `wanted` bytes.
    fn fill_buffer(&mut self, wanted: usize, bytes: &mut &[u8]) {
        let count = wanted.saturating_sub(self.buffer.len()).min(bytes.len());
        let (front, rest) = bytes.split_at(count);
        self.buffer.extend_from_slice(front);
        *bytes = rest;
    }
}

fn check_len(head: FrameHead) -> Result<(), Http2Error> {
    // RFC, section 4.2.
    if head.len <= PAYLOAD_BYTES_MAX {
        Ok(())
    } else {
        Err(Http2Error::Connection(Reason::FrameSizeError))
    }
}

/// Removes the padding of a DATA or HEADERS frame (RFC, section 6.1).
///
/// # Errors
/// The padding is longer than the payload.
pub(crate) fn without_padding(head: FrameHead, payload: &[u8]) -> Result<&[u8], Http2Error> {
    if !head.has_flag(PADDED) {
        return Ok(payload);
    }

    let padded = payload.split_first().and_then(|(count, rest)| {
        let end = rest.len().checked_sub(usize::from(*count))?;
        Some(&rest[..end])
    });
    padded.ok_or(Http2Error::Connection(Reason::ProtocolError))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        FrameHead { len: payload.len(), kind, flags: 0, stream }.write(&mut bytes);
        bytes.extend_from_slice(payload);
        bytes
    }

    #[test]
    fn decodes_frames_across_chunk_boundaries() {
        let frames = [
            (SETTINGS, 0, vec![]),
            (DATA, 1, vec![7; 300]),
            (PING, 0, vec![1; 8]),
            (HEADERS, 3, vec![2; 5]),
            (DATA, 1 << 30, vec![3]),
        ];
        let mut all = PREFACE.to_vec();
        for (kind, stream, payload) in &frames {
            all.extend(frame(*kind, *stream, payload));
        }
        for size in 1..all.len() + 1 {
            let mut decoder = FrameDecoder::default();
            let mut found = Vec::new();
            for mut chunk in all.chunks(size) {
                while let Some((head, payload)) = decoder.next(&mut chunk).unwrap() {
                    found.push((head.kind, head.stream, payload.to_vec()));
                }
                assert!(chunk.is_empty());
            }
            assert_eq!(found, frames, "in chunks of {size}");
        }
    }

    #[test]
    fn other_protocols_and_frames_that_are_too_large_are_refused() {
        let next =
            |mut bytes: &[u8]| FrameDecoder::default().next(&mut bytes).map(|_| ()).unwrap_err();
        assert_eq!(next(b"PRI * HTTP/1.1\r\n"), Http2Error::Connection(Reason::ProtocolError));
        let large = [PREFACE, &frame(DATA, 1, &vec![0; PAYLOAD_BYTES_MAX + 1])].concat();
        assert_eq!(
            next(&large[..PREFACE.len() + HEAD_BYTES]),
            Http2Error::Connection(Reason::FrameSizeError)
        );
    }

    #[test]
    fn padding_is_removed() {
        let padded = FrameHead { flags: PADDED, ..FrameHead::default() };
        assert_eq!(without_padding(FrameHead::default(), &[1, 2]), Ok(&[1, 2][..]));
        assert_eq!(without_padding(padded, &[2, 7, 0, 0]), Ok(&[7][..]));
        assert_eq!(without_padding(padded, &[3, 0, 0, 0]), Ok(&[][..]));
        assert!(without_padding(padded, &[4, 0, 0, 0]).is_err());
        assert!(without_padding(padded, &[]).is_err());
    }
}
