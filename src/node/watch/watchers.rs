//! Watchers: the keys that each watches, and the revision up to which it has been sent events.
//!
//! A watcher is *synced* when it has been sent everything up to the current revision. It then gets
//! events as they are applied. Otherwise it is *catching up*: it is only a cursor, and is fed from
//! history in bounded steps while its stream has capacity. When a slow client's stream is full, its
//! watchers fall back to catching up. So a slow client costs only a cursor, and apply never waits.
//!
//! Guarantees to each watcher:
//!
//! - Events come in order of revision, none twice, and none is left out.
//! - All events of a revision come in one response, unless it is fragmented.
//! - A progress response at revision R comes only after all events up to R.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use norn_mvcc::{Event, KeyRange, Store, Values};
use norn_proto::etcdserverpb as pb;
use norn_words::{Codec, DecodeError, Image};

use crate::auth::Credentials;
use crate::ids::StreamId;
use crate::watch::backlog::{Backlog, QueuedResponse, UnfinishedResponse};
use crate::watch::by_key::WatcherIndex;
use crate::watch::events::{EncodedEvent, read_history};
use crate::watch::limits::WatchLimits;
use crate::watch::responses::{EventResponseEncoder, encode_response};
use crate::wire::Header;
use crate::{Error, Time};

/// Maximum number of watchers fed per catch-up step.
const CATCH_UP_WATCHERS: usize = 512;

/// The watch id of a response that concerns the whole stream.
const WHOLE_STREAM: i64 = -1;

/// Id of a watcher: its stream, and its number there.
type WatcherId = (StreamId, i64);

/// Shortest progress notification interval that gets jitter. Many streams may have been opened at
/// the same time.
const JITTERED_INTERVAL_MS_MIN: u64 = 1_000;

#[derive(Debug)]
struct Watcher {
    range: KeyRange,
    /// First revision that the client wants. 0: from now on. The watcher gets nothing before this
    /// revision, not even progress.
    start: i64,
    /// The next main revision to send to the watcher.
    next: i64,
    is_synced: bool,
    /// Whether the client was notified that the watcher's revisions are compacted. The watcher
    /// stays, inactive, until the client cancels it.
    is_compacted: bool,
    no_put: bool,
    no_delete: bool,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// Whether there were events since the last progress tick.
    had_events: bool,
}

impl Watcher {
    fn wants(&self, event: &Event) -> bool {
        if event.tombstone { !self.no_delete } else { !self.no_put }
    }
}

/// Events being delivered to several watchers. Each is encoded only once.
struct Delivery<'a, V> {
    events: Vec<EncodedEvent>,
    responses: EventResponseEncoder,
    store: &'a Store,
    values: &'a V,
    reads_max: usize,
    /// Events for the current watcher. The buffer is reused.
    encoded: Vec<Bytes>,
}

/// The part of a [`Delivery`] for one watcher.
struct WatcherShare {
    may_split: bool,
    /// Events deferred to the backlog. Empty if all are encoded.
    left: VecDeque<Event>,
}

impl<V: Values<Error: std::fmt::Display>> Delivery<'_, V> {
    /// Encodes the events at `indexes` that the watcher wants. They are deferred to the backlog if
    /// a large revision among them needs more than `reads_max` previous values.
    fn encode_for(
        &mut self,
        watcher: &mut Watcher,
        indexes: impl ExactSizeIterator<Item = usize> + Clone,
    ) -> Result<WatcherShare, Error> {
        let Delivery { events: item, reads_max, encoded, .. } = self;
        let events = indexes.clone().map(|i| &item[i].event).filter(|event| watcher.wants(event));
        let is_beyond =
            |event: &Event| event.revision.sub as usize >= *reads_max && !event.is_create;
        let mut left = VecDeque::new();
        encoded.clear();
        if watcher.prev_kv && indexes.len() > *reads_max && events.clone().any(is_beyond) {
            left.extend(events.cloned());
        } else {
            for i in indexes {
                if watcher.wants(&item[i].event) {
                    encoded.push(item[i].encoded(watcher.prev_kv, self.store, self.values)?);
                }
            }
        }
        watcher.had_events |= encoded.len() + left.len() > 0;
        Ok(WatcherShare { may_split: watcher.fragment, left })
    }

    /// Sends a watcher's share, or adds it to the backlog. Returns the number of its events.
    fn send(
        &self,
        WatcherShare { may_split, left }: WatcherShare,
        (id, stream): (WatcherId, &mut WatchStream),
        out: &mut Vec<(StreamId, Bytes)>,
        backlogged: &mut BTreeSet<StreamId>,
    ) -> u64 {
        let (now, later) = (self.encoded.len(), left.len());
        if later == 0 {
            self.responses.encode_fragments(id.1, may_split, &self.encoded, |told| {
                stream.send_ordered(id, told, out);
            });
        } else {
            assert!(now == 0, "{id:?}: {now} events would be lost beside {later} that wait");
            let responses = self.responses.clone();
            let unfinished = UnfinishedResponse { responses, may_split, encoded: Vec::new(), left };
            stream.backlog.push(id.1, QueuedResponse::Unfinished(unfinished));
            backlogged.insert(id.0);
        }
        (now + later) as u64
    }
}

#[derive(Debug)]
struct WatchStream {
    credentials: Credentials,
    watchers: BTreeMap<i64, Watcher>,
    /// Next id for a watcher whose client has chosen none. These ids only grow.
    next_id: i64,
    /// Lengths of the responses that the connection has not consumed yet, oldest first.
    in_flight: VecDeque<usize>,
    /// Sum of `in_flight`.
    in_flight_bytes: usize,
    progress_due: Time,
    progress_every_ms: u64,
    backlog: Backlog,
}

impl WatchStream {
    fn has_capacity(&self, limits: &WatchLimits) -> bool {
        self.in_flight.len() + self.backlog.len() < limits.responses_in_flight
            && self
                .backlog
                .has_capacity(limits.bytes_in_flight.saturating_sub(self.in_flight_bytes))
    }

    /// Sends a response. If the stream has a backlog, queues it there to preserve the order.
    fn send_ordered(&mut self, id: WatcherId, response: Bytes, out: &mut Vec<(StreamId, Bytes)>) {
        if self.backlog.is_empty() {
            self.record_sent(response.len());
            out.push((id.0, response));
        } else {
            self.backlog.push(id.1, QueuedResponse::Encoded(response));
        }
    }

    fn record_sent(&mut self, len: usize) {
        self.in_flight.push_back(len);
        self.in_flight_bytes += len;
    }

    fn record_consumed(&mut self, count: usize) {
        let count = count.min(self.in_flight.len());
        self.in_flight_bytes -= self.in_flight.drain(..count).sum::<usize>();
        let bytes = self.in_flight_bytes;
        assert!(bytes == 0 || !self.in_flight.is_empty(), "{bytes} bytes without a response");
    }
}

/// All watchers of a node. Their output is encoded `WatchResponse`s, in order per stream.
#[derive(Debug)]
pub struct Watchers {
    streams: BTreeMap<StreamId, WatchStream>,
    /// Synced watchers by the keys that they watch.
    synced: WatcherIndex<WatcherId>,
    catching_up: BTreeSet<WatcherId>,
    /// Streams that have a backlog.
    backlogged: BTreeSet<StreamId>,
    /// Previous values of one revision that are read at once. More go to the backlog.
    reads_max: usize,
    out: Vec<(StreamId, Bytes)>,
    /// Encoded size at which a response is fragmented, if its watcher requested that.
    fragment_bytes: usize,
    progress_interval_ms: u64,
    limits: WatchLimits,
    event_count: u64,
}

impl Watchers {
    pub fn new(fragment_bytes: usize, progress_interval_ms: u64, limits: WatchLimits) -> Watchers {
        Watchers {
            streams: BTreeMap::new(),
            synced: WatcherIndex::default(),
            catching_up: BTreeSet::new(),
            backlogged: BTreeSet::new(),
            reads_max: usize::MAX,
            out: Vec::new(),
            fragment_bytes,
            progress_interval_ms,
            limits,
            event_count: 0,
        }
    }

    /// Defers the previous values of large revisions to [`Watchers::step_backlogs`]. By default
    /// these are revisions with more than 125 keys, about the most that a transaction may put.
    pub(crate) fn with_backlogs(self) -> Watchers {
        Watchers { reads_max: self.limits.catch_up_revisions / 8, ..self }
    }

    pub(crate) fn has_backlog(&self) -> bool {
        !self.backlogged.is_empty()
    }

    /// Reads a few previous values for each stream that waits for some.
    pub(crate) fn step_backlogs<V: Values>(
        &mut self,
        store: &Store,
        values: &V,
    ) -> Result<(), Error>
    where
        V::Error: std::fmt::Display,
    {
        for stream in std::mem::take(&mut self.backlogged) {
            let Some(state) = self.streams.get_mut(&stream) else { continue };
            let done = state.backlog.step(|mut item| item.encoded(true, store, values))?;
            if !state.backlog.is_empty() {
                self.backlogged.insert(stream);
            }
            done.into_iter().for_each(|response| self.send_now(stream, response));
        }
        Ok(())
    }

    /// Opens a stream. `jitter` in 0..1000 spreads the progress ticks of many streams.
    pub fn open(&mut self, stream: StreamId, credentials: Credentials, now: Time, jitter: u64) {
        // A short interval spans only a few ticks, so any jitter would add a whole tick.
        let spread = if self.progress_interval_ms < JITTERED_INTERVAL_MS_MIN { 0 } else { jitter };
        let every = self.progress_interval_ms + self.progress_interval_ms * spread / 10_000;
        let fresh = WatchStream {
            credentials,
            watchers: BTreeMap::new(),
            next_id: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            progress_due: now + every,
            progress_every_ms: every,
            backlog: Backlog::default(),
        };
        self.streams.insert(stream, fresh);
    }

    pub fn close(&mut self, stream: StreamId) {
        let Some(closed) = self.streams.remove(&stream) else { return };
        for (id, watcher) in closed.watchers {
            self.remove_from_indexes(&watcher.range, (stream, id));
        }
    }

    /// Records that the connection has consumed this many responses.
    pub fn drained(&mut self, stream: StreamId, count: usize) {
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.record_consumed(count);
        }
    }

    /// The largest number of responses in flight on any stream, and the largest number of bytes.
    pub fn max_in_flight(&self) -> (usize, usize) {
        let responses = self.streams.values().map(|stream| stream.in_flight.len()).max();
        let bytes = self.streams.values().map(|stream| stream.in_flight_bytes).max();
        (responses.unwrap_or(0), bytes.unwrap_or(0))
    }

    pub fn limits(&self) -> &WatchLimits {
        &self.limits
    }

    pub fn stream_count(&self) -> usize {
        self.streams.len()
    }

    pub fn watcher_count(&self) -> usize {
        self.streams.values().map(|s| s.watchers.len()).sum()
    }

    pub fn catching_up_count(&self) -> usize {
        self.catching_up.len()
    }

    pub fn event_count(&self) -> u64 {
        self.event_count
    }

    /// Takes the responses produced since the last call.
    pub fn take_responses(&mut self) -> Vec<(StreamId, Bytes)> {
        std::mem::take(&mut self.out)
    }

    /// Credentials of the client that opened the stream.
    pub(crate) fn stream_credentials(&self, stream: StreamId) -> Credentials {
        self.streams.get(&stream).map(|state| state.credentials.clone()).unwrap_or_default()
    }

    /// Creates a watcher, or sends the error `refused` if the client may not read these keys.
    pub fn create(
        &mut self,
        stream: StreamId,
        r: &pb::WatchCreateRequest,
        refused: Option<Error>,
        header: &Header,
    ) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let range = watched_range(r);
        let refused = if r.start_revision < 0 {
            Some("etcdserver: mvcc: required revision has been compacted".to_owned())
        } else if let Some(error) = refused {
            // Go's gRPC prints errors in this form.
            Some(format!("rpc error: code = {:?} desc = {error}", error.code()))
        } else if range.is_empty() {
            Some("mvcc: watcher range is empty".to_owned())
        } else if r.watch_id != 0 && state.watchers.contains_key(&r.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
        } else {
            None
        };
        if let Some(reason) = refused {
            let response = encode_response(header, WHOLE_STREAM, |w| {
                w.bool(3, true);
                w.bool(4, true);
                w.bytes(6, reason.as_bytes());
            });
            self.send_now(stream, response);
            return;
        }
        let mut id = r.watch_id;
        if id == 0 {
            while state.watchers.contains_key(&state.next_id) {
                state.next_id += 1;
            }
            id = state.next_id;
            state.next_id += 1;
        }
        let filters = |filter| r.filters.contains(&i32::from(filter));
        let current = header.revision;
        let next = if r.start_revision == 0 { current + 1 } else { r.start_revision };
        let watcher = Watcher {
            range: range.clone(),
            start: r.start_revision,
            next,
            is_synced: next > current,
            is_compacted: false,
            no_put: filters(pb::watch_create_request::FilterType::Noput),
            no_delete: filters(pb::watch_create_request::FilterType::Nodelete),
            prev_kv: r.prev_kv,
            fragment: r.fragment,
            progress_notify: r.progress_notify,
            had_events: false,
        };
        let is_synced = watcher.is_synced;
        let other = state.watchers.insert(id, watcher);
        assert!(other.is_none(), "watcher {id} of {stream:?} is replaced: {other:?}");
        // A queued progress response would not hold for the new watcher. It stays if a client gave
        // this id to a watcher, whose events must not be dropped.
        if !state.watchers.contains_key(&WHOLE_STREAM) {
            state.backlog.remove_watcher(WHOLE_STREAM);
        }
        if is_synced {
            self.synced.insert(range, (stream, id));
        } else {
            self.catching_up.insert((stream, id));
        }
        let response = encode_response(header, id, |w| w.bool(3, true));
        self.send_now(stream, response);
    }

    pub fn cancel(&mut self, stream: StreamId, id: i64, header: &Header) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let Some(watcher) = state.watchers.remove(&id) else { return };
        state.backlog.remove_watcher(id);
        self.remove_from_indexes(&watcher.range, (stream, id));
        let response = encode_response(header, id, |w| w.bool(4, true));
        self.send_now(stream, response);
    }

    /// Responds to a progress request if all watchers of the stream are synced. Otherwise the
    /// request is dropped.
    pub fn request_progress(&mut self, stream: StreamId, header: &Header) {
        let Some(state) = self.streams.get(&stream) else { return };
        let current = header.revision;
        let item = |w: &Watcher| w.is_synced && !w.is_compacted && w.start <= current;
        let all_synced = state.watchers.values().all(item);
        if !state.watchers.is_empty() && all_synced && state.has_capacity(&self.limits) {
            let response = encode_response(header, WHOLE_STREAM, |_| {});
            self.send_ordered((stream, WHOLE_STREAM), response);
        }
    }

    /// Sends progress responses, which are empty, to the watchers that asked for them and had no
    /// events since the last tick.
    pub fn tick(&mut self, now: Time, header: &Header) {
        let mut quiet = Vec::new();
        for (stream, state) in &mut self.streams {
            if now < state.progress_due {
                continue;
            }
            state.progress_due = now + state.progress_every_ms;
            let has_capacity = state.has_capacity(&self.limits);
            for (id, watcher) in &mut state.watchers {
                let had_events = std::mem::take(&mut watcher.had_events);
                let current = header.revision;
                if watcher.progress_notify
                    && !had_events
                    && has_capacity
                    && watcher.is_synced
                    && !watcher.is_compacted
                    && watcher.start <= current
                {
                    quiet.push((*stream, *id));
                }
            }
        }
        for (stream, id) in quiet {
            let response = encode_response(header, id, |_| {});
            self.send_ordered((stream, id), response);
        }
    }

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
        let item: Vec<EncodedEvent> = events.into_iter().map(EncodedEvent::new).collect();
        // Pairs of a watcher and an event that it wants, by watcher, and then in order. A watcher
        // has only one range, so no pair comes twice.
        let mut wanted: Vec<(WatcherId, usize)> = Vec::new();
        for (i, item) in item.iter().enumerate() {
            self.synced.for_each_match(&item.event.key, &mut |watcher| wanted.push((*watcher, i)));
        }
        wanted.sort_unstable();
        let mut delivery = self.delivery(item, header, store, values);
        for of_stream in wanted.chunk_by(|a, b| a.0.0 == b.0.0) {
            let stream = of_stream[0].0.0;
            let state = self.streams.get_mut(&stream).expect("a listed watcher has a stream");
            for wanted in of_stream.chunk_by(|a, b| a.0 == b.0) {
                let id = wanted[0].0;
                let has_capacity = state.has_capacity(&self.limits);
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
                if !has_capacity {
                    watcher.is_synced = false;
                    watcher.next = main;
                    self.synced.remove(&watcher.range, &id);
                    self.catching_up.insert(id);
                    continue;
                }
                watcher.next = main + 1;
                let share = delivery.encode_for(watcher, wanted.iter().map(|(_, i)| *i))?;
                self.event_count +=
                    delivery.send(share, (id, state), &mut self.out, &mut self.backlogged);
            }
        }
        Ok(())
    }

    /// Feeds lagging watchers from history in one bounded step. Returns whether more can be done
    /// immediately.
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
        let mut batch: Vec<WatcherId> = Vec::new();
        let mut from = i64::MAX;
        let mut compacted_watchers = Vec::new();
        for id in &self.catching_up {
            let state = &self.streams[&id.0];
            if !state.has_capacity(&self.limits) {
                continue;
            }
            let watcher = &state.watchers[&id.1];
            assert!(!watcher.is_synced && !watcher.is_compacted, "{id:?} is unsynced: {watcher:?}");
            let next = watcher.next;
            if next < compacted {
                compacted_watchers.push(*id);
            } else if batch.len() < CATCH_UP_WATCHERS {
                from = from.min(next);
                batch.push(*id);
            }
        }
        for id in compacted_watchers {
            let state = self.streams.get_mut(&id.0).expect("checked above");
            if !state.has_capacity(&self.limits) {
                // Responses to other watchers have filled the stream meanwhile.
                continue;
            }
            self.catching_up.remove(&id);
            let watcher = state.watchers.get_mut(&id.1).expect("checked above");
            watcher.is_compacted = true;
            let header = Header { revision: 0, ..*header };
            let response = encode_response(&header, id.1, |w| {
                w.bool(4, true);
                w.int(5, compacted);
            });
            self.send_ordered(id, response);
        }
        if batch.is_empty() {
            return Ok(false);
        }
        let (item, upto) = read_history(values, from, current, &self.limits)?;
        assert!(upto <= current, "history up to {upto}, and {current} is current");
        assert!(upto >= from.min(current), "history from {from} up to {upto}: no progress");
        let mut delivery = self.delivery(item, header, store, values);
        for id in batch {
            let state = self.streams.get_mut(&id.0).expect("checked above");
            if !state.has_capacity(&self.limits) {
                continue;
            }
            let watcher = state.watchers.get_mut(&id.1).expect("checked above");
            if watcher.next <= upto {
                let matching = |t: &EncodedEvent| {
                    t.event.revision.main >= watcher.next && watcher.range.contains(&t.event.key)
                };
                let item = &delivery.events;
                let indexes: Vec<usize> = (0..item.len()).filter(|i| matching(&item[*i])).collect();
                watcher.next = upto + 1;
                let share = delivery.encode_for(watcher, indexes.iter().copied())?;
                let is_deferred = !share.left.is_empty();
                self.event_count +=
                    delivery.send(share, (id, state), &mut self.out, &mut self.backlogged);
                if is_deferred {
                    continue;
                }
            }
            if upto >= current {
                let state = self.streams.get_mut(&id.0).expect("checked above");
                let watcher = state.watchers.get_mut(&id.1).expect("checked above");
                let next = watcher.next;
                assert!(next > current, "{id:?} was sent all before {next}, not up to {current}");
                watcher.is_synced = true;
                let range = watcher.range.clone();
                self.catching_up.remove(&id);
                self.synced.insert(range, id);
            }
        }
        let has_space = |id: &WatcherId| self.streams[&id.0].has_capacity(&self.limits);
        Ok(self.catching_up.iter().any(has_space))
    }

    /// Makes synced watchers read history again, because the state was replaced by a snapshot.
    pub fn reset(&mut self) {
        for (stream, state) in &mut self.streams {
            for (id, watcher) in &mut state.watchers {
                if watcher.is_synced && !watcher.is_compacted {
                    watcher.is_synced = false;
                    self.catching_up.insert((*stream, *id));
                }
            }
        }
        self.synced = WatcherIndex::default();
    }

    fn send_ordered(&mut self, id: WatcherId, response: Bytes) {
        if let Some(state) = self.streams.get_mut(&id.0) {
            state.send_ordered(id, response, &mut self.out);
        }
    }

    /// Sends a response immediately, ahead of the stream's backlog.
    fn send_now(&mut self, stream: StreamId, response: Bytes) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.record_sent(response.len());
            self.out.push((stream, response));
        }
    }

    fn delivery<'a, V>(
        &self,
        item: Vec<EncodedEvent>,
        header: &Header,
        store: &'a Store,
        values: &'a V,
    ) -> Delivery<'a, V> {
        let responses = EventResponseEncoder::new(header, self.fragment_bytes);
        Delivery {
            events: item,
            responses,
            store,
            values,
            reads_max: self.reads_max,
            encoded: Vec::new(),
        }
    }

    fn remove_from_indexes(&mut self, range: &KeyRange, id: WatcherId) {
        self.catching_up.remove(&id);
        self.synced.remove(range, &id);
    }
}

/// The keys that a request watches. An empty key means the smallest possible key.
pub(crate) fn watched_range(r: &pb::WatchCreateRequest) -> KeyRange {
    let key = if r.key.is_empty() { &[0] } else { &r.key[..] };
    // Copies the keys: slices would keep the whole receive buffer alive.
    KeyRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&r.range_end))
}

norn_words::fields! { Watcher {
    range, start, next, is_synced, is_compacted, no_put, no_delete, prev_kv, fragment, progress_notify,
    had_events,
} }
norn_words::fields! { WatchStream {
    credentials, watchers, next_id, in_flight, in_flight_bytes, progress_due, progress_every_ms,
} else {
    backlog = Backlog::default(),
} }

impl Watchers {
    /// Writes all streams and watchers to an image.
    pub(crate) fn image(&self, image: &mut Image) {
        let Watchers { streams, synced: _, catching_up, out, .. } = self;
        debug_assert!(out.is_empty(), "between two turns nothing waits here");
        image.push(streams);
        image.push(catching_up);
        image.push(&self.event_count);
    }

    /// Restores the streams and watchers from an image, keeping the settings of `self`.
    pub(crate) fn resume(self, from: &mut Bytes) -> Result<Watchers, DecodeError> {
        let mut watchers = self;
        watchers.streams = Codec::take(from)?;
        watchers.catching_up = Codec::take(from)?;
        watchers.event_count = Codec::take(from)?;
        for (stream, state) in &watchers.streams {
            for (id, watcher) in state.watchers.iter().filter(|(_, watcher)| watcher.is_synced) {
                watchers.synced.insert(watcher.range.clone(), (*stream, *id));
            }
        }
        Ok(watchers)
    }
}
