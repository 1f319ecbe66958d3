//! Status of a gRPC call: a code and a text.

use std::fmt;

use http::{HeaderMap, StatusCode};

/// Codes of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Code {
    Ok = 0,
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    Aborted = 10,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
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

    /// Codes that gRPC does not know count as [`Code::Unknown`].
    pub fn from_number(number: usize) -> Code {
        Code::ALL.get(number).copied().unwrap_or(Code::Unknown)
    }
}

/// The end of a call, in the server's words or in ours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: String,
}

impl Status {
    pub fn new(code: Code, message: impl Into<String>) -> Status {
        Status { code, message: message.into() }
    }

    /// The status in headers or trailers. `None`: there is none.
    pub(crate) fn said_in(headers: &HeaderMap) -> Option<Status> {
        let number = headers.get("grpc-status")?.to_str().ok().and_then(|text| text.parse().ok());
        let message = headers.get("grpc-message").map_or(&b""[..], |text| text.as_bytes());
        Some(Status::new(number.map_or(Code::Unknown, Code::from_number), unescaped(message)))
    }

    /// The status of an answer that is not gRPC: a proxy on the way, or a port of something else.
    pub(crate) fn of_http(status: StatusCode) -> Status {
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

/// The text is that of Go's gRPC.
impl std::error::Error for Status {}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {:?} desc = {}", self.code, self.message)
    }
}

/// Decodes a message. gRPC writes bytes beyond printable ASCII as URLs do.
fn unescaped(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    norn_go::urls::unescaped(&text).unwrap_or_else(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_read_with_its_escapes() {
        for (escaped, text) in
            [("a b", "a b"), ("%C3%A4%0a", "ä\n"), ("100%", "100%"), ("%zz", "%zz")]
        {
            assert_eq!(unescaped(escaped.as_bytes()), text);
        }
    }
}
