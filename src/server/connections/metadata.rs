//! A call's metadata, independent of the protocol.

use http::{HeaderMap, HeaderValue};
use norn_grpc::RequestHead;

/// Marks a call that is made for somebody else, so that the certificate of its connection names no
/// user. etcd's JSON gateway marks its calls in this way, and etcd obeys it from any caller.
pub(crate) const FORWARDED_MARKER: &str = "grpcgateway-accept";

pub trait Metadata {
    /// The first value with this name. The name is in lower case.
    fn value(&self, name: &str) -> Option<&[u8]>;

    /// The first value with this name, if it is printable ASCII.
    fn text(&self, name: &str) -> Option<&str> {
        let value = self.value(name)?;
        if !value.iter().all(|byte| matches!(byte, b'\t' | b' '..=b'~')) {
            return None;
        }

        std::str::from_utf8(value).ok()
    }
}

impl Metadata for HeaderMap {
    fn value(&self, name: &str) -> Option<&[u8]> {
        self.get(name).map(HeaderValue::as_bytes)
    }
}

impl Metadata for RequestHead {
    fn value(&self, name: &str) -> Option<&[u8]> {
        self.get(name.as_bytes())
    }
}
