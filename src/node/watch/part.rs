//! Parts of watch responses that are too large to be held in memory for each watcher.

use bytes::{Buf as _, Bytes};

use crate::wire::Writer;

/// In [`Ready::watch`](crate::Ready), a part begins with one of these bytes. A whole response never
/// does, because protobuf has no field 0.
const FIRST: u8 = 0;
const NEXT: u8 = 1;
const ABORT: u8 = 2;

/// A part of one encoded `WatchResponse`. No other response of its stream comes between its parts.
/// Each part counts as a response in [`Input::WatchDrained`](crate::Input).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchPart {
    /// The first bytes of a response of `length` bytes.
    First {
        length: u64,
        bytes: Bytes,
    },
    Next(Bytes),
    /// The client has not read for so long that the rest was compacted. The node has closed the
    /// stream, and the host must end it with an error that makes the client watch again.
    Abort,
}

impl WatchPart {
    /// Starts the first part of a response of `length` bytes, or a later one.
    pub(super) fn writer(length: Option<u64>) -> Writer {
        let mut w = Writer::default();
        w.raw(&[if length.is_some() { FIRST } else { NEXT }]);
        if let Some(length) = length {
            w.raw(&length.to_be_bytes());
        }
        w
    }

    pub(super) const ENCODED_ABORT: Bytes = Bytes::from_static(&[ABORT]);

    /// The part as an element of [`Ready::watch`](crate::Ready).
    pub fn encode(&self) -> Bytes {
        let (length, bytes) = match self {
            WatchPart::First { length, bytes } => (Some(*length), bytes),
            WatchPart::Next(bytes) => (None, bytes),
            WatchPart::Abort => return WatchPart::ENCODED_ABORT,
        };
        let mut w = WatchPart::writer(length);
        w.raw(bytes);
        w.finish()
    }

    /// Decodes an element of [`Ready::watch`](crate::Ready).
    ///
    /// # Errors
    /// It is a whole response, which is returned.
    pub fn decode(mut output: Bytes) -> Result<WatchPart, Bytes> {
        if output.first().is_none_or(|tag| *tag > ABORT) {
            return Err(output);
        }
        Ok(match output.get_u8() {
            FIRST => WatchPart::First { length: output.get_u64(), bytes: output },
            NEXT => WatchPart::Next(output),
            _ => WatchPart::Abort,
        })
    }
}

/// Joins the parts of one stream into whole responses.
#[derive(Debug, Default)]
pub struct WatchAssembler {
    bytes: Vec<u8>,
    length: u64,
}

impl WatchAssembler {
    /// Adds a part. Returns the response if that was its last one.
    pub fn push(&mut self, part: WatchPart) -> Option<Bytes> {
        match part {
            WatchPart::First { length, bytes } => {
                assert!(self.bytes.is_empty(), "a response begins within another");
                self.length = length;
                self.bytes.extend_from_slice(&bytes);
            }
            WatchPart::Next(bytes) => self.bytes.extend_from_slice(&bytes),
            WatchPart::Abort => {
                *self = WatchAssembler::default();
                return None;
            }
        }
        let (count, length) = (self.bytes.len() as u64, self.length);
        assert!(count <= length, "{count} bytes of a response of {length}");
        (count == length).then(|| std::mem::take(&mut self.bytes).into())
    }
}
