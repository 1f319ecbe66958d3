//! A watch stream: its watchers, and the responses that its client has yet to consume.
//!
//! All streams share one pool of bytes. A few streams may take most of it. Of the rest, a stream
//! may hold a fraction of what is free. So the more clients stop reading, the less each of them
//! holds, and a client that reads always has a minimum.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use norn_knobs::Knob;
use serde::{Deserialize, Serialize};

use super::backlog::{Backlog, QueuedResponse};
use super::events::EventFilter;
use super::limits::WatchLimits;
use super::part::WatchOutput;
use super::replay::{ReplayPacer, quantum_bytes};
use super::rounds::Rounds;
use crate::Time;
use crate::auth::{Credentials, Login};
use crate::ids::StreamId;

/// Size of the pool, in multiples of [`WatchLimits::bytes_in_flight`].
const POOL_FACTOR: usize = 3;
/// One part in `RESERVE_DIVISOR` of the pool is a reserve. Once only the reserve is left, a stream
/// may hold one part in `FRACTION_DIVISOR` of the free bytes. Fifty streams must stall before the
/// others are left with the minimum.
const RESERVE_DIVISOR: usize = 3;
const FRACTION_DIVISOR: usize = 7;
/// Bytes that a stream may hold although the pool is exhausted: one HTTP/2 frame.
const STREAM_BYTES_MIN: Knob<usize> = Knob::new(16 << 10, 100..=1_000);
/// Time without progress after which a streamed response no longer delays compactions. Parts are at
/// most a few hundred kilobytes, so a client on a link of 200 kbit/s makes progress in time.
const STALL_MS_MAX: u64 = 15_000;

/// Memory of a watcher and its index entries without its keys, as measured.
const WATCHER_BYTES: usize = 600;

/// Id of a watcher: its stream, and its number there.
pub(super) type WatcherId = (StreamId, i64);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Watcher {
    pub(super) filter: EventFilter,
    /// Length of the keys that delimit its range.
    pub(super) key_bytes: usize,
    /// First revision that the client wants, or 0 for "from now on". The watcher gets nothing
    /// before this revision, not even progress.
    pub(super) start: i64,
    /// The next main revision to send to the watcher.
    pub(super) next: i64,
    pub(super) is_synced: bool,
    /// Whether the client was notified that the watcher's revisions are compacted. The watcher
    /// stays, inactive, until the client cancels it.
    pub(super) is_compacted: bool,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
    pub(super) progress_notify: bool,
    /// Whether there were events since the last progress tick.
    pub(super) had_events: bool,
}

impl Watcher {
    pub(super) fn bytes(&self) -> usize {
        WATCHER_BYTES + self.key_bytes
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct WatchStream {
    pub(super) credentials: Credentials,
    /// Who the client has proved to be. A token proves that when it creates a watcher.
    pub(super) login: Option<Login>,
    pub(super) watchers: BTreeMap<i64, Watcher>,
    /// Sum of [`Watcher::bytes`].
    pub(super) watcher_bytes: usize,
    /// Next id for a watcher whose client has chosen none. These ids only grow.
    pub(super) next_id: i64,
    pub(super) progress_due: Time,
    pub(super) progress_every_ms: u64,
    pub(super) responses: StreamResponses,
    pub(super) has_previews: bool,
    /// Number of its watchers that are synced.
    pub(super) synced_count: usize,
    pub(super) replay: ReplayPacer,
    pub(super) rounds: Rounds,
}

impl WatchStream {
    /// Whether the stream may be sent more history now.
    pub(super) fn may_catch_up(&self, outbox: &Outbox) -> bool {
        // A streamed response is at least a quantum, so nothing may queue after it while the stream
        // has synced watchers.
        let is_streaming = self.synced_count > 0 && !self.responses.backlog.is_empty();
        let is_paused = self.replay.is_paused() || self.rounds.is_paused();

        self.responses.has_capacity(outbox) && !is_paused && !is_streaming
    }

    pub(super) fn replay_quantum(&self, outbox: &Outbox) -> usize {
        quantum_bytes(outbox.limits.bytes_in_flight, self.synced_count > 0)
    }
}

/// The responses of one stream that are not consumed yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct StreamResponses {
    /// Lengths of the responses that the host has, oldest first.
    in_flight: VecDeque<usize>,
    /// Sum of `in_flight`.
    in_flight_bytes: usize,
    pub(super) backlog: Backlog,
}

/// What the streams share.
#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) limits: WatchLimits,
    /// The time of the last tick.
    pub(super) now: Time,
    /// Responses for the host.
    pub(super) out: Vec<(StreamId, WatchOutput)>,
    /// Bytes of the responses of all streams, in flight and in backlogs.
    pub(super) bytes: usize,
    /// For each stream with a backlog: the oldest revision that it reads, and its last progress.
    pub(super) backlogged: BTreeMap<StreamId, (i64, Time)>,
    /// Streams whose backlog may be able to make progress.
    pub(super) runnable: BTreeSet<StreamId>,
}

impl Outbox {
    pub(super) fn new(limits: WatchLimits) -> Outbox {
        Outbox {
            limits,
            now: Time::default(),
            out: Vec::new(),
            bytes: 0,
            backlogged: BTreeMap::new(),
            runnable: BTreeSet::new(),
        }
    }

    /// Bytes that one stream may hold now.
    fn stream_bytes_max(&self) -> usize {
        let pool = self.limits.bytes_in_flight.saturating_mul(POOL_FACTOR);
        let free = pool.saturating_sub(self.bytes);
        let share = free.saturating_sub(pool / RESERVE_DIVISOR).max(free / FRACTION_DIVISOR);

        // Once the minimums of stalled streams add up to another pool, each stream holds only one
        // response.
        let min = if self.bytes / 2 < pool { STREAM_BYTES_MIN.get() } else { 1 };
        share.max(min).min(self.limits.bytes_in_flight)
    }

    /// Bytes by which one response may exceed its stream's limit.
    pub(super) fn overshoot_max(&self) -> usize {
        STREAM_BYTES_MIN.get().min(self.limits.bytes_in_flight)
    }

    /// Whether a response that makes progress reads revisions that this compaction removes.
    pub(super) fn reads_below(&self, compaction: i64, now: Time) -> bool {
        let mut backlogs = self.backlogged.values();
        backlogs
            .any(|(oldest, progress)| *oldest < compaction && now.since(*progress) < STALL_MS_MAX)
    }
}

impl StreamResponses {
    /// Number and bytes of the responses that the host has.
    pub(super) fn in_flight(&self) -> (usize, usize) {
        (self.in_flight.len(), self.in_flight_bytes)
    }

    pub(super) fn bytes(&self) -> usize {
        self.in_flight_bytes + self.backlog.bytes()
    }

    /// Bytes that may be added. 0 if the stream is full.
    pub(super) fn capacity(&self, outbox: &Outbox) -> usize {
        let fits = self.in_flight.len() + self.backlog.len() < outbox.limits.responses_in_flight;
        if fits { outbox.stream_bytes_max().saturating_sub(self.bytes()) } else { 0 }
    }

    pub(super) fn has_capacity(&self, outbox: &Outbox) -> bool {
        self.capacity(outbox) > 0
    }

    /// Like [`capacity`](Self::capacity), for the response that the backlog waits for.
    pub(super) fn capacity_ahead_of_backlog(&self, outbox: &Outbox) -> usize {
        let fits = self.in_flight.len() < outbox.limits.responses_in_flight;
        if fits { outbox.stream_bytes_max().saturating_sub(self.in_flight_bytes) } else { 0 }
    }

    /// Passes a response to the host.
    pub(super) fn emit(&mut self, stream: StreamId, response: Bytes, outbox: &mut Outbox) {
        self.emit_output(stream, WatchOutput::Response(response), outbox);
    }

    pub(super) fn emit_output(
        &mut self,
        stream: StreamId,
        output: WatchOutput,
        outbox: &mut Outbox,
    ) {
        let len = output.bytes().len();
        self.in_flight.push_back(len);
        self.in_flight_bytes += len;
        outbox.bytes += len;
        outbox.out.push((stream, output));
    }

    /// Sends a response. If the stream has a backlog, queues it there to preserve the order.
    pub(super) fn send_ordered(&mut self, id: WatcherId, response: Bytes, outbox: &mut Outbox) {
        let (stream, watch_id) = id;
        if self.backlog.is_empty() {
            self.emit(stream, response, outbox);
        } else {
            outbox.bytes += response.len();
            self.backlog.push(watch_id, QueuedResponse::Encoded(response));
        }
    }

    /// Sends the response to a request, ahead of the backlog.
    pub(super) fn send_reply(&mut self, stream: StreamId, reply: Bytes, outbox: &mut Outbox) {
        if self.backlog.has_begun() {
            outbox.bytes += reply.len();
            self.backlog.push_reply(reply);
        } else {
            self.emit(stream, reply, outbox);
        }
    }

    /// Sends a watcher's last response, and drops those that it has queued. The last one goes
    /// first: a progress response in the backlog must not reach a watcher that lacks events.
    pub(super) fn end_watcher(&mut self, id: WatcherId, last: Bytes, outbox: &mut Outbox) {
        let (stream, watch_id) = id;
        self.send_reply(stream, last, outbox);
        self.change_backlog(stream, outbox, |backlog| backlog.remove_watcher(watch_id));
    }

    /// Changes the backlog, and sends the responses that then no longer wait. Keeps the outbox's
    /// byte count and its lists of streams up to date.
    pub(super) fn change_backlog(
        &mut self,
        stream: StreamId,
        outbox: &mut Outbox,
        change: impl FnOnce(&mut Backlog),
    ) {
        outbox.bytes -= self.backlog.bytes();
        change(&mut self.backlog);
        let sendable = self.backlog.take_sendable();
        outbox.bytes += self.backlog.bytes();
        for response in sendable {
            self.emit(stream, response, outbox);
        }

        match self.backlog.oldest_main() {
            Some(oldest) => {
                let (oldest_read, _) =
                    outbox.backlogged.entry(stream).or_insert((oldest, outbox.now));
                *oldest_read = oldest;
                outbox.runnable.insert(stream);
            }
            None => {
                outbox.backlogged.remove(&stream);
                outbox.runnable.remove(&stream);
            }
        }
    }

    /// Returns the bytes of the `count` oldest responses in flight to the shared pool.
    pub(super) fn record_consumed(&mut self, count: usize, outbox: &mut Outbox) {
        let count = count.min(self.in_flight.len());
        let consumed = self.in_flight.drain(..count).sum::<usize>();
        self.in_flight_bytes -= consumed;
        outbox.bytes -= consumed;

        let bytes = self.in_flight_bytes;
        assert!(bytes == 0 || !self.in_flight.is_empty(), "{bytes} bytes without a response");
    }
}
