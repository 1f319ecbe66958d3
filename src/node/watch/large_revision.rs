//! Keeps the events of one large revision from one catch-up step to the next.
//!
//! A step feeds only as many watchers as their stream can take. If each step read and sorted the
//! revision again, the time would grow with the product of its events and its watchers.

use serde::{Deserialize, Serialize};

use super::events::EncodedEvent;
use crate::Time;

#[derive(Debug, Serialize, Deserialize)]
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
