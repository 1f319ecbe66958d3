//! The responses of a watch stream that wait behind a [`StreamedResponse`].

use std::collections::VecDeque;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::streamed::StreamedResponse;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum QueuedResponse {
    Encoded(Bytes),
    Streamed(Box<StreamedResponse>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Backlog {
    /// Responses with the ids of their watchers, oldest first.
    queue: VecDeque<(i64, QueuedResponse)>,
    /// Responses to create and cancel requests. They wait only for the response that has begun.
    replies: Vec<Bytes>,
    /// Total length of the encoded responses in `queue` and `replies`.
    bytes: usize,
}

impl Backlog {
    pub(super) fn len(&self) -> usize {
        self.queue.len() + self.replies.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, id: i64, response: QueuedResponse) {
        if let QueuedResponse::Encoded(encoded) = &response {
            self.bytes += encoded.len();
        }
        self.queue.push_back((id, response));
    }

    /// Whether a response is partly sent, so that nothing else may be.
    pub(super) fn has_begun(&self) -> bool {
        matches!(self.queue.front(), Some((_, QueuedResponse::Streamed(first))) if first.has_begun())
    }

    /// Holds the response to a request until the response that has begun is complete.
    pub(super) fn push_reply(&mut self, reply: Bytes) {
        assert!(self.has_begun(), "a reply waits for nothing");
        self.bytes += reply.len();
        self.replies.push(reply);
    }

    /// Drops the responses to one watcher, except one that has begun.
    pub(super) fn remove_watcher(&mut self, id: i64) {
        let mut keeps_next = self.has_begun();

        self.queue.retain(|(other, response)| {
            let is_kept = keeps_next || *other != id;
            keeps_next = false;

            if !is_kept && let QueuedResponse::Encoded(encoded) = response {
                self.bytes -= encoded.len();
            }
            is_kept
        });
    }

    /// The oldest response, if it is streamed, with the id of its watcher.
    pub(super) fn first_streamed(&mut self) -> Option<(i64, &mut StreamedResponse)> {
        match self.queue.front_mut()? {
            (id, QueuedResponse::Streamed(first)) => Some((*id, first)),
            (_, QueuedResponse::Encoded(_)) => None,
        }
    }

    /// Removes the oldest response, which is streamed and complete.
    pub(super) fn complete_first(&mut self) {
        let first = self.queue.pop_front();
        assert!(matches!(first, Some((_, QueuedResponse::Streamed(_)))), "{first:?} is complete");
    }

    /// Removes and returns the responses that no longer wait for a streamed one.
    pub(super) fn take_sendable(&mut self) -> Vec<Bytes> {
        if self.has_begun() {
            return Vec::new();
        }

        let mut sendable = std::mem::take(&mut self.replies);
        while let Some((_, QueuedResponse::Encoded(encoded))) = self.queue.front() {
            sendable.push(encoded.clone());
            self.queue.pop_front();
        }

        self.bytes -= sendable.iter().map(Bytes::len).sum::<usize>();
        debug_assert!(
            self.bytes == 0 || !self.is_empty(),
            "{} bytes without a response",
            self.bytes
        );
        sendable
    }

    /// The oldest revision whose records are still to be read.
    pub(super) fn oldest_main(&self) -> Option<i64> {
        let streamed = self.queue.iter().filter_map(|(_, response)| match response {
            QueuedResponse::Streamed(streamed) => Some(streamed.oldest_main()),
            QueuedResponse::Encoded(_) => None,
        });
        streamed.min()
    }
}
