//! Reads a call's status from its header block at almost no cost. After a while, all blocks of a
//! connection consist of HPACK table references, and the same few bytes keep repeating.

use loona_hpack::Decoder;
use norn_client::Code;

/// An error for the error table: the name of the code, and the start of the message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct CallFailure {
    pub message: String,
    /// `None` if the server sent no gRPC status.
    pub code: Option<Code>,
}

impl CallFailure {
    pub(crate) fn new(message: String) -> CallFailure {
        CallFailure { message, code: None }
    }

    /// Whether the request named a revision that is already compacted.
    pub fn is_compacted(&self) -> bool {
        self.message.ends_with("mvcc: required revision has been compacted")
    }

    fn from_status(code: Code, message: &str) -> CallFailure {
        CallFailure { message: format!("{code:?}: {message}"), code: Some(code) }
    }
}

type CallResult = Result<(), CallFailure>;

/// Number of characters that are kept of an error message.
const TEXT_CHARS_MAX: usize = 80;
/// Number of cached blocks: response headers, success trailers, and repeated errors.
const CACHED_BLOCKS_MAX: usize = 16;

pub(crate) struct StatusDecoder {
    decoder: Decoder<'static>,
    /// Blocks read since the table last changed, with their meaning.
    known: Vec<(Vec<u8>, Option<CallResult>)>,
}

impl Default for StatusDecoder {
    fn default() -> StatusDecoder {
        StatusDecoder { decoder: Decoder::new(), known: Vec::new() }
    }
}

impl StatusDecoder {
    /// Reads a header block, and returns its status if it has one. It must be given all blocks of
    /// the connection in order, because they change the table.
    pub(crate) fn read(&mut self, block: &[u8]) -> Option<CallResult> {
        if let Some((_, result)) = self.known.iter().find(|(known, _)| known == block) {
            return result.clone();
        }
        let result = self.decode(block);
        if !is_fully_indexed(block) || self.known.len() == CACHED_BLOCKS_MAX {
            self.known.clear();
        }
        if is_fully_indexed(block) {
            self.known.push((block.to_vec(), result.clone()));
        }
        result
    }

    fn decode(&mut self, block: &[u8]) -> Option<CallResult> {
        let mut code = None;
        let mut text = String::new();
        let mut http = None;
        let read = self.decoder.decode_with_cb(block, |name, value| match &*name {
            b"grpc-status" => code = std::str::from_utf8(&value).ok().and_then(|v| v.parse().ok()),
            b"grpc-message" => text = String::from_utf8_lossy(&value).into_owned(),
            b":status" => http = Some(String::from_utf8_lossy(&value).into_owned()),
            _ => {}
        });
        if read.is_err() {
            return Some(Err(CallFailure::new("invalid headers".to_owned())));
        }
        match (code, http) {
            (Some(0), _) => Some(Ok(())),
            (Some(code), _) => {
                let text: String = text.chars().take(TEXT_CHARS_MAX).collect();
                Some(Err(CallFailure::from_status(Code::from_number(code), &text)))
            }
            (None, Some(http)) if http != "200" => {
                Some(Err(CallFailure::new(format!("HTTP {http}"))))
            }
            (None, _) => None,
        }
    }
}

/// Whether a block consists only of one-byte table references. Its meaning stays the same until
/// another block changes the table.
fn is_fully_indexed(block: &[u8]) -> bool {
    block.iter().all(|byte| *byte > 0x80 && *byte < 0xff)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(out: &mut Vec<u8>, name: &str, value: &str) {
        out.push(0x40);
        for text in [name, value] {
            out.push(text.len() as u8);
            out.extend_from_slice(text.as_bytes());
        }
    }

    #[test]
    fn status_is_decoded_from_indexed_headers() {
        let mut statuses = StatusDecoder::default();
        let mut good = Vec::new();
        field(&mut good, "grpc-status", "0");
        assert_eq!(statuses.read(&[0x88]), None);
        assert_eq!(statuses.read(&good), Some(Ok(())));
        assert_eq!(statuses.read(&[0xbe]), Some(Ok(())));
        // This entry takes the first index of the dynamic table, and shifts the others.
        let mut bad = Vec::new();
        field(&mut bad, "grpc-status", "14");
        field(&mut bad, "grpc-message", "etcdserver: no leader");
        let failure =
            Some(Err(CallFailure::from_status(Code::Unavailable, "etcdserver: no leader")));
        assert_eq!(statuses.read(&bad), failure);
        assert_eq!(statuses.read(&[0xbf, 0xbe]), failure);
        assert_eq!(statuses.read(&[0xc0]), Some(Ok(())));
        for _ in 0..100 {
            assert_eq!(statuses.read(&[0xbf, 0xbe]), failure);
        }
    }
}
