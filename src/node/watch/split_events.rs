//! Large events that are sent in several parts. All streams and all parts share one encoding.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// An event's main and sub revision, and whether its encoding has the previous value.
pub(super) type EventId = (i64, i64, bool);

/// Maximum number of cached events. Streams that read at different speeds are at different events.
/// The byte limit usually allows fewer.
const EVENTS_MAX: usize = 16;

/// The most recently encoded events, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SplitEvents {
    events: VecDeque<(EventId, Bytes)>,
}

impl SplitEvents {
    pub(super) fn get(&self, id: EventId) -> Option<Bytes> {
        self.events.iter().find(|(other, _)| *other == id).map(|(_, field)| field.clone())
    }

    pub(super) fn insert(&mut self, id: EventId, field: &Bytes) {
        if self.get(id).is_none() {
            self.events.push_back((id, field.clone()));
        }
    }

    pub(super) fn shrink_to(&mut self, bytes_max: usize) {
        let mut bytes: usize = self.events.iter().map(|(_, field)| field.len()).sum();
        while (bytes > bytes_max || self.events.len() > EVENTS_MAX)
            && let Some((_, oldest)) = self.events.pop_front()
        {
            bytes -= oldest.len();
        }
    }
}
