//! Feeds watchers: with new events, from history, and with the parts of streamed responses.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{Event, Store, Values};

use super::Watchers;
use crate::Error;
use crate::encoding::wire::Header;
use crate::ids::StreamId;
use crate::watch::delivery::{Delivery, Target};
use crate::watch::events::{EncodedEvent, read_history};
use crate::watch::part::{WatchOutput, WatchPart};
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
    /// Sends the events of one transaction to the synced watchers.
    pub fn notify<V: Values>(
        &mut self,
        events: Vec<Event>,
        header: &Header,
        store: &Store,
        values: &V,
    ) -> Result<(), Error>
    where
        V::Error: std::fmt::Display,
    {
        let Some(main) = events.first().map(|event| event.revision.main) else { return Ok(()) };
        assert!(main == header.revision, "events of {main} with a header of {}", header.revision);
        if self.synced.is_empty() {
            return Ok(());
        }
        debug_assert!(events.iter().all(|event| event.revision.main == main), "{events:?}");
        // Pairs of a watcher and an event that it wants, by watcher, and then in order. A watcher
        // has only one range, so no pair comes twice.
        let mut wanted: Vec<(WatcherId, usize)> = Vec::new();
        let is_complete = events.iter().enumerate().all(|(i, event)| {
            let has_capacity = wanted.len() < MATCHES_MAX.get();
            if has_capacity {
                self.synced.for_each_match(&event.key, &mut |watcher| wanted.push((*watcher, i)));
            }
            has_capacity
        });
        let events = events.into_iter().map(EncodedEvent::new).collect();
        let mut delivery = self.delivery(events, header, (store, values));
        if is_complete {
            wanted.sort_unstable();
        } else {
            wanted.clear();
            for (stream, state) in &self.streams {
                let synced = state.watchers.iter().filter(|(_, watcher)| watcher.is_synced);
                let matching = synced.filter(|(_, w)| !delivery.find(&w.filter.range).is_empty());
                wanted.extend(matching.map(|(id, _)| ((*stream, *id), 0)));
            }
        }
        let mut indexes = Vec::new();
        for of_stream in wanted.chunk_by(|a, b| a.0.0 == b.0.0) {
            let stream = of_stream[0].0.0;
            let state = self.streams.get_mut(&stream).expect("a listed watcher has a stream");
            for wanted in of_stream.chunk_by(|a, b| a.0 == b.0) {
                let id = wanted[0].0;
                let watcher = state.watchers.get_mut(&id.1).expect("a listed watcher exists");
                assert!(
                    watcher.is_synced && !watcher.is_compacted,
                    "{id:?} is listed: {watcher:?}"
                );
                if main < watcher.next {
                    continue;
                }
                let start = watcher.start;
                debug_assert!(start <= main, "{id:?} wants nothing before {start}, such as {main}");
                let (responses, outbox) = (&mut state.responses, &mut self.outbox);
                if !responses.has_capacity(outbox) {
                    watcher.is_synced = false;
                    watcher.next = main;
                    self.synced.remove(&watcher.filter.range, &id);
                    self.catching_up.insert((stream, main, id.1));
                    continue;
                }
                let target = Target { id, watcher: &mut *watcher, responses, outbox };
                let unsent = if is_complete {
                    indexes.clear();
                    indexes.extend(wanted.iter().map(|(_, i)| *i));
                    delivery.send(target, &indexes, false)?
                } else {
                    delivery.send_matching(target, false)?
                };
                assert!(unsent.is_none(), "{id:?} is synced, and lacks revision {main}");
                watcher.next = main + 1;
            }
        }
        self.event_count += delivery.sent.0;
        Ok(())
    }

    /// Feeds lagging watchers from history in one bounded step. Returns whether more can be done
    /// immediately.
    ///
    /// The streams take turns in choosing where history is read, and each feeds its oldest watchers
    /// first. Other streams share the step if it covers their oldest watcher.
    pub fn catch_up<V: Values>(
        &mut self,
        header: &Header,
        store: &Store,
        values: &V,
    ) -> Result<bool, Error>
    where
        V::Error: std::fmt::Display,
    {
        let (current, compacted) = (store.current(), store.compacted());
        let Some((first, from)) = self.choose_history(header, compacted) else {
            return Ok(!self.can_catch_up.is_empty());
        };
        // Reading much more than the stream can take would be wasted.
        let mut limits = self.outbox.limits;
        if self.may_stream {
            let capacity = self.streams[&first].responses.capacity(&self.outbox);
            limits.catch_up_bytes = limits.catch_up_bytes.min(capacity.max(CATCH_UP_BYTES.get()));
        }
        let (events, upto) = read_history(values, (from, current), &limits, !self.may_stream)?;
        assert!(upto <= current, "history up to {upto}, and {current} is current");
        if upto < from.min(current) {
            return Ok(true);
        }
        let mut delivery = self.delivery(events, header, (store, values));
        let (mut stream, mut visits) = (first, 0);
        for _ in 0..self.can_catch_up.len() {
            let state = self.streams.get_mut(&stream).expect("a listed stream exists");
            let (oldest, newest) = ((stream, i64::MIN, i64::MIN), (stream, i64::MAX, i64::MAX));
            visits += 1;
            while visits <= CATCH_UP_WATCHERS.get()
                && let Some(&(_, next, id)) = self.catching_up.range(oldest..=newest).next()
                && next >= from
                && (next <= upto || next > current)
            {
                let id = (stream, id);
                let (responses, outbox) = (&mut state.responses, &mut self.outbox);
                if !responses.has_capacity(outbox) || delivery.sent.1 >= CATCH_UP_BYTES.get() {
                    break;
                }
                visits += 1;
                let watcher = state.watchers.get_mut(&id.1).expect("a listed watcher exists");
                assert!(!watcher.is_synced && !watcher.is_compacted, "{id:?} lags: {watcher:?}");
                self.catching_up.remove(&(stream, next, id.1));
                if watcher.next <= upto {
                    let target = Target { id, watcher: &mut *watcher, responses, outbox };
                    let unsent = delivery.send_matching(target, true)?;
                    watcher.next = unsent.unwrap_or(upto + 1);
                }
                if watcher.next > current {
                    watcher.is_synced = true;
                    self.synced.insert(watcher.filter.range.clone(), id);
                } else {
                    self.catching_up.insert((stream, watcher.next, id.1));
                    if watcher.next == next {
                        break;
                    }
                }
            }
            let is_spent =
                visits >= CATCH_UP_WATCHERS.get() || delivery.sent.1 >= CATCH_UP_BYTES.get();
            match next_stream(&self.can_catch_up, stream) {
                Some(next) if !is_spent => stream = next,
                _ => break,
            }
        }
        self.event_count += delivery.sent.0;
        self.unlist_if_idle(first);
        Ok(!self.can_catch_up.is_empty())
    }

    /// Unlists a stream that is full or has caught up. Returns whether it did.
    fn unlist_if_idle(&mut self, stream: StreamId) -> bool {
        let has_capacity = self.streams[&stream].responses.has_capacity(&self.outbox);
        (!has_capacity || self.lagging(stream).next().is_none())
            && self.can_catch_up.remove(&stream)
    }

    /// Returns the next stream that can catch up, and the oldest revision that it needs. Watchers
    /// whose revisions are compacted are told so on the way.
    fn choose_history(&mut self, header: &Header, compacted: i64) -> Option<(StreamId, i64)> {
        for _ in 0..CATCH_UP_WATCHERS.get() {
            let stream = next_stream(&self.can_catch_up, self.last_caught_up)?;
            self.last_caught_up = stream;
            if self.unlist_if_idle(stream) {
                continue;
            }
            let is_overtaken = |(next, _): &(i64, i64)| *next < compacted;
            let overtaken = self.lagging(stream).take(CATCH_UP_WATCHERS.get());
            let overtaken: Vec<_> = overtaken.take_while(is_overtaken).collect();
            for id in overtaken.into_iter().map(|(_, id)| (stream, id)) {
                if self.streams[&stream].responses.has_capacity(&self.outbox) {
                    let last = self.mark_compacted(id, header, compacted);
                    self.send_ordered(id, last);
                }
            }
            let oldest = self.lagging(stream).next().filter(|oldest| !is_overtaken(oldest));
            return Some((stream, oldest?.0));
        }
        None
    }

    /// Stops feeding a watcher whose revisions are compacted. Returns the response that says so.
    fn mark_compacted(&mut self, id: WatcherId, header: &Header, compacted: i64) -> Bytes {
        let state = self.streams.get_mut(&id.0).expect("a listed watcher has a stream");
        let watcher = state.watchers.get_mut(&id.1).expect("a listed watcher exists");
        (watcher.is_compacted, watcher.is_synced) = (true, false);
        self.catching_up.remove(&(id.0, watcher.next, id.1));
        self.synced.remove(&watcher.filter.range, &id);
        encode_response(&Header { revision: 0, ..*header }, id.1, |w| {
            w.bool(4, true);
            w.int(5, compacted);
        })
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
            let state = self.streams.get_mut(&stream).expect("it is listed");
            let (responses, has_previews) = (&mut state.responses, state.has_previews);
            let capacity = responses.capacity_ahead_of_backlog(&self.outbox);
            let (id, first) = responses.backlog.first_streamed().expect("it is listed");
            if capacity == 0 {
                self.outbox.runnable.remove(&stream);
                continue;
            }
            steps += 1;
            if !first.survives_purge(store.purged()) {
                if first.has_begun() {
                    self.outbox.out.push((stream, WatchOutput::Part(WatchPart::Abort)));
                    self.close(stream);
                } else {
                    let last = self.mark_compacted((stream, id), header, store.compacted());
                    let state = self.streams.get_mut(&stream).expect("it is listed");
                    state.responses.end_watcher((stream, id), last, &mut self.outbox);
                    self.can_catch_up.insert(stream);
                }
                continue;
            }
            let bytes_max = capacity.max(self.outbox.overshoot_max()).min(PART_BYTES_MAX.get());
            let step = first.step(id, (store, values), bytes_max, has_previews)?;
            self.event_count += step.events;
            if let Some(backlog) = self.outbox.backlogged.get_mut(&stream) {
                backlog.1 = self.outbox.now;
            }
            if let Some(output) = step.output {
                responses.emit_output(stream, output, &mut self.outbox);
            }
            if step.is_done {
                responses.change_backlog(stream, &mut self.outbox, |b| b.complete_first());
                self.can_catch_up.insert(stream);
            }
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
        Delivery::new(events, encoder, source, self.may_stream)
    }
}
