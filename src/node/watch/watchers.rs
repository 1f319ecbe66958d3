//! Watchers: the keys that each watches, and the revision up to which it has been sent events.
//!
//! A watcher is *synced* when it has been sent everything up to the current revision. It then gets
//! events as they are applied. Otherwise it is *catching up*: it is only a cursor, and is fed from
//! history in bounded steps while its stream has capacity. When a slow client's stream is full, its
//! watchers fall back to catching up. So a slow client costs only a cursor, and apply never waits.
//! A single revision that is too large for its stream is *streamed* from history in parts.
//!
//! Guarantees to each watcher:
//!
//! - Events come in order of revision, none twice, and none is left out.
//! - All events of a revision come in one response, unless it is fragmented.
//! - No event is sent once the user may not read it.
//! - After a response with events or with progress at revision R, no event up to R is missing.

mod feed;
mod revocation;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_knobs::sometimes;
use norn_mvcc::KeyRange;
use norn_proto::etcdserverpb as pb;
use norn_words::{DecodeError, Image, decode};

use super::part::WatchOutput;
use crate::auth::{Credentials, Login};
use crate::encoding::wire::Header;
use crate::ids::StreamId;
use crate::watch::by_key::WatcherIndex;
use crate::watch::events::EventFilter;
use crate::watch::large_revision::LargeRevision;
use crate::watch::limits::WatchLimits;
use crate::watch::replay::{Grace, ReplayPacer};
use crate::watch::responses::encode_response;
use crate::watch::rounds::Rounds;
use crate::watch::split_events::SplitEvents;
use crate::watch::stream::{Outbox, StreamResponses, WatchStream, Watcher, WatcherId};
use crate::{Error, Time};

/// Pause between catch-up steps while clients are active. Without it, a client with thousands of
/// lagging watchers would keep the thread busy.
const CATCH_UP_PAUSE_MS: u64 = 1;

/// Time without progress after which the events that streams share are dropped.
const SHARED_IDLE_MS_MAX: u64 = 1_000;

/// The watch id of a response that concerns the whole stream.
const WHOLE_STREAM: i64 = -1;

/// Shortest progress notification interval that gets jitter. Many streams may have been opened at
/// the same time.
const JITTERED_INTERVAL_MS_MIN: u64 = 1_000;

/// All watchers of a node. Their output is encoded `WatchResponse`s, in order per stream.
#[derive(Debug)]
pub struct Watchers {
    streams: BTreeMap<StreamId, WatchStream>,
    /// Synced watchers by the keys that they watch.
    synced: WatcherIndex<WatcherId>,
    /// Lagging watchers by stream, next revision and id. A stream's oldest is fed first.
    catching_up: BTreeSet<(StreamId, i64, i64)>,
    /// Streams that may have both lagging watchers and capacity. A full stream is listed again when
    /// its client consumes a response, so stalled streams cost no time.
    can_catch_up: BTreeSet<StreamId>,
    /// The streams that pause between two [`Rounds`], by the end of that pause.
    paused: BTreeSet<(Time, StreamId)>,
    /// The streams of `can_catch_up` that may still read compacted history. Compactions wait for
    /// them.
    graces: BTreeMap<StreamId, Grace>,
    /// The streams that were last chosen, in round-robin order, to catch up and to send a part.
    last_caught_up: StreamId,
    last_streamed: StreamId,
    outbox: Outbox,
    split: SplitEvents,
    large_revision: Option<LargeRevision>,
    /// Whether this turn has fed lagging watchers. A turn may produce several outputs.
    pub(crate) has_stepped: bool,
    /// When the last catch-up step ran.
    caught_up_at: Time,
    /// Encoded size at which a response is fragmented, if its watcher requested that.
    fragment_bytes: usize,
    progress_interval_ms: u64,
    event_count: u64,
}

impl Watchers {
    pub fn new(fragment_bytes: usize, progress_interval_ms: u64, limits: WatchLimits) -> Watchers {
        Watchers {
            streams: BTreeMap::new(),
            synced: WatcherIndex::default(),
            catching_up: BTreeSet::new(),
            can_catch_up: BTreeSet::new(),
            paused: BTreeSet::new(),
            graces: BTreeMap::new(),
            last_caught_up: StreamId(0),
            last_streamed: StreamId(0),
            outbox: Outbox::new(limits),
            split: SplitEvents::default(),
            large_revision: None,
            has_stepped: false,
            caught_up_at: Time::default(),
            fragment_bytes,
            progress_interval_ms,
            event_count: 0,
        }
    }

    /// When lagging watchers are to be fed next. `None` if none can be.
    pub(crate) fn catch_up_due(&self, now: Time, are_clients_active: bool) -> Option<Time> {
        let pause_ms = if are_clients_active { CATCH_UP_PAUSE_MS } else { 0 };
        let next_step = (!self.can_catch_up.is_empty()).then_some(now);
        let next_round = self.paused.first().map(|(until, _)| now.max(*until));

        next_step.or(next_round).map(|due| due.max(self.caught_up_at + pause_ms))
    }

    /// Begins a catch-up step: lists the streams whose pause between two rounds has ended.
    pub(crate) fn begin_catch_up(&mut self, now: Time) {
        self.caught_up_at = now;

        while let Some(&(until, stream)) = self.paused.first()
            && until <= now
        {
            self.paused.pop_first();
            if let Some(state) = self.streams.get_mut(&stream) {
                state.rounds.end_pause_if_due(now);
                self.can_catch_up.insert(stream);
            }
        }
    }

    /// Whether a streamed response may be able to send a part.
    pub fn has_parts(&self) -> bool {
        !self.outbox.runnable.is_empty()
    }

    /// Whether a response in progress needs revisions that a compaction at this revision removes.
    pub(crate) fn reads_below(&self, compaction: i64, now: Time) -> bool {
        self.outbox.reads_below(compaction, now)
            || self.graces.values().any(|grace| grace.compacted < compaction)
    }

    /// Gives a [`Grace`] to the streams that a compaction overtakes although they are not full, or
    /// after a pause. The compacted revision has moved from `before` to `compacted`.
    pub(crate) fn on_compaction(&mut self, before: i64, compacted: i64) {
        for (stream, state) in &mut self.streams {
            // `i64::MIN` is the lowest watch id, so the range selects by revision alone.
            let overtaken = (*stream, before, i64::MIN)..(*stream, compacted, i64::MIN);
            let excused_until = state.rounds.excuses_lag_until();
            let is_excused = self.outbox.now < excused_until;

            if (is_excused || state.responses.has_capacity(&self.outbox))
                && self.catching_up.range(overtaken).next().is_some()
            {
                state.replay = ReplayPacer::default();
                state.rounds = Rounds::default();
                self.graces.entry(*stream).or_insert(Grace::new(before, excused_until));
                self.can_catch_up.insert(*stream);
            }
        }
    }

    /// Opens a stream. `jitter` in 0..1000 spreads the progress ticks of many streams.
    pub fn open(&mut self, stream: StreamId, credentials: Credentials, now: Time, jitter: u64) {
        // A short interval gets no jitter: it spans only a few ticks, and any jitter would add a
        // whole tick.
        let spread = if self.progress_interval_ms < JITTERED_INTERVAL_MS_MIN { 0 } else { jitter };
        let interval_ms = self.progress_interval_ms + self.progress_interval_ms * spread / 10_000;

        let fresh = WatchStream {
            login: Login::without_password(&credentials),
            credentials,
            watchers: BTreeMap::new(),
            watcher_bytes: 0,
            next_id: 0,
            progress_due: now + interval_ms,
            progress_every_ms: interval_ms,
            responses: StreamResponses::default(),
            has_previews: false,
            synced_count: 0,
            replay: ReplayPacer::default(),
            rounds: Rounds::default(),
        };

        self.streams.insert(stream, fresh);
    }

    pub(crate) fn enable_previews(&mut self, stream: StreamId) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.has_previews = true;
        }
    }

    pub fn close(&mut self, stream: StreamId) {
        let Some(closed) = self.streams.remove(&stream) else { return };
        debug_assert_eq!(
            closed.synced_count,
            closed.watchers.values().filter(|watcher| watcher.is_synced).count(),
            "synced watchers of {stream:?}"
        );
        debug_assert_eq!(
            closed.watcher_bytes,
            closed.watchers.values().map(Watcher::bytes).sum::<usize>(),
            "bytes of the watchers of {stream:?}"
        );

        for (id, watcher) in closed.watchers {
            self.remove_from_indexes(&watcher, (stream, id));
        }

        self.can_catch_up.remove(&stream);
        self.graces.remove(&stream);
        self.outbox.bytes -= closed.responses.bytes();
        self.outbox.backlogged.remove(&stream);
        self.outbox.runnable.remove(&stream);
    }

    /// Records that the connection has consumed this many responses.
    pub(crate) fn drained(&mut self, stream: StreamId, count: usize) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        state.responses.record_consumed(count, &mut self.outbox);
        state.replay.record_consumed(count);

        if !state.responses.backlog.is_empty() {
            self.outbox.runnable.insert(stream);
        }
        if self.lagging(stream).next().is_some() {
            self.can_catch_up.insert(stream);
        }
    }

    /// The largest number of responses in flight on any stream, and the largest number of bytes.
    pub(crate) fn max_in_flight(&self) -> (usize, usize) {
        let mut responses_max = 0;
        let mut bytes_max = 0;
        for stream in self.streams.values() {
            let (responses, bytes) = stream.responses.in_flight();
            responses_max = responses_max.max(responses);
            bytes_max = bytes_max.max(bytes);
        }

        (responses_max, bytes_max)
    }

    pub fn limits(&self) -> &WatchLimits {
        &self.outbox.limits
    }

    pub fn stream_count(&self) -> usize {
        self.streams.len()
    }

    pub fn watcher_count(&self) -> usize {
        self.streams.values().map(|stream| stream.watchers.len()).sum()
    }

    /// An estimate of the memory that a stream's watchers take, without their responses.
    pub fn watcher_bytes(&self, stream: StreamId) -> usize {
        self.streams.get(&stream).map_or(0, |state| state.watcher_bytes)
    }

    pub fn catching_up_count(&self) -> usize {
        self.catching_up.len()
    }

    pub fn event_count(&self) -> u64 {
        self.event_count
    }

    /// Takes the responses produced since the last call.
    pub fn take_outputs(&mut self) -> Vec<(StreamId, WatchOutput)> {
        std::mem::take(&mut self.outbox.out)
    }

    /// Credentials of the client that opened the stream.
    pub(crate) fn stream_credentials(&self, stream: StreamId) -> Credentials {
        self.streams.get(&stream).map(|state| state.credentials.clone()).unwrap_or_default()
    }

    /// Creates a watcher, or sends the error `refused` if the client may not read these keys.
    pub fn create(
        &mut self,
        stream: StreamId,
        request: &pb::WatchCreateRequest,
        refused: Option<Error>,
        header: &Header,
    ) {
        let Some(state) = self.streams.get_mut(&stream) else { return };

        let range = watched_range(request);
        let is_id_taken = request.watch_id != 0 && state.watchers.contains_key(&request.watch_id);
        if let Some(reason) = cancel_reason(request, &range, refused, is_id_taken) {
            let response = encode_response(header, WHOLE_STREAM, |writer| {
                // The fields are `created`, `canceled` and `cancel_reason`.
                writer.bool(3, true);
                writer.bool(4, true);
                writer.bytes(6, reason.as_bytes());
            });
            self.send_now(stream, response);
            return;
        }

        // An id of 0 leaves the choice to the server.
        let mut id = request.watch_id;
        if id == 0 {
            while state.watchers.contains_key(&state.next_id) {
                state.next_id += 1;
            }
            id = state.next_id;
            state.next_id += 1;
        }

        let has_filter = |filter| request.filters.contains(&i32::from(filter));
        let current = header.revision;
        // A start revision of 0 means from now on.
        let next = if request.start_revision == 0 { current + 1 } else { request.start_revision };
        let filter = EventFilter {
            range: range.clone(),
            no_put: has_filter(pb::watch_create_request::FilterType::Noput),
            no_delete: has_filter(pb::watch_create_request::FilterType::Nodelete),
        };
        let watcher = Watcher {
            filter,
            key_bytes: request.key.len() + request.range_end.len(),
            start: request.start_revision,
            next,
            is_synced: next > current,
            is_compacted: false,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            had_events: false,
        };

        let is_synced = watcher.is_synced;
        state.watcher_bytes += watcher.bytes();
        let other = state.watchers.insert(id, watcher);
        assert!(other.is_none(), "watcher {id} of {stream:?} is replaced: {other:?}");

        // Drop the stream's queued progress responses, which would not hold for the new watcher.
        // They are queued under the id `WHOLE_STREAM`. So skip this if a client has given that id
        // to a watcher, whose events would be dropped too.
        if !state.watchers.contains_key(&WHOLE_STREAM) {
            state.responses.change_backlog(stream, &mut self.outbox, |backlog| {
                backlog.remove_watcher(WHOLE_STREAM);
            });
        }

        if is_synced {
            state.synced_count += 1;
            self.synced.insert(range, (stream, id));
        } else {
            // A grace period lets a stream read history that is compacted but not yet removed. End
            // it, because a new watcher must not be served that history.
            self.graces.remove(&stream);
            self.catching_up.insert((stream, next, id));
            self.can_catch_up.insert(stream);
        }

        // Field 3 is `created`.
        let response = encode_response(header, id, |writer| writer.bool(3, true));
        self.send_now(stream, response);
    }

    /// Removes a watcher with its queued responses, and confirms that. An unknown id is ignored.
    pub fn cancel(&mut self, stream: StreamId, id: i64, header: &Header) {
        self.cancel_because(stream, id, header, "");
    }

    fn cancel_because(&mut self, stream: StreamId, id: i64, header: &Header, reason: &str) {
        let Some(state) = self.streams.get_mut(&stream) else { return };
        let Some(watcher) = state.watchers.remove(&id) else { return };

        state.watcher_bytes -= watcher.bytes();
        if watcher.is_synced {
            state.synced_count -= 1;
        }

        let response = encode_response(header, id, |writer| {
            // The fields are `canceled` and `cancel_reason`.
            writer.bool(4, true);
            writer.bytes(6, reason.as_bytes());
        });
        state.responses.end_watcher((stream, id), response, &mut self.outbox);
        self.remove_from_indexes(&watcher, (stream, id));
    }

    /// Responds to a progress request if all watchers of the stream are synced. Otherwise the
    /// request is dropped.
    pub(crate) fn request_progress(&mut self, stream: StreamId, header: &Header) {
        let Some(state) = self.streams.get(&stream) else { return };

        let current = header.revision;
        let is_current = |watcher: &Watcher| {
            watcher.is_synced && !watcher.is_compacted && watcher.start <= current
        };
        let all_synced = state.watchers.values().all(is_current);
        sometimes!(
            "progress is requested while a watcher lags",
            state.watchers.values().any(|watcher| !watcher.is_synced && !watcher.is_compacted)
        );
        if !state.watchers.is_empty() && all_synced && state.responses.has_capacity(&self.outbox) {
            let response = encode_response(header, WHOLE_STREAM, |_| {});
            self.send_ordered((stream, WHOLE_STREAM), response);
        }
    }

    /// Sends progress responses, which are empty, to the watchers that asked for them and had no
    /// events since the last tick.
    pub fn tick(&mut self, now: Time, header: &Header) {
        self.outbox.now = now;

        // No catch-up step visits a full stream, so its grace must end here.
        let can_catch_up = &self.can_catch_up;
        self.graces
            .retain(|stream, grace| now < grace.excused_until || can_catch_up.contains(stream));

        // Drop the cached events if no streamed response makes progress: they do not count against
        // the streams' byte limits.
        let is_idle = |(_, progress_at): &(i64, Time)| now.since(*progress_at) > SHARED_IDLE_MS_MAX;
        if self.outbox.backlogged.values().all(is_idle) {
            self.split = SplitEvents::default();
        }
        self.large_revision.take_if(|kept| now.since(kept.used_at) > SHARED_IDLE_MS_MAX);

        let mut quiet = Vec::new();
        for (stream, state) in &mut self.streams {
            if now < state.progress_due {
                continue;
            }

            // Counting from now would add each tick's delay to the interval. After a long pause, at
            // most one notification is made up for.
            state.progress_due = now.max(state.progress_due + state.progress_every_ms);

            let has_capacity = state.responses.has_capacity(&self.outbox);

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

    /// Moves the cursors of the synced watchers past `current`. A cursor otherwise moves only with
    /// an event, so after a [reset](Self::reset) a quiet watcher would seem to need old revisions.
    pub(crate) fn advance_synced(&mut self, current: i64) {
        let watchers = self.streams.values_mut().flat_map(|state| state.watchers.values_mut());

        for watcher in watchers.filter(|watcher| watcher.is_synced) {
            watcher.next = watcher.next.max(current + 1);
        }
    }

    /// Makes synced watchers read history again, because the state was replaced by a snapshot.
    pub(crate) fn reset(&mut self) {
        self.graces.clear();
        for (stream, state) in &mut self.streams {
            state.synced_count = 0;
            for (id, watcher) in &mut state.watchers {
                if watcher.is_synced && !watcher.is_compacted {
                    sometimes!("a snapshot replaces the state under a synced watcher");
                    watcher.is_synced = false;
                    self.catching_up.insert((*stream, watcher.next, *id));
                    self.can_catch_up.insert(*stream);
                }
            }
        }

        self.synced = WatcherIndex::default();
        self.split = SplitEvents::default();
        self.large_revision = None;
    }

    fn send_ordered(&mut self, id: WatcherId, response: Bytes) {
        let (stream, _) = id;
        if let Some(state) = self.streams.get_mut(&stream) {
            state.responses.send_ordered(id, response, &mut self.outbox);
        }
    }

    /// Sends a response immediately, ahead of the stream's backlog.
    fn send_now(&mut self, stream: StreamId, response: Bytes) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.responses.send_reply(stream, response, &mut self.outbox);
        }
    }

    /// The next revisions and the ids of a stream's lagging watchers, oldest first.
    fn lagging(&self, stream: StreamId) -> impl Iterator<Item = (i64, i64)> + '_ {
        // These bounds cover every revision and watch id of the stream.
        let all = (stream, i64::MIN, i64::MIN)..=(stream, i64::MAX, i64::MAX);
        self.catching_up.range(all).map(|(_, next, id)| (*next, *id))
    }

    fn remove_from_indexes(&mut self, watcher: &Watcher, id: WatcherId) {
        let (stream, watch_id) = id;
        self.catching_up.remove(&(stream, watcher.next, watch_id));
        self.synced.remove(&watcher.filter.range, &id);
    }
}

/// Why a watcher cannot be created, with etcd's texts and in the order of its checks.
fn cancel_reason(
    request: &pb::WatchCreateRequest,
    range: &KeyRange,
    refused: Option<Error>,
    is_id_taken: bool,
) -> Option<String> {
    if request.start_revision < 0 {
        Some("etcdserver: mvcc: required revision has been compacted".to_owned())
    } else if let Some(error) = refused {
        Some(grpc_error_text(&error))
    } else if range.is_empty() {
        Some("mvcc: watcher range is empty".to_owned())
    } else if is_id_taken {
        Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
    } else {
        None
    }
}

/// An error as Go's gRPC prints it.
fn grpc_error_text(error: &Error) -> String {
    format!("rpc error: code = {:?} desc = {error}", error.code())
}

/// The keys that a request watches. An empty key means the smallest possible key.
pub(crate) fn watched_range(request: &pb::WatchCreateRequest) -> KeyRange {
    let key = if request.key.is_empty() { &[0] } else { &request.key[..] };
    // Copy the keys: slices would keep the whole receive buffer alive.
    KeyRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end))
}

impl Watchers {
    /// Writes all streams and watchers to an image.
    pub(crate) fn image(&self, image: &mut Image) {
        let Watchers { streams, synced: _, catching_up, outbox, .. } = self;
        debug_assert!(outbox.out.is_empty(), "between two turns nothing waits here");

        image.push(streams);
        image.push(catching_up);
        image.push(&self.event_count);
        image.push(&self.can_catch_up);
        image.push(&(self.last_caught_up, self.last_streamed, outbox.now));
        image.push(&outbox.backlogged);
        image.push(&outbox.runnable);
        image.push(&self.caught_up_at);
        image.push(&self.split);
        image.push(&self.graces);
        image.push(&self.paused);
        image.push(&self.large_revision);
    }

    /// Restores the streams and watchers from an image, keeping the settings of `self`.
    pub(crate) fn resume(self, from: &mut Bytes) -> Result<Watchers, DecodeError> {
        let mut watchers = self;
        watchers.streams = decode(from)?;
        watchers.catching_up = decode(from)?;
        watchers.event_count = decode(from)?;
        watchers.can_catch_up = decode(from)?;
        (watchers.last_caught_up, watchers.last_streamed, watchers.outbox.now) = decode(from)?;
        watchers.outbox.backlogged = decode(from)?;
        watchers.outbox.runnable = decode(from)?;
        watchers.caught_up_at = decode(from)?;
        watchers.split = decode(from)?;
        watchers.graces = decode(from)?;
        watchers.paused = decode(from)?;
        watchers.large_revision = decode(from)?;

        // The outbox's byte count and the index of synced watchers follow from the streams.
        for (stream, state) in &watchers.streams {
            watchers.outbox.bytes += state.responses.bytes();
            for (id, watcher) in state.watchers.iter().filter(|(_, watcher)| watcher.is_synced) {
                watchers.synced.insert(watcher.filter.range.clone(), (*stream, *id));
            }
        }
        Ok(watchers)
    }
}
