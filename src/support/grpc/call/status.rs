//! The gRPC status codes and messages that this crate produces.

/// gRPC status code: a limit was exceeded.
pub const RESOURCE_EXHAUSTED: u8 = 8;
/// gRPC status code: the operation or encoding is not supported.
pub const UNIMPLEMENTED: u8 = 12;
/// gRPC status code: the request violates the protocol, or an internal error occurred.
pub const INTERNAL: u8 = 13;

/// The error status of a call. Clients show code and message to their users, so the messages are
/// those of grpc-go's server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorStatus {
    /// The gRPC status code.
    pub code: u8,
    /// The value of the `grpc-message` trailer, before percent-encoding.
    pub message: String,
}

impl ErrorStatus {
    pub(super) fn internal(message: impl Into<String>) -> ErrorStatus {
        ErrorStatus { code: INTERNAL, message: message.into() }
    }
}

/// Encodes a string for the `grpc-message` trailer: `%` and everything but printable ASCII is
/// escaped.
pub fn percent_encoded(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if (0x20..0x7f).contains(&byte) && byte != b'%' {
            out.push(byte as char);
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

/// Decodes the `grpc-message` trailer. Invalid UTF-8 is replaced.
pub fn percent_decoded(text: &[u8]) -> String {
    let digit = |at: usize| text.get(at).and_then(|byte| (*byte as char).to_digit(16));
    let mut out = Vec::with_capacity(text.len());
    let mut at = 0;
    while at < text.len() {
        // A `%` without two hexadecimal digits stays as it is.
        match (text[at], digit(at + 1), digit(at + 2)) {
            (b'%', Some(high), Some(low)) => {
                out.push((high * 16 + low) as u8);
                at += 3;
            }
            (byte, ..) => {
                out.push(byte);
                at += 1;
            }
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_round_trips() {
        for text in ["", "etcdserver: no leader", "100% öde\n%4", "%zz"] {
            let encoded = percent_encoded(text);
            assert!(encoded.bytes().all(|byte| (0x20..0x7f).contains(&byte)), "{encoded}");
            assert_eq!(percent_decoded(encoded.as_bytes()), text);
        }
        assert_eq!(
            percent_decoded(b"50% of %4"),
            "50% of %4",
            "some peers do not encode the message"
        );
    }
}
