//! Delivers a batch of events to several watchers. Each event is encoded only once.

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{KeyRange, Store, Values};

use super::backlog::QueuedResponse;
use super::events::{CATCH_UP_RECORDS_MAX, EncodedEvent, has_previous_state};
use super::large_revision::LargeRevision;
use super::responses::EventResponseEncoder;
use super::stream::{Outbox, StreamResponses, Watcher, WatcherId};
use super::streamed::StreamedResponse;
use crate::{Error, Time};

/// The previous values of one revision that are read at once, as a fraction of the revisions of a
/// catch-up step. By default that is 125, about the most that a transaction may put.
const READS_DIVISOR: usize = 8;
/// Number of later previous values that are prefetched when one misses the page cache.
const PREFETCHES_MAX: Knob<usize> = Knob::new(128, 1..=4);

/// A batch of events on its way to several watchers.
pub(super) struct Delivery<'a, V> {
    /// In order of revision.
    pub(super) events: Vec<EncodedEvent>,
    /// Indexes of `events` in order of key, once a watcher has needed them.
    by_key: Vec<usize>,
    /// For one large revision: the indexes of the events that may have an encoding.
    touched: Option<Vec<usize>>,
    encoder: EventResponseEncoder,
    source: (&'a Store, &'a V),
    /// Bytes of a response from which no further revision is added to it.
    pub(super) response_bytes_max: usize,
    /// Events for the current watcher. The buffer is reused.
    encoded: Vec<Bytes>,
    pub(super) sent_events: u64,
    /// Bytes of the responses that were sent.
    pub(super) sent_bytes: usize,
}

/// The receiver of events.
pub(super) struct Target<'a> {
    pub(super) id: WatcherId,
    pub(super) watcher: &'a mut Watcher,
    pub(super) responses: &'a mut StreamResponses,
    pub(super) outbox: &'a mut Outbox,
}

/// Why the events of a revision were not encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    TooLarge,
    WouldBlock,
}

impl<'a, V: Values<Error: std::fmt::Display>> Delivery<'a, V> {
    pub(super) fn new(
        events: Vec<EncodedEvent>,
        encoder: EventResponseEncoder,
        source: (&'a Store, &'a V),
    ) -> Delivery<'a, V> {
        let main = |encoded: &EncodedEvent| encoded.event.revision.main;
        debug_assert!(events.is_sorted_by_key(main), "events are not in order of revision");

        Delivery {
            events,
            by_key: Vec::new(),
            touched: None,
            encoder,
            source,
            // There is no limit unless the caller sets one.
            response_bytes_max: usize::MAX,
            encoded: Vec::new(),
            sent_events: 0,
            sent_bytes: 0,
        }
    }

    /// Prepares to [keep](Self::into_large_revision) the events if they are one large revision.
    /// `by_key` is their order from an earlier step, or empty.
    pub(super) fn keep_if_large(&mut self, by_key: Vec<usize>) {
        let is_large = self.events.len() > CATCH_UP_RECORDS_MAX.get() && self.is_one_revision();

        self.by_key = by_key;
        self.touched = is_large.then(Vec::new);
    }

    pub(super) fn into_large_revision(mut self, now: Time) -> Option<LargeRevision> {
        for i in self.touched? {
            self.events[i].drop_encodings();
        }

        Some(LargeRevision { events: self.events, by_key: self.by_key, used_at: now })
    }

    fn is_one_revision(&self) -> bool {
        self.main_at(0) == self.main_at(self.events.len() - 1)
    }

    /// The positions in `by_key` of the events in a range. The first call builds `by_key`.
    pub(super) fn find(&mut self, range: &KeyRange) -> std::ops::Range<usize> {
        let key = |i: &usize| &self.events[*i].event.key;
        if self.by_key.len() < self.events.len() {
            self.by_key = (0..self.events.len()).collect();
            self.by_key.sort_by_key(key);
        }

        let first = self.by_key.partition_point(|i| key(i) < range.start());
        first..first + self.by_key[first..].partition_point(|i| range.contains(key(i)))
    }

    /// Like [`send`](Self::send), for the events in the watcher's range from its next revision on.
    pub(super) fn send_matching(
        &mut self,
        to: Target<'_>,
        may_wait: bool,
    ) -> Result<Option<i64>, Error> {
        let found = self.find(&to.watcher.filter.range);
        let main_at = |i: usize| self.events[i].event.revision.main;

        // The events are one large revision, which is read from history instead.
        if found.len() > CATCH_UP_RECORDS_MAX.get() && self.is_one_revision() {
            self.stream(to, main_at(0), None);
            return Ok(None);
        }

        let is_new = |i: &usize| main_at(*i) >= to.watcher.next;
        let mut indexes: Vec<usize> = self.by_key[found].iter().copied().filter(is_new).collect();
        indexes.sort_unstable();
        self.send(to, &indexes, may_wait)
    }

    /// Sends the events at `indexes` that the watcher wants. If they are more than its stream may
    /// hold, returns the first revision that was not sent. The first revision is always sent,
    /// unless it `may_wait` for its previous values.
    pub(super) fn send(
        &mut self,
        to: Target<'_>,
        indexes: &[usize],
        may_wait: bool,
    ) -> Result<Option<i64>, Error> {
        debug_assert!(indexes.is_sorted(), "events are sent out of order");
        if let Some(touched) = &mut self.touched {
            touched.extend_from_slice(indexes);
        }

        let mut bytes_left = to.responses.capacity(to.outbox).max(to.outbox.overshoot_max());
        // Once less than this is left, the response has exceeded `response_bytes_max`.
        let left_min = bytes_left.saturating_sub(self.response_bytes_max);
        let reads_max = to.outbox.limits.catch_up_revisions / READS_DIVISOR;
        let mut rest = indexes;
        let mut obstacle = None;
        self.encoded.clear();

        // Encode whole revisions, as long as they fit.
        while let Some(first) = rest.first()
            && obstacle.is_none()
            && bytes_left >= left_min
        {
            let main = self.main_at(*first);
            let count = rest.iter().take_while(|i| self.main_at(**i) == main).count();
            let before = self.encoded.len();

            let has_too_many_reads = to.watcher.prev_kv && count > reads_max.max(1);
            obstacle = if has_too_many_reads {
                Some(Obstacle::TooLarge)
            } else {
                self.encode(to.watcher, &rest[..count], &mut bytes_left)?
            };

            match obstacle {
                Some(_) => self.encoded.truncate(before),
                None => rest = &rest[count..],
            }
        }

        // Start the prefetches of the next previous values too.
        if obstacle == Some(Obstacle::WouldBlock) {
            let prev_kv = true;
            for i in rest.iter().take(PREFETCHES_MAX.get()) {
                self.events[*i].encoded(prev_kv, self.source)?;
            }
        }

        // If not even the first revision could be encoded, it is streamed from history.
        let unsent = rest.first().map(|i| self.main_at(*i));
        let waits_for_prefetch = may_wait && obstacle == Some(Obstacle::WouldBlock);
        if let Some(main) = unsent
            && self.encoded.is_empty()
            && !waits_for_prefetch
        {
            let unsent = rest.iter().map(|i| self.main_at(*i)).find(|other| *other > main);
            self.stream(to, main, unsent);
            return Ok(unsent);
        }

        let Target { id, watcher, responses, outbox } = to;
        let (_, watch_id) = id;
        if !self.encoded.is_empty() {
            watcher.had_events = true;
        }
        self.sent_events += self.encoded.len() as u64;

        let encoder = self.encoder.before(unsent);
        encoder.encode_fragments(watch_id, watcher.fragment, &self.encoded, |response| {
            self.sent_bytes += response.len();
            responses.send_ordered(id, response, outbox);
        });
        Ok(unsent)
    }

    fn main_at(&self, i: usize) -> i64 {
        self.events[i].event.revision.main
    }

    /// Appends the wanted events of one revision to `self.encoded`, and deducts their size from
    /// `bytes_left`. Returns the obstacle at which it stopped, or `None` if all were encoded.
    fn encode(
        &mut self,
        watcher: &Watcher,
        indexes: &[usize],
        bytes_left: &mut usize,
    ) -> Result<Option<Obstacle>, Error> {
        for i in indexes {
            let event = &mut self.events[*i];
            if !watcher.filter.wants_kind(&event.event) {
                continue;
            }
            let Some(encoded) = event.encoded(watcher.prev_kv, self.source)? else {
                return Ok(Some(Obstacle::WouldBlock));
            };

            if encoded.len() > *bytes_left {
                return Ok(Some(Obstacle::TooLarge));
            }
            *bytes_left -= encoded.len();
            self.encoded.push(encoded);
        }
        Ok(None)
    }

    /// Queues the revision `main` to be read from history. `unsent` is the next revision of this
    /// batch that the watcher lacks.
    fn stream(&self, to: Target<'_>, main: i64, unsent: Option<i64>) {
        let Target { id: (stream, watch_id), watcher, responses, outbox } = to;
        let (store, _) = self.source;

        let with_previous = watcher.prev_kv && has_previous_state(store, main);
        let encoder = self.encoder.before(unsent).into_owned();
        let filter = watcher.filter.clone();
        let streamed =
            StreamedResponse::new(encoder, filter, with_previous, watcher.fragment, main);

        // With a filter, the response may turn out to have no events, so it must not suppress the
        // next progress notification.
        let is_filtered = watcher.filter.no_put || watcher.filter.no_delete;
        if !is_filtered {
            watcher.had_events = true;
        }
        responses.change_backlog(stream, outbox, |backlog| {
            backlog.push(watch_id, QueuedResponse::Streamed(Box::new(streamed)));
        });
    }
}
