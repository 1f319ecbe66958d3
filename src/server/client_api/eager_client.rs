//! Distinguishes a gRPC channel from an HTTP/2 client that only wants one response.
//!
//! A channel waits for the server's SETTINGS, and then counts the member as ready. Probes send
//! their request right after the preface (RFC 9113, section 3.4), and `norn-client` sends a PING.
//! That client fails over by itself when a member rejects a call.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::platform::runtime::time;

/// Time for the request to follow the preface. It takes no round trip.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);
/// Bytes before the request. The preface and the first settings have less than a hundred.
const PRELUDE_BYTES_MAX: usize = 4 << 10;
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;
const PING_FRAME: u8 = 6;

/// Whether the client sends a request or a PING before it has received anything. `read` holds the
/// bytes that were read from the connection, and gets those that this function reads.
pub(super) async fn sends_request_first(
    wire: &mut (impl AsyncRead + Unpin),
    read: &mut Vec<u8>,
) -> bool {
    let request = async {
        while !has_request(read) {
            if read.len() > PRELUDE_BYTES_MAX || !matches!(wire.read_buf(read).await, Ok(1..)) {
                return false;
            }
        }
        true
    };
    time::timeout(REQUEST_TIMEOUT, request).await.unwrap_or(false)
}

/// Whether a HEADERS or PING frame follows the preface. A frame begins with three bytes of length,
/// and its type.
fn has_request(bytes: &[u8]) -> bool {
    let mut at = PREFACE_BYTES;
    while let Some([len_high, len_middle, len_low, kind, ..]) = bytes.get(at..) {
        if matches!(*kind, HEADERS_FRAME | PING_FRAME) {
            return true;
        }
        at +=
            FRAME_HEADER_BYTES + u32::from_be_bytes([0, *len_high, *len_middle, *len_low]) as usize;
    }
    false
}
