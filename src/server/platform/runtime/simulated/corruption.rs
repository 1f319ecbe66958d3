//! Corruption of peer traffic, at positions where the reader can detect it.
//!
//! etcd's peer streams have neither checksums nor framing markers, so most corruption turns a
//! message into another valid one. No cluster survives that, and none has to: TCP checksums or TLS
//! must prevent it. A wrong length within the limit is undetectable too, because the following
//! bytes count as the rest of the message. But on invalid bytes, the reader must close the
//! connection and open a new one.

use bytes::{BufMut, Bytes, BytesMut};

/// Kind of a stream of raft messages: appends, or all other messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RaftStreamKind {
    Appends,
    Messages,
}

/// A kind of corruption. It is injected at the start of a connection, or between two messages of a
/// stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Corruption {
    /// Random bytes of the same length. They begin with nothing valid: no HTTP, no length of a
    /// chunk, no message.
    Noise(u64),
    /// A message above the size limit.
    TooLong,
    /// A message of an unknown kind.
    UnknownKind,
    /// A message with a valid length whose bytes are not protobuf.
    NoProtobuf,
}

impl Corruption {
    /// Chooses a kind by a random number.
    pub fn new(draw: u64) -> Corruption {
        match draw % 4 {
            0 => Corruption::TooLong,
            1 => Corruption::UnknownKind,
            2 => Corruption::NoProtobuf,
            _ => Corruption::Noise(draw),
        }
    }

    /// Returns the corrupted data as two segments. Without a `stream_kind`, the result is always
    /// noise.
    ///
    /// In a stream, the corruption is an extra HTTP/1.1 chunk before `data`. A turn's data is a
    /// chunk too. If that chunk is split over several segments, the extra chunk's header lands in
    /// the middle of it, where it is neither a valid message nor a valid chunk end.
    pub(super) fn apply(self, stream_kind: Option<RaftStreamKind>, data: &[u8]) -> (Bytes, Bytes) {
        let draw = match (self, stream_kind) {
            (Corruption::Noise(draw), _) => draw,
            (_, None) => data.len() as u64,
            (_, Some(stream_kind)) => {
                return (chunk(&self.message(stream_kind)), Bytes::copy_from_slice(data));
            }
        };

        let mut noise = vec![0xff; data.len()];
        let mut state = draw;
        for byte in noise.iter_mut().skip(8) {
            state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
            *byte = (state >> 56) as u8;
        }
        (noise.into(), Bytes::new())
    }

    fn message(self, stream_kind: RaftStreamKind) -> Bytes {
        let mut out = BytesMut::new();
        let is_append = stream_kind == RaftStreamKind::Appends;
        match self {
            Corruption::UnknownKind if is_append => out.put_u8(9),
            // This message has only a kind, and an unknown one.
            Corruption::UnknownKind => {
                out.put_u64(2);
                out.put_slice(&[0x08, 0x7f]);
            }
            Corruption::NoProtobuf => {
                if is_append {
                    out.put_u8(2);
                }
                out.put_u64(12);
                out.put_bytes(0xff, 12);
            }
            Corruption::TooLong | Corruption::Noise(_) => {
                if is_append {
                    out.put_u8(1);
                }
                out.put_u64(1 << 40);
            }
        }
        out.freeze()
    }
}

fn chunk(message: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_slice(format!("{:x}\r\n", message.len()).as_bytes());
    out.put_slice(message);
    out.put_slice(b"\r\n");
    out.freeze()
}
