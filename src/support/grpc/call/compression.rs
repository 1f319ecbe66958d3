//! Decompression of request messages. Like grpc-go's server, it supports identity and gzip.

use std::io::Read;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;

use super::ErrorStatus;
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
    pub fn from_header(encoding: Option<&[u8]>) -> Result<Compression, ErrorStatus> {
        match encoding {
            None | Some(b"" | b"identity") => Ok(Compression::None),
            Some(b"gzip") => Ok(Compression::Gzip),
            Some(other) => {
                let name = String::from_utf8_lossy(other);
                let message =
                    format!("grpc: Decompressor is not installed for grpc-encoding {name:?}");
                Err(ErrorStatus { code: UNIMPLEMENTED, message })
            }
        }
    }

    /// Decompresses one message. `flag` is the first byte of its gRPC frame: 0 is uncompressed, 1
    /// is compressed.
    ///
    /// # Errors
    /// The flag does not match the compression of the call, or the message is larger than
    /// `bytes_max`.
    pub(crate) fn decompress(
        self,
        flag: u8,
        message: Bytes,
        bytes_max: usize,
    ) -> Result<Bytes, ErrorStatus> {
        let internal = |text: String| Err(ErrorStatus::internal(text));
        match (flag, self) {
            (0, _) => Ok(message),
            (1, Compression::None) => {
                internal("grpc: compressed flag set with identity or empty encoding".to_owned())
            }
            (1, Compression::Gzip) => {
                // Guards against decompression bombs: one byte over the limit is enough to detect
                // them.
                let mut limited = MultiGzDecoder::new(&message[..]).take(bytes_max as u64 + 1);
                let mut decompressed = Vec::new();
                if let Err(error) = limited.read_to_end(&mut decompressed) {
                    let text = "grpc: failed to decompress the received message";
                    return internal(format!("{text}: gzip: {error}"));
                }
                if decompressed.len() > bytes_max {
                    let text = "grpc: received message after decompression larger than max";
                    let message = format!("{text} {bytes_max}");
                    return Err(ErrorStatus { code: RESOURCE_EXHAUSTED, message });
                }
                Ok(decompressed.into())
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

    fn gzip(message: &[u8]) -> Bytes {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::default());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap().into()
    }

    #[test]
    fn decompresses_up_to_the_size_limit() {
        let message = vec![7; 1_000];
        assert_eq!(Compression::Gzip.decompress(1, gzip(&message), 1_000).unwrap(), message);
        let refused = Compression::Gzip.decompress(1, gzip(&message), 999).unwrap_err();
        assert_eq!(refused.code, RESOURCE_EXHAUSTED);
        assert_eq!(
            Compression::Gzip.decompress(0, Bytes::from_static(b"as it is"), 1).unwrap(),
            "as it is"
        );
        for (compression, flag, message) in [
            (Compression::None, 1, gzip(b"x")),
            (Compression::Gzip, 1, Bytes::from_static(b"no gzip")),
            (Compression::Gzip, 1, gzip(b"cut short").slice(..12)),
            (Compression::Gzip, 2, gzip(b"x")),
        ] {
            let refused = compression.decompress(flag, message, 1_000).unwrap_err();
            assert_eq!(refused.code, INTERNAL, "{refused:?}");
        }
    }
}
