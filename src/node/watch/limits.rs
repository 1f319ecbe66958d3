//! Limits on what is buffered for slow watchers.

use serde::{Deserialize, Serialize};

/// Maximum number of responses per stream that the connection has not consumed. Beyond it, the
/// stream's watchers fall back to reading history. The parts of one large response count
/// separately, so a stream can hold twice as many.
pub const RESPONSES_IN_FLIGHT_MAX: usize = 128;

/// Limits on what is buffered for the watchers of one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchLimits {
    /// Responses in flight: see [`RESPONSES_IN_FLIGHT_MAX`].
    pub responses_in_flight: usize,
    /// Bytes of those responses; the last one may exceed the limit. etcd has no such limit. It
    /// bounds the cost of a client that has stopped reading, and allows 80 MB/s at a round-trip
    /// time of 200 ms. All streams together hold at most three times as much, plus 16 KiB each.
    pub bytes_in_flight: usize,
    /// Distinct revisions in one catch-up response.
    pub catch_up_revisions: usize,
    /// Bytes of history read per catch-up step; the last transaction may exceed the limit. etcd has
    /// no such limit, and its clients may rely on ten 1 MB values in one response.
    pub catch_up_bytes: usize,
}

impl Default for WatchLimits {
    fn default() -> WatchLimits {
        // The number of revisions is etcd's.
        WatchLimits {
            responses_in_flight: RESPONSES_IN_FLIGHT_MAX,
            bytes_in_flight: 16 << 20,
            catch_up_revisions: 1000,
            catch_up_bytes: 16 << 20,
        }
    }
}
