//! The protocol that resumes the transfer of a snapshot between Norn members.
//!
//! 1. The leader sends etcd's request, and names the transfer in [`TRANSFER_HEADER`]. etcd and
//!    earlier releases ignore that. A Norn member keeps what it has received if the transfer
//!    breaks, also across a restart.
//! 2. After a failure, the leader polls [`TransferId::path`]. Status 200 means that the member has
//!    a part, 409 that it is starting, and 503 that it has not noticed the failure yet. Any other
//!    status ends the transfer.
//! 3. The leader posts the rest to that path, from a [`Position`] that is well before the last byte
//!    that it has sent. The member first compares its part with the checksum of that position.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use http::HeaderMap;
use http::request::Builder;
use norn_knobs::Knob;

pub(crate) const PATH_PREFIX: &str = "/norn/transfers/";
pub(crate) const TRANSFER_HEADER: &str = "X-Norn-Transfer";
const OFFSET_HEADER: &str = "X-Norn-Offset";
const CHECKSUM_HEADER: &str = "X-Norn-Checksum";

/// How long a leader waits for the member. That covers the restart of a container, and meanwhile
/// the leader reclaims no disk space.
const RESUME_TIMEOUT_MS: Knob<u64> = Knob::new(60_000, 200..=5_000);

pub(crate) fn resume_timeout() -> Duration {
    Duration::from_millis(RESUME_TIMEOUT_MS.get())
}

/// The random name of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TransferId(pub(crate) u64);

impl TransferId {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<TransferId> {
        parse_header(headers, TRANSFER_HEADER)
    }

    pub(crate) fn path(self) -> String {
        format!("{PATH_PREFIX}{self}")
    }
}

impl fmt::Display for TransferId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for TransferId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<TransferId, Self::Err> {
        u64::from_str_radix(text, 16).map(TransferId)
    }
}

/// An offset in a database, with the CRC-32C of all bytes before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) offset: u64,
    pub(crate) checksum: u32,
}

impl Position {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Position> {
        let offset = parse_header(headers, OFFSET_HEADER)?;
        let checksum = parse_header(headers, CHECKSUM_HEADER)?;

        Some(Position { offset, checksum })
    }

    pub(crate) fn add_headers(self, request: Builder) -> Builder {
        request.header(OFFSET_HEADER, self.offset).header(CHECKSUM_HEADER, self.checksum)
    }

    pub(crate) fn advance(&mut self, bytes: &[u8]) {
        self.offset += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
    }
}

fn parse_header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}
