//! Large range responses, which a server reads in chunks. The member's state may change between
//! chunks.

use bytes::Bytes;
use norn_harness::panics;
use norn_node::{CallId, Error, LargeRange, NodeInput, RangeStep};

use super::{ScheduledEvent, World};

/// Time between two chunks for a fast client, in microseconds: only the server's own delay.
const PAUSE_US: u64 = 300;
/// The same for a slow client, which is one in `SLOW_ONE_IN`. Long enough for compactions to happen
/// in between.
const SLOW_PAUSE_US: u64 = 100_000;
const SLOW_ONE_IN: u64 = 4;

pub(super) struct LargeRead {
    pub(super) call_id: CallId,
    pub(super) chunks: LargeRange,
    pub(super) read: Vec<u8>,
}

/// Whether the client of a call reads slowly during the fault phase.
fn is_slow(call_id: CallId) -> bool {
    call_id.0.is_multiple_of(SLOW_ONE_IN)
}

impl World {
    pub(super) fn schedule_range_chunk(&mut self, node: usize, range: LargeRead) {
        let incarnation = self.members[node].incarnation;
        let range = Box::new(range);
        let is_slow = is_slow(range.call_id) && !self.is_healed;
        let pause = self.rng.heavy_tailed(if is_slow { SLOW_PAUSE_US } else { PAUSE_US });
        self.schedule(pause, ScheduledEvent::Read { node, incarnation, range });
    }

    pub(super) fn read_range_chunk(&mut self, node: usize, mut range: LargeRead) {
        let member = &self.members[node];
        let Some(host) = &member.host else { return };
        if member.paused_until > self.now || self.holds_readers {
            return self.schedule_range_chunk(node, range);
        }

        let chunk = match panics::catch(|| range.chunks.next(host.node())) {
            Ok(chunk) => chunk,
            Err(message) => return self.on_panic(node, "in a large range response", &message),
        };

        let result = match chunk {
            Ok(RangeStep::Pending | RangeStep::Length(_)) => {
                return self.schedule_range_chunk(node, range);
            }
            Ok(RangeStep::Bytes(bytes)) => {
                range.read.extend_from_slice(&bytes);
                return self.schedule_range_chunk(node, range);
            }
            Ok(RangeStep::Done) => Ok(Bytes::from(range.read)),
            Err(Error::Storage(reason)) => {
                self.turn(node, NodeInput::Fail { reason: reason.clone() });
                Err(Error::Storage(reason))
            }
            Err(error) => Err(error),
        };
        self.on_reply(node, range.call_id, result);
    }
}
