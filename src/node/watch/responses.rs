//! Encoding of `WatchResponse`s.

use std::borrow::Cow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::encoding::wire::{Header, Writer, field_bytes, varint_len};

/// Allowance for the fields of a response other than its events.
const RESPONSE_OVERHEAD_BYTES: usize = 48;
/// Upper bound of the tag and length of an event.
const EVENT_PREFIX_BYTES: usize = 6;
/// Field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

/// Encodes a response. `rest` writes the fields from 3 on.
pub(super) fn encode_response(header: &Header, id: i64, rest: impl FnOnce(&mut Writer)) -> Bytes {
    let mut writer = Writer::default();
    writer.header(header);
    writer.int(2, id);
    rest(&mut writer);
    writer.finish()
}

/// Encodes event responses for many watchers. The shared header is encoded once.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct EventResponseEncoder {
    header: Header,
    /// `header`, encoded.
    head: Bytes,
    /// Encoded size at which a response is fragmented, if its watcher requested that.
    fragment_bytes: usize,
}

impl EventResponseEncoder {
    pub(super) fn new(header: &Header, fragment_bytes: usize) -> EventResponseEncoder {
        let mut writer = Writer::default();
        writer.header(header);
        EventResponseEncoder { header: *header, head: writer.finish(), fragment_bytes }
    }

    /// The encoder for a response after which its watcher still lacks the revision `unsent`. Some
    /// clients resume after the header's revision, so it must be an earlier one.
    pub(super) fn before(&self, unsent: Option<i64>) -> Cow<'_, EventResponseEncoder> {
        let Some(unsent) = unsent else { return Cow::Borrowed(self) };

        let header = Header { revision: unsent - 1, ..self.header };
        Cow::Owned(EventResponseEncoder::new(&header, self.fragment_bytes))
    }

    /// The total length of events at which a response is fragmented. `u64::MAX`, which is never
    /// reached, unless the watcher allows fragments (`may_split`).
    pub(super) fn event_bytes_max(&self, may_split: bool) -> u64 {
        let bytes = self.fragment_bytes.saturating_sub(RESPONSE_OVERHEAD_BYTES);
        if may_split { bytes as u64 } else { u64::MAX }
    }

    /// The fields of a response that precede its events.
    pub(super) fn head(&self, id: i64, is_fragment: bool) -> Bytes {
        self.response(id, &[], is_fragment)
    }

    /// An encoded event as a field of a response.
    pub(super) fn field(event: &[u8]) -> Bytes {
        let mut writer = Writer::with_capacity(field_bytes(event.len() as u64) as usize);
        writer.message(EVENTS_FIELD, event);
        writer.finish()
    }

    /// Passes the responses that carry these events to `emit`. There are none without events.
    pub(super) fn encode_fragments(
        &self,
        id: i64,
        may_split: bool,
        events: &[Bytes],
        mut emit: impl FnMut(Bytes),
    ) {
        // Unless the watcher allows fragments, a response has no size limit.
        let fragment_bytes = if may_split { self.fragment_bytes } else { usize::MAX };
        let mut rest = events;

        while !rest.is_empty() {
            let mut bytes = RESPONSE_OVERHEAD_BYTES;
            let fitting = rest.iter().take_while(|event| {
                bytes += event.len() + EVENT_PREFIX_BYTES;
                bytes < fragment_bytes
            });
            let take = fitting.count().max(1);

            let (fragment, left) = rest.split_at(take);
            let has_more = !left.is_empty();
            emit(self.response(id, fragment, has_more));
            rest = left;
        }
    }

    /// Encodes a response for the watcher `id`. `is_fragment` is true if more fragments follow.
    fn response(&self, id: i64, events: &[Bytes], is_fragment: bool) -> Bytes {
        let field = |value: u64| if value == 0 { 0 } else { 1 + varint_len(value) };
        let sizes = events.iter().map(|event| 1 + varint_len(event.len() as u64) + event.len());
        let len = self.head.len()
            + field(id.cast_unsigned())
            + field(u64::from(is_fragment))
            + sizes.sum::<usize>();

        // The capacity is exact, because `Bytes` needs a second allocation for a vector with spare
        // capacity.
        let mut writer = Writer::with_capacity(len);
        writer.raw(&self.head);
        writer.int(2, id);
        writer.bool(7, is_fragment);
        for event in events {
            writer.message(EVENTS_FIELD, event);
        }

        debug_assert_eq!(writer.len(), len, "the length of a response");
        writer.finish()
    }
}
