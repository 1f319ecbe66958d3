//! The status of a gRPC call: a code and a message.

use std::fmt;

use http::{HeaderMap, StatusCode};

/// gRPC status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Code {
    /// Success.
    Ok = 0,
    /// The call was canceled.
    Canceled = 1,
    /// An error that fits no other code.
    Unknown = 2,
    /// The request is invalid, whatever the server's state.
    InvalidArgument = 3,
    /// The deadline expired. The request may still have taken effect.
    DeadlineExceeded = 4,
    /// A lease, member or other entity does not exist.
    NotFound = 5,
    /// The entity to create exists already.
    AlreadyExists = 6,
    /// The user lacks the permission.
    PermissionDenied = 7,
    /// A quota, size limit or rate limit is exceeded.
    ResourceExhausted = 8,
    /// The server's state does not allow the request.
    FailedPrecondition = 9,
    /// The call was aborted, typically by a conflict.
    Aborted = 10,
    /// A value is out of range, such as a compacted or future revision.
    OutOfRange = 11,
    /// The server does not implement the method.
    Unimplemented = 12,
    /// An internal or protocol error.
    Internal = 13,
    /// A transient failure, such as a missing leader or a broken connection.
    Unavailable = 14,
    /// Data is corrupt or lost.
    DataLoss = 15,
    /// The credentials or the auth token are invalid.
    Unauthenticated = 16,
}

impl Code {
    const ALL: [Code; 17] = [
        Code::Ok,
        Code::Canceled,
        Code::Unknown,
        Code::InvalidArgument,
        Code::DeadlineExceeded,
        Code::NotFound,
        Code::AlreadyExists,
        Code::PermissionDenied,
        Code::ResourceExhausted,
        Code::FailedPrecondition,
        Code::Aborted,
        Code::OutOfRange,
        Code::Unimplemented,
        Code::Internal,
        Code::Unavailable,
        Code::DataLoss,
        Code::Unauthenticated,
    ];

    /// Converts a numeric code. Unrecognized numbers become [`Code::Unknown`].
    pub fn from_number(number: usize) -> Code {
        Code::ALL.get(number).copied().unwrap_or(Code::Unknown)
    }
}

/// The status of a call, received from the server or produced by the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The gRPC status code.
    pub code: Code,
    /// The error message, such as `etcdserver: no leader`.
    pub message: String,
}

impl Status {
    /// Creates a status.
    pub fn new(code: Code, message: impl Into<String>) -> Status {
        Status { code, message: message.into() }
    }

    /// Parses the status from headers or trailers, if they have one.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Status> {
        let number = headers.get("grpc-status")?.to_str().ok().and_then(|text| text.parse().ok());
        let message = headers.get("grpc-message").map_or(&b""[..], |text| text.as_bytes());
        Some(Status::new(number.map_or(Code::Unknown, Code::from_number), percent_decode(message)))
    }

    /// Maps a non-gRPC response, such as a proxy's, to a status.
    pub(crate) fn from_http(status: StatusCode) -> Status {
        let code = match status.as_u16() {
            400 => Code::Internal,
            401 => Code::Unauthenticated,
            403 => Code::PermissionDenied,
            404 => Code::Unimplemented,
            429 | 502 | 503 | 504 => Code::Unavailable,
            _ => Code::Unknown,
        };
        let text = "unexpected HTTP status code received from server";
        Status::new(code, format!("{text}: {status}"))
    }
}

impl std::error::Error for Status {}

/// Matches grpc-go's format.
impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {:?} desc = {}", self.code, self.message)
    }
}

/// Decodes a `grpc-message` header, which is percent-encoded.
fn percent_decode(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    norn_go::urls::percent_decode(&text).unwrap_or_else(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_message_is_percent_decoded() {
        for (escaped, text) in
            [("a b", "a b"), ("%C3%A4%0a", "ä\n"), ("100%", "100%"), ("%zz", "%zz")]
        {
            assert_eq!(percent_decode(escaped.as_bytes()), text);
        }
    }
}
