//! Keeps the events of one large revision from one catch-up step to the next.
//!
//! A step feeds only as many watchers as their stream can take. If each step read and sorted the
//! revision again, the time would grow with the product of its events and its watchers.

use bytes::Bytes;
use norn_mvcc::Event;
use norn_words::{Codec, DecodeError};

use super::events::EncodedEvent;
use crate::Time;

#[derive(Debug)]
pub(super) struct LargeRevision {
    /// None has an encoding: previous values may be far larger than the revision itself.
    pub(super) events: Vec<EncodedEvent>,
    /// Indexes of `events` in order of key.
    pub(super) by_key: Vec<usize>,
    /// When a step last used it.
    pub(super) used_at: Time,
}

impl LargeRevision {
    pub(super) fn main(&self) -> Option<i64> {
        self.events.first().map(|first| first.event.revision.main)
    }
}

impl Codec for LargeRevision {
    fn put(&self, out: &mut Vec<u8>) {
        let fields = |encoded: &EncodedEvent| {
            let Event { revision, tombstone, is_create, key, kv } = encoded.event.clone();
            (revision, (tombstone, is_create), (key, kv))
        };

        self.events.iter().map(fields).collect::<Vec<_>>().put(out);
        self.by_key.put(out);
        self.used_at.put(out);
    }

    fn take(from: &mut Bytes) -> Result<Self, DecodeError> {
        let event = |(revision, (tombstone, is_create), (key, kv))| {
            EncodedEvent::new(Event { revision, tombstone, is_create, key, kv })
        };

        let events = Vec::take(from)?.into_iter().map(event).collect();
        Ok(LargeRevision { events, by_key: Codec::take(from)?, used_at: Codec::take(from)? })
    }
}
