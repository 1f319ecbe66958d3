//! Short ranges that any thread with access to the node can read between two turns. A linearizable
//! one only needs a turn for its read barrier, [`Method::Barrier`].
//!
//! [`Method::Barrier`]: crate::Method::Barrier

use bytes::Bytes;
use norn_mvcc::{KeyRange, RangeRequest, Store};
use norn_proto::etcdserverpb as pb;

use super::Node;
use crate::convert::{self, decode};
use crate::reads::long::{FIRST_RECORDS, RangeStart, start_response};
use crate::{Error, Reader};

/// A range that needs no turn of its own.
#[derive(Clone, Debug)]
pub struct ShortRange {
    request: RangeRequest,
    is_linearizable: bool,
}

impl ShortRange {
    /// Decodes a `RangeRequest`. `None` if it is malformed; a turn then reports the error.
    pub fn decode(body: Bytes) -> Option<ShortRange> {
        let r: pb::RangeRequest = decode(body).ok()?;
        let request = convert::range_request(&r).ok()?;
        Some(ShortRange { request, is_linearizable: !r.serializable })
    }

    /// Whether a read barrier must complete between the request and its response.
    pub fn is_linearizable(&self) -> bool {
        self.is_linearizable
    }

    /// Whether it reads a single key, and is therefore fast.
    pub fn is_single_key(&self) -> bool {
        matches!(self.request.range, KeyRange::Key(_))
    }

    /// Serves the range from the current state. `None` if it needs a turn: the range is long,
    /// permissions must be checked, or this member is a learner or has failed.
    pub fn try_serve<R: Reader>(&self, node: &Node<R>) -> Option<Result<Bytes, Error>> {
        let state = &node.state;
        let is_voter = state.members.member(state.id.0).is_some_and(|member| !member.is_learner);
        let is_for_turn = node.turn.is_failed
            || !is_voter
            || state.auth.is_enabled()
            || self.is_known_to_be_long(&state.store);
        if is_for_turn {
            return None;
        }
        match start_response(&state.view(), &self.request, FIRST_RECORDS + 1) {
            Ok(RangeStart::Complete(reply)) => Some(Ok(reply)),
            Ok(RangeStart::Partial(_)) | Err(Error::Storage(_)) => None,
            Err(error) => Some(Err(error)),
        }
    }

    /// Whether the range has so many keys that starting to read it here is pointless.
    fn is_known_to_be_long(&self, store: &Store) -> bool {
        let RangeRequest { range, limit, count_only, .. } = &self.request;
        let is_limited = (1..=FIRST_RECORDS as i64).contains(limit);
        !self.is_single_key()
            && !is_limited
            && !count_only
            && store.index().count_live(range) > FIRST_RECORDS
    }
}
