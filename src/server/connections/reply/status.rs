//! The final status of a call.

use http::HeaderMap;
use http::header::HeaderValue;
use norn_grpc::call::ErrorStatus;
use norn_grpc::call::status::{percent_decoded, percent_encoded};
use norn_node::{Code, Error};

/// A gRPC code with its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: u8,
    pub message: String,
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        Status { code: error.code() as u8, message: error.to_string() }
    }
}

impl From<ErrorStatus> for Status {
    fn from(ErrorStatus { code, message }: ErrorStatus) -> Status {
        Status { code, message }
    }
}

impl Status {
    pub(crate) const OK: Status = Status { code: 0, message: String::new() };

    pub fn new(code: Code, message: impl Into<String>) -> Status {
        Status { code: code as u8, message: message.into() }
    }

    /// Reads the status from the trailers of a response. `None`: there is none.
    pub(crate) fn from_trailers(trailers: &HeaderMap) -> Option<Status> {
        let code = trailers.get("grpc-status")?.to_str().ok()?.parse().ok()?;
        let message =
            trailers.get("grpc-message").map(|message| percent_decoded(message.as_bytes()));
        Some(Status { code, message: message.unwrap_or_default() })
    }

    pub(crate) fn trailers(&self) -> HeaderMap {
        let mut trailers = HeaderMap::with_capacity(2);
        trailers.insert("grpc-status", HeaderValue::from(u16::from(self.code)));
        if !self.message.is_empty()
            && let Ok(message) = HeaderValue::from_str(&percent_encoded(&self.message))
        {
            trailers.insert("grpc-message", message);
        }
        trailers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_round_trips_through_trailers() {
        for message in ["", "etcdserver: no leader", "100% öde\n%4"] {
            let status = Status::new(Code::Unavailable, message);
            assert_eq!(Status::from_trailers(&status.trailers()), Some(status));
        }
        assert_eq!(Status::from_trailers(&HeaderMap::new()), None);
    }
}
