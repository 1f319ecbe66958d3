//! Decompression of request messages. Like grpc-go's server, it supports identity and gzip.

use std::io::Read;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;

use super::Refusal;
use super::status::{RESOURCE_EXHAUSTED, UNIMPLEMENTED};

/// The message encoding of a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Messages are not compressed (`identity`).
    #[default]
    None,
    /// Messages may be compressed with gzip.
    Gzip,
}

impl Compression {
    /// Parses the `grpc-encoding` header of a call.
    ///
    /// # Errors
    /// The encoding is not supported.
    pub fn named(encoding: Option<&[u8]>) -> Result<Compression, Refusal> {
        match encoding {
            None | Some(b"" | b"identity") => Ok(Compression::None),
            Some(b"gzip") => Ok(Compression::Gzip),
            Some(other) => {
                let name = String::from_utf8_lossy(other);
                let message =
                    format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
                Err(Refusal { code: UNIMPLEMENTED, message })
            }
        }
    }

    /// Decompresses one message. `flag` is the first byte of its gRPC frame: 0 is uncompressed, 1
    /// is compressed.
    ///
    /// # Errors
    /// The flag does not match the compression of the call, or the message is larger than
    /// `bytes_max`.
    pub fn unpack(self, flag: u8, message: Bytes, bytes_max: usize) -> Result<Bytes, Refusal> {
        let internal = |text: String| Err(Refusal::internal(text));
        match (flag, self) {
            (0, _) => Ok(message),
            (1, Compression::None) => {
                internal("grpc: compressed flag set with identity or empty encoding".to_owned())
            }
            (1, Compression::Gzip) => {
                // Guards against decompression bombs: one byte over the limit is enough to detect
                // them.
                let mut some = MultiGzDecoder::new(&message[..]).take(bytes_max as u64 + 1);
                let mut unpacked = Vec::new();
                if let Err(error) = some.read_to_end(&mut unpacked) {
                    let text = "grpc: failed to decompress the received message";
                    return internal(format!("{text}: gzip: {error}"));
                }
                if unpacked.len() > bytes_max {
                    let text = "grpc: received message after decompression larger than max";
                    let message = format!("{text} {bytes_max}");
                    return Err(Refusal { code: RESOURCE_EXHAUSTED, message });
                }
                Ok(unpacked.into())
            }
            (other, _) => internal(format!("grpc: received unexpected payload format {other}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::write::GzEncoder;

    use super::*;
    use crate::call::status::INTERNAL;

    fn packed(message: &[u8]) -> Bytes {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap().into()
    }

    #[test]
    fn what_was_packed_is_unpacked_up_to_the_limit() {
        let message = vec![7; 1_000];
        assert_eq!(Compression::Gzip.unpack(1, packed(&message), 1_000).unwrap(), message);
        let refused = Compression::Gzip.unpack(1, packed(&message), 999).unwrap_err();
        assert_eq!(refused.code, RESOURCE_EXHAUSTED);
        assert_eq!(
            Compression::Gzip.unpack(0, Bytes::from_static(b"as it is"), 1).unwrap(),
            "as it is"
        );
        for (compression, flag, message) in [
            (Compression::None, 1, packed(b"x")),
            (Compression::Gzip, 1, Bytes::from_static(b"no gzip")),
            (Compression::Gzip, 1, packed(b"cut short").slice(..12)),
            (Compression::Gzip, 2, packed(b"x")),
        ] {
            let refused = compression.unpack(flag, message, 1_000).unwrap_err();
            assert_eq!(refused.code, INTERNAL, "{refused:?}");
        }
    }
}
