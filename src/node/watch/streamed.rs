//! The events of one revision for one watcher, read from history at the pace of the client.
//!
//! A revision may delete a million keys, and their previous values may add up to gigabytes or be
//! outside the page cache. Such a response holds only a position in history. One pass over the
//! revision measures a message, and a second one encodes it in parts. The JSON gateway needs a
//! third pass: it first gets a copy, the *preview*, from which it learns the length of the JSON.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::{Knob, sometimes};
use norn_mvcc::{Event, Revision, Store, Values};
use serde::{Deserialize, Serialize};

use super::events::{EventFilter, encode_event, encoded_len, previous_revision, storage_error};
use super::part::{WatchOutput, WatchPart};
use super::responses::EventResponseEncoder;
use super::split_events::SplitEvents;
use crate::Error;
use crate::encoding::wire::{Writer, field_bytes};

/// Number of history records that one step visits: a quarter of a millisecond.
const STEP_RECORDS_MAX: Knob<usize> = Knob::new(1_000, 1..=8);
/// An event is split into at most this many parts, because each may have to read it again.
const PARTS_PER_EVENT_MAX: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StreamedResponse {
    encoder: EventResponseEncoder,
    filter: EventFilter,
    with_previous: bool,
    may_split: bool,
    main: i64,
    /// Sub revision at which the current message begins.
    start: i64,
    /// Sub revision of the next record to measure or to encode.
    next: i64,
    /// Length of the events of the current message, as far as they were measured.
    event_bytes: u64,
    /// The message that is being sent. `None` while it is measured.
    message: Option<Message>,
    /// Whether a part or a fragment was sent, so that the rest cannot be withdrawn.
    has_begun: bool,
    /// Whether an event that was measured is an [overwritten put](is_overwritten).
    has_overwritten_put: bool,
    /// Whether the response leaves out what a compaction at `main` removes.
    is_compacted: bool,
}

#[derive(Debug, Serialize, Deserialize)]
struct Message {
    /// Sub revision at which the next fragment begins. `None` in the last one.
    end: Option<i64>,
    /// Bytes of the events that were sent.
    sent: u64,
    /// How many of those belong to the event at `next`.
    sent_of_event: usize,
    /// Whether these parts are a preview, so that the message is encoded again.
    is_preview: bool,
}

/// The result of one step.
#[derive(Default)]
pub(super) struct Step {
    /// A whole message or an encoded [`WatchPart`].
    pub(super) output: Option<WatchOutput>,
    pub(super) events: u64,
    pub(super) is_done: bool,
    pub(super) would_block: bool,
}

impl StreamedResponse {
    pub(super) fn new(
        encoder: EventResponseEncoder,
        filter: EventFilter,
        with_previous: bool,
        may_split: bool,
        main: i64,
    ) -> StreamedResponse {
        StreamedResponse {
            encoder,
            filter,
            with_previous,
            may_split,
            main,
            start: 0,
            next: 0,
            event_bytes: 0,
            message: None,
            has_begun: false,
            has_overwritten_put: false,
            is_compacted: false,
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun
    }

    /// The oldest revision whose records the response reads.
    pub(super) fn oldest_main(&self) -> i64 {
        if self.with_previous { self.main - 1 } else { self.main }
    }

    /// Whether the response can continue although history before `purged` is gone.
    ///
    /// A compaction at the response's own revision removes its previous values and its overwritten
    /// puts. If nothing was sent yet, the response is reset to omit them, as in etcd.
    pub(super) fn survives_purge(&mut self, purged: i64) -> bool {
        if purged != self.main || self.is_compacted {
            return purged <= self.main;
        }

        sometimes!(
            "a compaction removes a put that a watch response has measured",
            self.has_overwritten_put
        );
        if self.with_previous || self.has_overwritten_put {
            if self.has_begun {
                return false;
            }

            self.with_previous = false;
            self.next = 0;
            self.event_bytes = 0;
            self.message = None;
        }

        self.is_compacted = true;
        true
    }

    /// Measures some events, or encodes about `bytes_max` of them.
    pub(super) fn step<V: Values<Error: std::fmt::Display>>(
        &mut self,
        id: i64,
        source: (&Store, &V),
        bytes_max: usize,
        has_preview: bool,
        split: &mut SplitEvents,
    ) -> Result<Step, Error> {
        match self.message.take() {
            None => self.measure(source, has_preview),
            Some(message) => self.encode(id, message, source, bytes_max, split),
        }
    }

    /// Visits the wanted events from `next` on, with the revisions of their previous values, and
    /// moves past each unless `visit` breaks.
    fn scan<V: Values<Error: std::fmt::Display>>(
        &mut self,
        source: (&Store, &V),
        mut visit: impl FnMut(&Event, Option<Revision>) -> Result<ControlFlow<()>, Error>,
    ) -> Result<ScanEnd, Error> {
        let (store, values) = source;
        let mut end = Ok(ScanEnd::Complete);
        let mut records = 0;
        let from = Revision::new(self.main, self.next);

        let blocked_at = values.try_scan(from, self.main, &mut |revision, tombstone, record| {
            self.next = revision.sub;
            records += 1;
            if records > STEP_RECORDS_MAX.get() {
                end = Ok(ScanEnd::Paused);
                return ControlFlow::Break(());
            }

            let event = Event::from_record(revision, tombstone, record).map_err(storage_error);
            let visited = event.and_then(|event| {
                let is_removed = self.is_compacted && is_overwritten(store, &event);
                if is_removed || !self.filter.matches(&event) {
                    return Ok(ControlFlow::Continue(()));
                }
                let previous =
                    if self.with_previous { previous_revision(store, &event) } else { None };
                visit(&event, previous)
            });

            if visited == Ok(ControlFlow::Continue(())) {
                self.next += 1;
                return ControlFlow::Continue(());
            }
            end = visited.map(|_| ScanEnd::Stopped);
            ControlFlow::Break(())
        });

        match blocked_at.map_err(storage_error)? {
            Some(_) => Ok(ScanEnd::WouldBlock),
            None => end,
        }
    }

    /// Measures more events of the current message, and begins the message once all are measured.
    fn measure<V: Values<Error: std::fmt::Display>>(
        &mut self,
        source: (&Store, &V),
        has_preview: bool,
    ) -> Result<Step, Error> {
        let (store, values) = source;
        let mut bytes = self.event_bytes;
        let mut has_overwritten_put = self.has_overwritten_put;
        let fragment_bytes = self.encoder.event_bytes_max(self.may_split);

        let end = self.scan(source, |event, previous| {
            let previous_len = previous
                .map(|revision| values.record_bytes(revision))
                .transpose()
                .map_err(storage_error)?;
            let more = field_bytes(encoded_len(event, previous_len) as u64);

            // The event that ends a fragment counts too, because it promises another fragment.
            has_overwritten_put |= is_overwritten(store, event);

            if bytes > 0 && bytes + more >= fragment_bytes {
                return Ok(ControlFlow::Break(()));
            }
            bytes += more;
            Ok(ControlFlow::Continue(()))
        })?;
        self.event_bytes = bytes;
        self.has_overwritten_put = has_overwritten_put;

        let end = match end {
            ScanEnd::Paused => return Ok(Step::default()),
            ScanEnd::WouldBlock => return Ok(Step { would_block: true, ..Step::default() }),
            ScanEnd::Complete if bytes == 0 => {
                debug_assert!(!self.has_begun, "the last fragment has no events");
                return Ok(Step { is_done: true, ..Step::default() });
            }
            ScanEnd::Complete => None,
            ScanEnd::Stopped => Some(self.next),
        };

        self.next = self.start;
        self.message = Some(Message { end, sent: 0, sent_of_event: 0, is_preview: has_preview });
        Ok(Step::default())
    }

    /// Encodes events from `next` on into a part, up to the `left` bytes that the message lacks.
    /// Updates `message.sent_of_event`, and caches in `split` the events that exceed a part.
    fn collect<V: Values<Error: std::fmt::Display>>(
        &mut self,
        source: (&Store, &V),
        part: &mut Pieces,
        message: &mut Message,
        left: usize,
        split: &mut SplitEvents,
    ) -> Result<ScanEnd, Error> {
        let (_, values) = source;
        // The first previous value that is being prefetched. Later events only start prefetches.
        let mut blocked_at = None;
        let mut prefetched_bytes = 0;
        let with_previous = self.with_previous;

        let end = self.scan(source, |event, previous| {
            if part.bytes + prefetched_bytes >= part.bytes_max.min(left) {
                return Ok(ControlFlow::Break(()));
            }

            let id = (event.revision.main, event.revision.sub, with_previous);
            if let Some(field) = split.get(id)
                && blocked_at.is_none()
            {
                return Ok(part.add(&field, &mut message.sent_of_event));
            }

            let value = previous.map(|revision| values.try_read(revision)).transpose();
            let value = value.map_err(storage_error)?;
            // `Some(None)` means that the previous value is not in the page cache.
            if blocked_at.is_some() || value == Some(None) {
                blocked_at.get_or_insert(event.revision.sub);
                let len = previous.map(|revision| values.record_bytes(revision)).transpose();
                prefetched_bytes += encoded_len(event, len.map_err(storage_error)?);
                return Ok(ControlFlow::Continue(()));
            }

            let field = EventResponseEncoder::field(&encode_event(event, value.flatten().as_ref()));
            if field.len() > part.bytes_max {
                split.insert(id, &field);
            }
            Ok(part.add(&field, &mut message.sent_of_event))
        })?;

        match blocked_at {
            Some(sub) => {
                self.next = sub;
                Ok(ScanEnd::WouldBlock)
            }
            None => Ok(end),
        }
    }

    /// Encodes the next part of a message that was measured.
    fn encode<V: Values<Error: std::fmt::Display>>(
        &mut self,
        id: i64,
        mut message: Message,
        source: (&Store, &V),
        bytes_max: usize,
        split: &mut SplitEvents,
    ) -> Result<Step, Error> {
        debug_assert!(message.sent < self.event_bytes, "{message:?} is already complete");

        let left = usize::try_from(self.event_bytes - message.sent).unwrap_or(usize::MAX);
        let mut part = Pieces { pieces: Vec::new(), bytes: 0, bytes_max, events: 0 };

        // Continue a partly sent event from the cache. It needs no scan, because it is known to
        // pass the filter.
        let end = match split.get((self.main, self.next, self.with_previous)) {
            Some(field) if message.sent_of_event > 0 => {
                if part.add(&field, &mut message.sent_of_event).is_continue() {
                    self.next += 1;
                }
                ScanEnd::Stopped
            }
            _ => self.collect(source, &mut part, &mut message, left, split)?,
        };

        let Pieces { pieces, bytes, events, .. } = part;
        let mut step = Step { events, would_block: end == ScanEnd::WouldBlock, ..Step::default() };
        let is_short = end == ScanEnd::Complete && bytes < left;
        assert!(bytes <= left && !is_short, "{bytes} bytes of events, and {left} were announced");

        if bytes > 0 {
            let head = (message.sent == 0).then(|| self.encoder.head(id, message.end.is_some()));
            let mut writer = Writer::default();
            writer.reserve(head.as_ref().map_or(0, Bytes::len) + bytes);
            for piece in head.iter().chain(&pieces) {
                writer.raw(piece);
            }

            step.output = Some(match head {
                Some(_) if bytes == left => {
                    // The whole message fits, so it needs neither parts nor a preview.
                    message.is_preview = false;
                    WatchOutput::Response(writer.finish())
                }
                Some(head) => {
                    let length = head.len() as u64 + self.event_bytes;
                    let bytes = writer.finish();
                    WatchOutput::Part(if message.is_preview {
                        WatchPart::Preview { length, bytes }
                    } else {
                        WatchPart::First { length, bytes }
                    })
                }
                None => WatchOutput::Part(WatchPart::Next(writer.finish())),
            });
            message.sent += bytes as u64;
            self.has_begun = true;
        }

        if message.is_preview {
            step.events = 0;
        }

        if bytes < left {
            self.message = Some(message);
        } else if message.is_preview {
            // The preview is complete, and the message is sent again.
            self.next = self.start;
            self.message = Some(Message { sent: 0, is_preview: false, ..message });
        } else if let Some(end) = message.end {
            // The next fragment is measured from here.
            self.start = end;
            self.next = end;
            self.event_bytes = 0;
        } else {
            step.is_done = true;
        }
        Ok(step)
    }
}

/// Whether an event is a put whose key the same transaction has written again, as nested
/// transactions may. A compaction at that revision removes its record.
fn is_overwritten(store: &Store, event: &Event) -> bool {
    let last_put = || store.index().at(&event.key, event.revision.main);

    !event.tombstone && last_put().is_none_or(|last| last.modified != event.revision)
}

/// The events of one part. The first and the last may be incomplete.
struct Pieces {
    pieces: Vec<Bytes>,
    bytes: usize,
    bytes_max: usize,
    /// Number of events that end in this part.
    events: u64,
}

impl Pieces {
    /// Adds an event from the offset `sent` on, and breaks unless all of it fits. `sent` becomes
    /// the offset at which to continue, or 0 once the event is complete.
    fn add(&mut self, field: &Bytes, sent: &mut usize) -> ControlFlow<()> {
        let most = (self.bytes_max - self.bytes).max(field.len().div_ceil(PARTS_PER_EVENT_MAX));
        let to = field.len().min(sent.saturating_add(most));
        self.bytes += to - *sent;
        self.pieces.push(field.slice(*sent..to));

        if to < field.len() {
            *sent = to;
            return ControlFlow::Break(());
        }

        *sent = 0;
        self.events += 1;
        ControlFlow::Continue(())
    }
}

/// Why a scan of the revision has returned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ScanEnd {
    Complete,
    /// The visitor wants no more.
    Stopped,
    /// The step has visited enough records.
    Paused,
    WouldBlock,
}
