//! Encoding of `WatchResponse`s.

use bytes::Bytes;

use crate::wire::{Header, Writer, varint_len};

/// Allowance for the fields of a response other than its events.
const BESIDE_EVENTS: usize = 48;

/// Encodes a response. `rest` writes the fields from 3 on.
pub(super) fn respond(header: &Header, id: i64, rest: impl FnOnce(&mut Writer)) -> Bytes {
    let mut w = Writer::default();
    w.header(header);
    w.int(2, id);
    rest(&mut w);
    w.finish()
}

/// Encodes event responses for many watchers. The shared header is encoded once.
#[derive(Clone, Debug)]
pub(super) struct EventResponses {
    head: Bytes,
    /// Encoded size at which a response is fragmented, if its watcher asked for that.
    fragment_bytes: usize,
}

impl EventResponses {
    pub(super) fn new(header: &Header, fragment_bytes: usize) -> EventResponses {
        let mut w = Writer::default();
        w.header(header);
        EventResponses { head: w.finish(), fragment_bytes }
    }

    /// Passes the responses that carry these events to `emit`. There are none without events.
    pub(super) fn each(
        &self,
        id: i64,
        may_split: bool,
        events: &[Bytes],
        mut give: impl FnMut(Bytes),
    ) {
        let fragment_bytes = if may_split { self.fragment_bytes } else { usize::MAX };
        let mut rest = events;
        while !rest.is_empty() {
            let mut bytes = BESIDE_EVENTS;
            let fitting = rest.iter().take_while(|event| {
                bytes += event.len() + 6;
                bytes < fragment_bytes
            });
            let take = fitting.count().max(1);
            let (piece, left) = rest.split_at(take);
            let goes_on = !left.is_empty();
            give(self.response(id, piece, goes_on));
            rest = left;
        }
    }

    fn response(&self, id: i64, events: &[Bytes], is_fragment: bool) -> Bytes {
        let field = |value: u64| if value == 0 { 0 } else { 1 + varint_len(value) };
        let told = events.iter().map(|event| 1 + varint_len(event.len() as u64) + event.len());
        let len = self.head.len()
            + field(id.cast_unsigned())
            + field(u64::from(is_fragment))
            + told.sum::<usize>();
        // The capacity is exact, because `Bytes` needs a second allocation for a vector with spare
        // capacity.
        let mut w = Writer::with_capacity(len);
        w.raw(&self.head);
        w.int(2, id);
        w.bool(7, is_fragment);
        for event in events {
            w.message(11, event);
        }
        debug_assert_eq!(w.len(), len, "the length of a response");
        w.finish()
    }
}
