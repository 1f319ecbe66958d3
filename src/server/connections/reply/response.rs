//! The headers of gRPC responses.

use http::Response;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderValue};

/// Makes the response of a gRPC call, with its headers.
pub(crate) fn grpc_response<B>(body: B) -> Response<B> {
    // Without a capacity, the map would allocate six entries.
    let mut headers = HeaderMap::with_capacity(1);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response
}
