//! Short ranges that any thread with access to the node can read between two turns. A linearizable
//! range needs a turn only for its read barrier, [`Method::Barrier`].
//!
//! [`Method::Barrier`]: crate::Method::Barrier

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyRange, RangeRequest};
use norn_proto::etcdserverpb as pb;

use super::Node;
use crate::Error;
use crate::encoding::convert::{self, decode};
use crate::large_reads::{Read, at_once_limits, read_range};

/// Bytes of values that [`ShortRange::try_serve`] reads at most.
const BYTES_MAX: Knob<usize> = Knob::new(1 << 20, 100..=4_000);

/// A range that needs no turn of its own.
#[derive(Clone, Debug)]
pub struct ShortRange {
    request: RangeRequest,
    is_linearizable: bool,
}

impl ShortRange {
    /// Decodes a `RangeRequest`. `None` if it is malformed; a turn then reports the error.
    pub fn decode(body: Bytes) -> Option<ShortRange> {
        let message: pb::RangeRequest = decode(body).ok()?;
        let request = convert::range_request(&message).ok()?;
        Some(ShortRange { request, is_linearizable: !message.serializable })
    }

    /// Whether a read barrier must complete between the request and its response.
    pub fn is_linearizable(&self) -> bool {
        self.is_linearizable
    }

    /// Whether the range reads a single key, and is therefore fast.
    pub fn is_single_key(&self) -> bool {
        matches!(self.request.range, KeyRange::Key(_))
    }

    /// Serves the range from the current state. `None` if it needs a turn: the range is large, a
    /// value is not in the page cache, permissions must be checked, or this member is a learner or
    /// has failed.
    pub fn try_serve(&self, node: &Node) -> Option<Result<Bytes, Error>> {
        // A single value needs no byte limit, because the request size limit bounds it.
        let bytes_max = if self.is_single_key() { usize::MAX } else { BYTES_MAX.get() };
        self.try_serve_within(node, bytes_max)
    }

    /// Like [`ShortRange::try_serve`], but also `None` if the values exceed `bytes_max`.
    pub fn try_serve_within(&self, node: &Node, bytes_max: usize) -> Option<Result<Bytes, Error>> {
        let state = &node.state;
        let is_voter = state.members.member(state.id.0).is_some_and(|member| !member.is_learner);
        if node.turn.is_failed || !is_voter || state.auth.is_enabled() {
            return None;
        }

        match read_range(&state.view(), &self.request, at_once_limits(bytes_max)) {
            Ok(Read::Complete(reply)) => Some(Ok(reply)),
            Ok(Read::Unread(_)) | Err(Error::Storage(_)) => None,
            Err(error) => Some(Err(error)),
        }
    }
}
