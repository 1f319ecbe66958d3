//! Parts of watch responses that are too large to be held in memory for each watcher.

use bytes::Bytes;

/// What a node sends on a watch stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchOutput {
    /// An encoded `WatchResponse`.
    Response(Bytes),
    /// A part of a large response.
    Part(WatchPart),
}

impl WatchOutput {
    /// The bytes of the response that this output carries.
    pub fn bytes(&self) -> &[u8] {
        match self {
            WatchOutput::Response(bytes)
            | WatchOutput::Part(
                WatchPart::First { bytes, .. }
                | WatchPart::Preview { bytes, .. }
                | WatchPart::Next(bytes),
            ) => bytes,
            WatchOutput::Part(WatchPart::Abort | WatchPart::LoginRevoked) => &[],
        }
    }
}

/// A part of one encoded `WatchResponse`. No other response of its stream comes between its parts.
/// Each part counts as a response in [`NodeInput::WatchDrained`](crate::NodeInput).
#[derive(Clone, Debug, PartialEq, Eq)]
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
    /// Like `First`, but the response is sent again once this copy is complete. A host that
    /// converts responses learns their converted length from the copy, without holding them.
    Preview {
        length: u64,
        bytes: Bytes,
    },
    /// The client must log in before it watches on: authentication was enabled, or its user was
    /// deleted or has another password. The host ends the stream as after `Abort`.
    LoginRevoked,
}

/// Joins the parts of one stream into whole responses.
#[derive(Debug, Default)]
pub struct WatchAssembler {
    bytes: Vec<u8>,
    length: u64,
    is_preview: bool,
}

impl WatchAssembler {
    /// Adds a part. Returns the response if that was its last one, unless it is a preview.
    pub fn push(&mut self, part: WatchPart) -> Option<Bytes> {
        let is_preview = matches!(part, WatchPart::Preview { .. });
        match part {
            WatchPart::First { length, bytes } | WatchPart::Preview { length, bytes } => {
                assert!(self.bytes.is_empty(), "a response begins within another");
                self.length = length;
                self.is_preview = is_preview;
                self.bytes.extend_from_slice(&bytes);
            }
            WatchPart::Next(bytes) => self.bytes.extend_from_slice(&bytes),
            WatchPart::Abort | WatchPart::LoginRevoked => {
                *self = WatchAssembler::default();
                return None;
            }
        }

        let count = self.bytes.len() as u64;
        let length = self.length;
        assert!(count <= length, "{count} bytes of a response of {length}");
        if count < length {
            return None;
        }

        let response = std::mem::take(&mut self.bytes).into();
        (!self.is_preview).then_some(response)
    }
}
