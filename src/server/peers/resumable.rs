//! The protocol that sends a large snapshot between Norn members, as segments.
//!
//! 1. A member that accepts segments says so in [`ACCEPTS_SEGMENTS`], in each of its requests. Any
//!    other member gets a database, in etcd's request.
//! 2. The leader posts to the transfer's [`path`]. The body has the raft message and the list of
//!    segments, each after its length in 8 bytes. The segments follow, and then the CRC-32C of all
//!    their bytes. The member keeps what it has received if the request breaks, also across a
//!    restart.
//! 3. While it posts, the leader gets that path whenever its window is full. The response
//!    [acknowledges](acknowledgement) the bytes that have arrived. So the leader retains all that
//!    the member lacks, however much the kernels and proxies between them buffer.
//! 4. After a failure, the leader polls that path. Status 200 means that the member has a part, 409
//!    that it is starting, and 202 that it has not noticed the failure yet. A server error may
//!    be a proxy's. Any other status ends the transfer.
//! 5. The leader posts again, and skips the segments' bytes up to a position shortly before the
//!    last acknowledged byte. The member first compares its part with the checksum of that
//!    position.

use std::str::FromStr;
use std::time::Duration;

use http::HeaderMap;
use http::request::Builder;
use norn_knobs::Knob;
use norn_storage::revlog::{TransferId, TransferPosition};

pub(crate) const PATH_PREFIX: &str = "/norn/segments/";
pub(crate) const ACCEPTS_SEGMENTS: &str = "X-Norn-Accepts-Segments";
const ACKNOWLEDGEMENT_PREFIX: &str = "bytes received: ";
const OFFSET_HEADER: &str = "X-Norn-Offset";
const CHECKSUM_HEADER: &str = "X-Norn-Checksum";

/// How long a leader waits for the member. That covers the restart of a container, and meanwhile
/// the leader reclaims no disk space.
const RESUME_TIMEOUT_MS: Knob<u64> = Knob::new(60_000, 200..=5_000);

pub(crate) fn resume_timeout() -> Duration {
    Duration::from_millis(RESUME_TIMEOUT_MS.get())
}

pub(crate) fn path(id: TransferId) -> String {
    format!("{PATH_PREFIX}{id}")
}

/// The body of a response that acknowledges the bytes before `offset`. Norn 0.4 sends none.
pub(crate) fn acknowledgement(offset: u64) -> String {
    format!("{ACKNOWLEDGEMENT_PREFIX}{offset}\n")
}

pub(crate) fn parse_acknowledgement(body: &[u8]) -> Option<u64> {
    str::from_utf8(body).ok()?.strip_prefix(ACKNOWLEDGEMENT_PREFIX)?.trim_end().parse().ok()
}

/// The position from which a request continues its transfer.
pub(crate) fn parse_position(headers: &HeaderMap) -> Option<TransferPosition> {
    let offset = parse_header(headers, OFFSET_HEADER)?;
    let checksum = parse_header(headers, CHECKSUM_HEADER)?;

    Some(TransferPosition::new(offset, checksum))
}

pub(crate) fn add_position(request: Builder, start: TransferPosition) -> Builder {
    request.header(OFFSET_HEADER, start.offset).header(CHECKSUM_HEADER, start.checksum)
}

fn parse_header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}
