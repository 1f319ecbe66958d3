//! Responses of a watch stream that wait for previous values.
//!
//! One revision may delete thousands of keys, for example when the lease of Kubernetes events
//! expires. Their values are old and often not in the page cache. Reading them all in one turn
//! would stall the member for longer than an election timeout. So each turn reads a few, and later
//! responses of the stream queue up after them. As in etcd, a value that is compacted in the
//! meantime is omitted.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_mvcc::Event;

use crate::Error;
use crate::watch::events::EncodedEvent;
use crate::watch::responses::EventResponseEncoder;

/// Maximum number of unfinished responses per stream. Their sizes are unknown, so each may exceed
/// the stream's byte limit.
const UNFINISHED_MAX: usize = 8;
/// Minimum number of previous values read per step: a millisecond of disk time.
const READS_MIN: usize = 8;
/// A step reads one more value per this many pending ones, so that it keeps up with any rate of
/// deletions.
const WAITING_PER_READ: usize = 512;

/// Events for one watcher, of which the first are already encoded with their previous values.
#[derive(Debug)]
pub(super) struct UnfinishedResponse {
    pub(super) responses: EventResponseEncoder,
    pub(super) may_split: bool,
    pub(super) encoded: Vec<Bytes>,
    pub(super) left: VecDeque<Event>,
}

#[derive(Debug)]
pub(super) enum QueuedResponse {
    Encoded(Bytes),
    Unfinished(UnfinishedResponse),
}

/// Responses with the ids of their watchers, oldest first.
#[derive(Debug, Default)]
pub(super) struct Backlog(VecDeque<(i64, QueuedResponse)>);

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether another response may be added, given a limit on the total bytes.
    pub(super) fn has_capacity(&self, bytes_max: usize) -> bool {
        let bytes = self.0.iter().map(|(_, response)| match response {
            QueuedResponse::Encoded(response) => response.len(),
            QueuedResponse::Unfinished(_) => 0,
        });
        bytes.sum::<usize>() < bytes_max && self.unfinished().count() < UNFINISHED_MAX
    }

    pub(super) fn push(&mut self, id: i64, response: QueuedResponse) {
        if let QueuedResponse::Unfinished(UnfinishedResponse { left, .. }) = &response {
            let is_in_order = || left.iter().is_sorted_by_key(|event| event.revision);
            debug_assert!(is_in_order(), "events of watcher {id} are out of order: {left:?}");
        }
        self.0.push_back((id, response));
    }

    /// Drops the responses to one watcher.
    pub(super) fn remove_watcher(&mut self, id: i64) {
        self.0.retain(|(other, _)| *other != id);
    }

    /// Encodes a few more events. Returns the responses that can now be sent.
    pub(super) fn step(
        &mut self,
        encode: impl Fn(EncodedEvent) -> Result<Bytes, Error>,
    ) -> Result<Vec<Bytes>, Error> {
        let waiting: usize = self.unfinished().map(|response| response.left.len()).sum();
        let mut reads = READS_MIN + waiting / WAITING_PER_READ;
        let mut done = Vec::new();
        while let Some((id, response)) = self.0.front_mut() {
            match response {
                QueuedResponse::Encoded(response) => done.push(response.clone()),
                QueuedResponse::Unfinished(UnfinishedResponse {
                    responses,
                    may_split,
                    encoded,
                    left,
                }) => {
                    for event in left.drain(..reads.min(left.len())) {
                        encoded.push(encode(EncodedEvent::new(event))?);
                        reads -= 1;
                    }
                    if !left.is_empty() {
                        assert!(
                            reads == 0,
                            "{} events wait, with {reads} reads to spare",
                            left.len()
                        );
                        break;
                    }
                    responses
                        .encode_fragments(*id, *may_split, encoded, |response| done.push(response));
                }
            }
            self.0.pop_front();
        }
        Ok(done)
    }

    fn unfinished(&self) -> impl Iterator<Item = &UnfinishedResponse> {
        self.0.iter().filter_map(|(_, response)| match response {
            QueuedResponse::Unfinished(response) => Some(response),
            QueuedResponse::Encoded(_) => None,
        })
    }
}
