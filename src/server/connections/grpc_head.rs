//! Checks the HTTP method and the content type of a gRPC request, as grpc-go's server does.

use http::StatusCode;
use norn_go::quote;
use norn_grpc::RequestHead;
use norn_node::Code;

use super::http2_stream::{Responder, send_http_status};
use super::reply::Status;

/// Why a request is not a gRPC call.
#[derive(Debug)]
pub(crate) struct InvalidHead {
    http_status: StatusCode,
    status: Status,
}

impl InvalidHead {
    /// The rejection of a header that cannot be parsed.
    pub(crate) fn malformed(status: Status) -> InvalidHead {
        InvalidHead { http_status: StatusCode::BAD_REQUEST, status }
    }

    pub(crate) fn send(&self, respond: Responder) {
        send_http_status(respond, self.http_status, &self.status);
    }
}

/// Accepts a POST of `application/grpc`, with or without a subtype or parameters.
pub(crate) fn check(head: &RequestHead) -> Result<(), InvalidHead> {
    let content_type = head.get(b"content-type").unwrap_or_default();
    if !matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..])) {
        let text = format!("invalid gRPC request content-type {}", quote(content_type));
        let status = Status::new(Code::InvalidArgument, text);
        return Err(InvalidHead { http_status: StatusCode::UNSUPPORTED_MEDIA_TYPE, status });
    }

    if head.method() != b"POST" {
        let method = quote(head.method());
        let text = format!("Received a HEADERS frame with :method {method} which should be POST");
        let status = Status::new(Code::Internal, text);
        return Err(InvalidHead { http_status: StatusCode::METHOD_NOT_ALLOWED, status });
    }
    Ok(())
}
