//! Feeds watchers: with new events, from history, and with the parts of streamed responses.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use norn_mvcc::{Change, Event, Store, Values};

use super::Watchers;
use crate::Error;
use crate::encoding::wire::Header;
use crate::ids::StreamId;
use crate::watch::delivery::{Delivery, Target};
use crate::watch::events::{EncodedEvent, read_history, select_events};
use crate::watch::limits::WatchLimits;
use crate::watch::part::{WatchOutput, WatchPart};
use crate::watch::replay::GROUP_GAP_REVISIONS;
use crate::watch::replay::Grace;
use crate::watch::responses::{EventResponseEncoder, encode_response};
use crate::watch::stream::WatcherId;

/// Number of matches of a watcher and an event that are collected through the index. Beyond it, a
/// search in the sorted events for each watcher takes less time and memory.
const MATCHES_MAX: Knob<usize> = Knob::new(1 << 16, 1..=16);
/// Limits of a catch-up step: the watchers that it visits, and the bytes after which it sends no
/// more. Each takes about a quarter of a millisecond.
const CATCH_UP_WATCHERS: Knob<usize> = Knob::new(1_024, 1..=3);
const CATCH_UP_BYTES: Knob<usize> = Knob::new(256 << 10, 100..=2_000);
/// Size of a part of a streamed response.
const PART_BYTES_MAX: Knob<usize> = Knob::new(256 << 10, 100..=2_000);
/// Steps of streamed responses per turn, each of up to a quarter of a millisecond.
const STREAMED_STEPS: Knob<usize> = Knob::new(4, 1..=2);

/// The stream that follows `last` in round-robin order.
fn next_stream(streams: &BTreeSet<StreamId>, last: StreamId) -> Option<StreamId> {
    streams.range((Excluded(last), Unbounded)).next().or(streams.first()).copied()
}

impl Watchers {
    /// Sends the changes of one transaction to the synced watchers. Of a large revision, it builds
    /// only the needed events.
    pub fn notify<V: Values<Error: std::fmt::Display>>(
        &mut self,
        changes: &[Change],
        header: &Header,
        source: (&Store, &V),
    ) -> Result<(), Error> {
        let is_selection = changes.len() > MATCHES_MAX.get();
        let events = if is_selection {
            let watchers = self.streams.values().flat_map(|state| state.watchers.values());
            let synced = watchers.filter(|watcher| watcher.is_synced);
            select_events(changes, synced.map(|watcher| &watcher.filter.range))
        } else {
            changes.iter().map(Event::from_change).collect()
        };
        self.send_events(events, is_selection, header, source)
    }

    /// Sends the events of one revision. `is_selection` is true if [`select_events`] chose them.
    fn send_events<V: Values<Error: std::fmt::Display>>(
        &mut self,
        events: Vec<Event>,
        is_selection: bool,
        header: &Header,
        source: (&Store, &V),
    ) -> Result<(), Error> {
        let Some(main) = events.first().map(|event| event.revision.main) else { return Ok(()) };
        assert!(main == header.revision, "events of {main} with a header of {}", header.revision);
        if self.synced.is_empty() {
            return Ok(());
        }
        debug_assert!(events.iter().all(|event| event.revision.main == main), "{events:?}");

        let (mut wanted, is_complete) = self.match_events(&events, is_selection);
        let events = events.into_iter().map(EncodedEvent::new).collect();
        let mut delivery = self.delivery(events, header, source);

        if is_complete {
            // By watcher, and then in the order of the events.
            wanted.sort_unstable();
        } else {
            // There are too many matches to list. List the watchers, and search for their events.
            // The event index 0 is then unused.
            wanted.clear();
            for (stream, state) in &self.streams {
                let synced = state.watchers.iter().filter(|(_, watcher)| watcher.is_synced);
                let matching =
                    synced.filter(|(_, watcher)| !delivery.find(&watcher.filter.range).is_empty());
                wanted.extend(matching.map(|(id, _)| ((*stream, *id), 0)));
            }
        }

        let mut indexes = Vec::new();
        for of_stream in wanted.chunk_by(|((left, _), _), ((right, _), _)| left == right) {
            let ((stream, _), _) = of_stream[0];
            let state = self.streams.get_mut(&stream).expect("a listed watcher has a stream");

            for of_watcher in of_stream.chunk_by(|(left, _), (right, _)| left == right) {
                let (id, _) = of_watcher[0];
                let (_, watch_id) = id;
                let watcher = state.watchers.get_mut(&watch_id).expect("a listed watcher exists");
                assert!(
                    watcher.is_synced && !watcher.is_compacted,
                    "{id:?} is listed: {watcher:?}"
                );
                if main < watcher.next {
                    continue;
                }

                let start = watcher.start;
                debug_assert!(start <= main, "{id:?} wants nothing before {start}, such as {main}");
                let responses = &mut state.responses;
                let outbox = &mut self.outbox;
                if !responses.has_capacity(outbox) || state.rounds.is_batching() {
                    sometimes!(
                        "a synced watcher falls behind on a full stream",
                        !responses.has_capacity(outbox)
                    );

                    // The watcher falls back to reading history.
                    watcher.is_synced = false;
                    state.synced_count -= 1;
                    watcher.next = main;
                    self.synced.remove(&watcher.filter.range, &id);
                    self.catching_up.insert((stream, main, watch_id));
                    continue;
                }

                let target = Target { id, watcher: &mut *watcher, responses, outbox };
                let may_wait = false;
                let unsent = if is_complete {
                    indexes.clear();
                    indexes.extend(of_watcher.iter().map(|(_, i)| *i));
                    delivery.send(target, &indexes, may_wait)?
                } else {
                    delivery.send_matching(target, may_wait)?
                };
                assert!(unsent.is_none(), "{id:?} is synced, and lacks revision {main}");
                watcher.next = main + 1;
            }
        }

        self.event_count += delivery.sent_events;
        Ok(())
    }

    /// Pairs of a synced watcher and the index of an event that it wants, and whether these are all
    /// such pairs. A watcher has only one range, so no pair comes twice. None are listed if the
    /// events are only a selection of a large revision.
    fn match_events(
        &self,
        events: &[Event],
        is_selection: bool,
    ) -> (Vec<(WatcherId, usize)>, bool) {
        let mut wanted: Vec<(WatcherId, usize)> = Vec::new();
        for (i, event) in events.iter().enumerate() {
            if is_selection || wanted.len() >= MATCHES_MAX.get() {
                return (wanted, false);
            }
            self.synced.for_each_match(&event.key, &mut |watcher| wanted.push((*watcher, i)));
        }

        (wanted, true)
    }

    /// Feeds lagging watchers from history in one bounded step. Returns whether more can be done
    /// immediately.
    ///
    /// The streams take turns in choosing where history is read. Each feeds its oldest watchers
    /// first, except that during a long replay every other step serves its newest. Other streams
    /// share the step if it covers their oldest watcher.
    pub fn catch_up<V: Values>(
        &mut self,
        header: &Header,
        store: &Store,
        values: &V,
    ) -> Result<bool, Error>
    where
        V::Error: std::fmt::Display,
    {
        self.feed_from_history(header, store, values)?;

        Ok(!self.can_catch_up.is_empty())
    }

    fn feed_from_history<V: Values<Error: std::fmt::Display>>(
        &mut self,
        header: &Header,
        store: &Store,
        values: &V,
    ) -> Result<(), Error> {
        let current = store.current();
        let Some((first, from)) = self.choose_history(header, store) else { return Ok(()) };

        let limits = self.step_limits(first);
        let kept = self.large_revision.take_if(|kept| kept.main() == Some(from));
        let ((events, upto), by_key) = match kept {
            Some(kept) => ((kept.events, from), kept.by_key),
            None => (read_history(values, from, current, &limits)?, Vec::new()),
        };
        assert!(upto <= current, "history up to {upto}, and {current} is current");
        if upto < from.min(current) {
            // The first revision is being prefetched.
            return Ok(());
        }

        // The watchers may lack events after this step, so its responses name no later revision.
        let header = Header { revision: upto, ..*header };
        let mut delivery = self.delivery(events, &header, (store, values));
        let is_replay = upto < current;
        delivery.keep_if_large(by_key);

        // Limit the responses too, since previous values can be much larger than the history that
        // was read.
        delivery.response_bytes_max = limits.catch_up_bytes;

        let pacer = &mut self.streams.get_mut(&first).expect("a listed stream exists").replay;
        pacer.prefers_newest = is_replay && !pacer.prefers_newest;

        // History that is only readable under a grace is not shared with other streams.
        sometimes!("a watcher reads compacted history during its grace", from < store.compacted());
        let streams_max = if from < store.compacted() { 1 } else { self.can_catch_up.len() };
        let mut stream = first;
        let mut visits = 0;
        for _ in 0..streams_max {
            let state = self.streams.get_mut(&stream).expect("a listed stream exists");
            // The chosen stream starts at `from`, and any other at its oldest watcher. `i64::MIN`
            // and `i64::MAX` leave a bound open.
            let start = if stream == first { from } else { i64::MIN };
            let oldest = (stream, start, i64::MIN);
            let newest = (stream, i64::MAX, i64::MAX);
            let (in_flight, _) = state.responses.in_flight();
            let sent_before = delivery.sent_bytes;
            let is_paced = is_replay || state.synced_count > 0;
            visits += 1;

            while visits <= CATCH_UP_WATCHERS.get()
                && let Some(&(_, next, watch_id)) = self.catching_up.range(oldest..=newest).next()
                && next >= from
                && (next <= upto || next > current)
            {
                let id = (stream, watch_id);
                if !state.may_catch_up(&self.outbox) || delivery.sent_bytes >= CATCH_UP_BYTES.get()
                {
                    break;
                }

                let responses = &mut state.responses;
                let outbox = &mut self.outbox;
                visits += 1;
                let watcher = state.watchers.get_mut(&watch_id).expect("a listed watcher exists");
                assert!(!watcher.is_synced && !watcher.is_compacted, "{id:?} lags: {watcher:?}");
                self.catching_up.remove(&(stream, next, watch_id));

                if watcher.next <= upto {
                    let target = Target { id, watcher: &mut *watcher, responses, outbox };
                    let may_wait = true;
                    let events_before = delivery.sent_events;
                    let unsent = delivery.send_matching(target, may_wait)?;
                    watcher.next = unsent.unwrap_or(upto + 1);
                    debug_assert!(watcher.next >= next, "{id:?} would get events twice");

                    let events = delivery.sent_events - events_before;
                    if events > 0 {
                        state.rounds.record_response(self.caught_up_at, current, events);
                    }
                }

                if watcher.next > current {
                    watcher.is_synced = true;
                    state.synced_count += 1;
                    self.synced.insert(watcher.filter.range.clone(), id);
                } else {
                    self.catching_up.insert((stream, watcher.next, watch_id));
                    if watcher.next == next {
                        // The watcher waits for a prefetch, and would be chosen again at once.
                        break;
                    }
                }
            }

            if is_paced && delivery.sent_bytes > sent_before && !self.graces.contains_key(&stream) {
                let quantum = state.replay_quantum(&self.outbox);
                state.replay.record_step(delivery.sent_bytes - sent_before, in_flight, quantum);
            }

            self.end_round_if_complete(stream);

            let is_spent =
                visits >= CATCH_UP_WATCHERS.get() || delivery.sent_bytes >= CATCH_UP_BYTES.get();
            match next_stream(&self.can_catch_up, stream) {
                Some(next) if !is_spent => stream = next,
                _ => break,
            }
        }

        self.event_count += delivery.sent_events;
        let large_revision = delivery.into_large_revision(self.caught_up_at);
        let is_needed = !self.catching_up.is_empty();
        self.large_revision = large_revision.or(self.large_revision.take()).filter(|_| is_needed);

        self.unlist_if_idle(first);
        Ok(())
    }

    /// Pauses a stream after a round. A stream under a grace must not wait.
    fn end_round_if_complete(&mut self, stream: StreamId) {
        if self.graces.contains_key(&stream) {
            return;
        }

        let oldest = self.lagging(stream).next().map(|(next, _)| next);
        let state = self.streams.get_mut(&stream).expect("a listed stream exists");
        if let Some(until) = state.rounds.end_if_complete(self.caught_up_at, oldest) {
            self.paused.insert((until, stream));
        }
    }

    /// The limits of a step for this stream. Reading much more than it can take would be wasted.
    fn step_limits(&self, stream: StreamId) -> WatchLimits {
        let state = &self.streams[&stream];
        let mut capacity = state.responses.capacity(&self.outbox);
        if state.synced_count > 0 {
            capacity = capacity.min(state.replay_quantum(&self.outbox));
        }

        let mut limits = self.outbox.limits;
        limits.catch_up_bytes = limits.catch_up_bytes.min(capacity.max(CATCH_UP_BYTES.get()));
        limits
    }

    /// Removes a stream from `can_catch_up`, if it is full, is paused or has caught up. That ends
    /// its grace, unless its lag is excused. Returns whether it was removed.
    fn unlist_if_idle(&mut self, stream: StreamId) -> bool {
        let may_catch_up = self.streams[&stream].may_catch_up(&self.outbox);
        if may_catch_up && self.lagging(stream).next().is_some() {
            return false;
        }

        let is_excused = |grace: &Grace| self.outbox.now < grace.excused_until;
        let is_lagging = self.lagging(stream).next().is_some();
        if !(is_lagging && self.graces.get(&stream).is_some_and(is_excused)) {
            self.graces.remove(&stream);
        }

        self.can_catch_up.remove(&stream)
    }

    /// The oldest revision that a stream may be fed in this step. Uses up one step of the stream's
    /// grace, or ends a grace that is spent or not needed.
    fn oldest_readable(&mut self, stream: StreamId, store: &Store) -> i64 {
        let needs_grace =
            self.lagging(stream).next().is_some_and(|(next, _)| next < store.compacted());
        if let Some(grace) = self.graces.get_mut(&stream)
            && (grace.steps_left > 0 || self.outbox.now < grace.excused_until)
            && needs_grace
        {
            grace.steps_left = grace.steps_left.saturating_sub(1);
            return grace.compacted.max(store.purged());
        }

        self.graces.remove(&stream);
        store.compacted()
    }

    /// Chooses the stream that this step feeds, and the revision at which it reads history. `None`
    /// if this step has nothing to read.
    fn choose_history(&mut self, header: &Header, store: &Store) -> Option<(StreamId, i64)> {
        let stream = self.next_lagging_stream()?;

        let oldest_readable = self.oldest_readable(stream, store);
        self.cancel_overtaken(stream, oldest_readable, header, store);

        // An overtaken watcher may be left, because the stream is full or has very many. A later
        // step cancels it, and only then feeds the others.
        let (oldest, _) = self.lagging(stream).next()?;
        if oldest < oldest_readable {
            return None;
        }

        // During a long replay, every other step serves the watchers that are nearly synced.
        if self.streams[&stream].replay.prefers_newest
            && let Some(newest) = self.newest_group(stream)
        {
            return Some((stream, newest));
        }
        Some((stream, oldest))
    }

    /// The next stream in round-robin order that has lagging watchers and capacity. Idle streams
    /// are unlisted on the way, up to the limit of a step.
    fn next_lagging_stream(&mut self) -> Option<StreamId> {
        for _ in 0..CATCH_UP_WATCHERS.get() {
            let stream = next_stream(&self.can_catch_up, self.last_caught_up)?;
            self.last_caught_up = stream;

            if !self.unlist_if_idle(stream) {
                return Some(stream);
            }
        }
        None
    }

    /// Tells the stream's watchers that need revisions before `oldest_readable` that these are
    /// compacted, as far as the stream has capacity for the responses.
    fn cancel_overtaken(
        &mut self,
        stream: StreamId,
        oldest_readable: i64,
        header: &Header,
        store: &Store,
    ) {
        let lagging = self.lagging(stream).take(CATCH_UP_WATCHERS.get());
        let overtaken: Vec<_> = lagging.take_while(|(next, _)| *next < oldest_readable).collect();

        for (_, watch_id) in overtaken {
            let id = (stream, watch_id);
            if self.streams[&stream].responses.has_capacity(&self.outbox) {
                sometimes!("a compaction overtakes a watcher");
                let last = self.mark_compacted(id, header, store.compacted());
                self.send_ordered(id, last);
            }
        }
    }

    /// The oldest revision that a stream's newest group of lagging watchers needs. Groups are at
    /// least `GROUP_GAP_REVISIONS` apart. `None` if a bounded search finds only one group.
    fn newest_group(&self, stream: StreamId) -> Option<i64> {
        // Finds the newest cursor before the revision `end`, or the newest of all for `i64::MAX`.
        let below = |end| {
            let older = (stream, i64::MIN, i64::MIN)..(stream, end, i64::MIN);
            self.catching_up.range(older).next_back().map(|(_, next, _)| *next)
        };

        let mut first = below(i64::MAX)?;
        for _ in 0..CATCH_UP_WATCHERS.get() {
            let older = below(first)?;
            if first - older >= GROUP_GAP_REVISIONS {
                return Some(first);
            }
            first = older;
        }
        None
    }

    /// Stops feeding a watcher whose revisions are compacted. Returns the response that says so.
    fn mark_compacted(&mut self, id: WatcherId, header: &Header, compacted: i64) -> Bytes {
        let (stream, watch_id) = id;
        let state = self.streams.get_mut(&stream).expect("a listed watcher has a stream");
        let watcher = state.watchers.get_mut(&watch_id).expect("a listed watcher exists");

        if watcher.is_synced {
            state.synced_count -= 1;
        }
        watcher.is_compacted = true;
        watcher.is_synced = false;
        self.catching_up.remove(&(stream, watcher.next, watch_id));
        self.synced.remove(&watcher.filter.range, &id);

        // As in etcd, the header has no revision. The fields are `canceled` and `compact_revision`.
        encode_response(&Header { revision: 0, ..*header }, watch_id, |writer| {
            writer.bool(4, true);
            writer.int(5, compacted);
        })
    }

    /// Cancels a watcher whose next streamed response is compacted before it has begun.
    pub(super) fn cancel_compacted(&mut self, id: WatcherId, header: &Header, store: &Store) {
        let (stream, _) = id;
        let last = self.mark_compacted(id, header, store.compacted());

        let state = self.streams.get_mut(&stream).expect("a listed stream exists");
        state.responses.end_watcher(id, last, &mut self.outbox);
        self.can_catch_up.insert(stream);
    }

    /// Advances some streamed responses.
    pub(crate) fn step_backlogs<V: Values<Error: std::fmt::Display>>(
        &mut self,
        header: &Header,
        store: &Store,
        values: &V,
    ) -> Result<(), Error> {
        let mut steps = 0;
        while steps < STREAMED_STEPS.get()
            && let Some(stream) = next_stream(&self.outbox.runnable, self.last_streamed)
        {
            self.last_streamed = stream;
            let state = self.streams.get_mut(&stream).expect("a listed stream exists");
            let responses = &mut state.responses;
            let has_previews = state.has_previews;
            let capacity = responses.capacity_ahead_of_backlog(&self.outbox);
            let (id, first) =
                responses.backlog.first_streamed().expect("a runnable stream has a backlog");
            if capacity == 0 {
                self.outbox.runnable.remove(&stream);
                continue;
            }

            steps += 1;
            if !first.survives_purge(store.purged()) {
                if first.has_begun() {
                    sometimes!("a compaction overtakes a partly sent watch response");

                    // A response that is partly sent can neither be completed nor withdrawn, so the
                    // whole stream is aborted.
                    self.outbox.out.push((stream, WatchOutput::Part(WatchPart::Abort)));
                    self.close(stream);
                } else {
                    self.cancel_compacted((stream, id), header, store);
                }
                continue;
            }

            let bytes_max = capacity.max(self.outbox.overshoot_max()).min(PART_BYTES_MAX.get());
            let step = first.step(id, (store, values), bytes_max, has_previews, &mut self.split)?;
            self.split.shrink_to(self.outbox.limits.bytes_in_flight);
            self.event_count += step.events;
            if let Some((_, progress_at)) = self.outbox.backlogged.get_mut(&stream) {
                *progress_at = self.outbox.now;
            }

            if let Some(output) = step.output {
                responses.emit_output(stream, output, &mut self.outbox);
            }
            if step.is_done {
                responses
                    .change_backlog(stream, &mut self.outbox, |backlog| backlog.complete_first());
                self.can_catch_up.insert(stream);
            }
            // With no other stream to serve, the next step would miss the page cache again.
            if step.would_block && self.outbox.runnable.len() == 1 {
                break;
            }
        }

        Ok(())
    }

    fn delivery<'a, V: Values<Error: std::fmt::Display>>(
        &self,
        events: Vec<EncodedEvent>,
        header: &Header,
        source: (&'a Store, &'a V),
    ) -> Delivery<'a, V> {
        let encoder = EventResponseEncoder::new(header, self.fragment_bytes);
        Delivery::new(events, encoder, source)
    }
}

#[cfg(test)]
mod tests {
    use norn_mvcc::MemoryValues;
    use norn_proto::etcdserverpb as pb;

    use super::*;
    use crate::{Credentials, Time};

    #[test]
    fn large_revision_is_read_once_for_all_watchers() {
        const KEYS: u64 = 5_000;
        let key = |i| format!("k{i:05}").into();
        let header = Header { revision: 2, ..Header::default() };

        let mut store = Store::new();
        let mut txn = store.write();
        for i in 0..KEYS {
            txn.put(key(i), "v".into(), 0);
        }
        let mut values = MemoryValues::default();
        for change in txn.finish() {
            values.insert(change.revision, change.tombstone, change.record);
        }

        let stream = StreamId(1);
        let mut watchers = Watchers::new(1 << 20, 60_000, WatchLimits::default());
        watchers.open(stream, Credentials::None, Time::default(), 0);
        for i in 0..KEYS {
            let request =
                pb::WatchCreateRequest { key: key(i), start_revision: 2, ..Default::default() };
            watchers.create(stream, &request, None, &header);
        }

        while watchers.catching_up_count() > 0 {
            watchers.drained(stream, usize::MAX);
            watchers.catch_up(&header, &store, &values).unwrap();

            // A later step that read the history would find no events.
            values = MemoryValues::default();
        }
        assert_eq!(watchers.event_count(), KEYS);
    }
}
