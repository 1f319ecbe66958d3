//! Encoding of watch events, and reading them from history.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_knobs::Knob;
use norn_mvcc::{Change, Event, KeyRange, KeyValue, Revision, Store, Values};
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::encoding::wire::{Writer, field_bytes};
use crate::watch::limits::WatchLimits;

/// Maximum number of history records read per catch-up step. A byte limit alone is not enough: this
/// many small records also take a millisecond. A revision with more is read in a step of its own.
pub(super) const CATCH_UP_RECORDS_MAX: Knob<usize> = Knob::new(4096, 1..=16);

/// The events that a watcher wants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct EventFilter {
    pub(super) range: KeyRange,
    pub(super) no_put: bool,
    pub(super) no_delete: bool,
}

impl EventFilter {
    pub(super) fn wants_kind(&self, event: &Event) -> bool {
        if event.tombstone { !self.no_delete } else { !self.no_put }
    }

    pub(super) fn matches(&self, event: &Event) -> bool {
        self.wants_kind(event) && self.range.contains(&event.key)
    }
}

/// An event with its encodings, each computed at most once for all watchers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EncodedEvent {
    pub(crate) event: Event,
    #[serde(skip)]
    plain: Option<Bytes>,
    #[serde(skip)]
    with_prev: Option<Bytes>,
    /// Whether its previous value has missed the page cache.
    #[serde(skip)]
    would_block: bool,
}

impl EncodedEvent {
    pub(crate) fn new(event: Event) -> EncodedEvent {
        EncodedEvent { event, plain: None, with_prev: None, would_block: false }
    }

    pub(super) fn drop_encodings(&mut self) {
        *self = EncodedEvent::new(self.event.clone());
    }

    /// The encoded event, with its previous value if `prev_kv` is set. `None` while that value is
    /// being prefetched.
    pub(crate) fn encoded<V: Values<Error: std::fmt::Display>>(
        &mut self,
        prev_kv: bool,
        source: (&Store, &V),
    ) -> Result<Option<Bytes>, Error> {
        let (store, values) = source;
        let event = &self.event;
        if !prev_kv || event.is_create {
            return Ok(Some(self.plain.get_or_insert_with(|| encode_event(event, None)).clone()));
        }
        if self.with_prev.is_some() || self.would_block {
            return Ok(self.with_prev.clone());
        }

        let previous = if has_previous_state(store, event.revision.main) {
            previous_revision(store, event)
        } else {
            None
        };
        let read = previous.map(|revision| values.try_read(revision));
        let value = read.transpose().map_err(storage_error)?;

        // `Some(None)` means that there is a previous value, but not in the page cache.
        self.would_block = value == Some(None);
        if !self.would_block {
            self.with_prev = Some(encode_event(event, value.flatten().as_ref()));
        }
        Ok(self.with_prev.clone())
    }
}

/// The events of a revision that watchers of these ranges need. A range with more than
/// [`CATCH_UP_RECORDS_MAX`] events is streamed from history, so only one event beyond that limit is
/// selected, to show that it is exceeded.
pub(super) fn select_events<'a>(
    changes: &[Change],
    ranges: impl Iterator<Item = &'a KeyRange>,
) -> Vec<Event> {
    let mut by_key: Vec<_> = (0..changes.len()).collect();
    by_key.sort_unstable_by_key(|i| &changes[*i].key);

    let mut is_needed = vec![false; changes.len()];
    for range in ranges {
        let first = by_key.partition_point(|i| changes[*i].key < range.start());
        let count = by_key[first..].partition_point(|i| range.contains(&changes[*i].key));
        is_needed[first..][..count.min(CATCH_UP_RECORDS_MAX.get() + 1)].fill(true);
    }

    let mut is_needed = is_needed.into_iter();
    by_key.retain(|_| is_needed.next() == Some(true));
    by_key.sort_unstable();
    by_key.into_iter().map(|i| Event::from_change(&changes[i])).collect()
}

/// Whether events of this revision can have previous values. Compacted ones are omitted.
pub(super) fn has_previous_state(store: &Store, main: i64) -> bool {
    main > store.compacted()
}

/// The revision of an event's previous value. There is none if the key was deleted before: a
/// tombstone is not a value.
pub(super) fn previous_revision(store: &Store, event: &Event) -> Option<Revision> {
    let before = event.revision.main - 1;
    let previous = store.index().at(&event.key, before)?;
    (!event.is_create).then_some(previous.modified)
}

pub(super) fn storage_error(error: impl std::fmt::Display) -> Error {
    Error::Storage(error.to_string())
}

/// Reads the events of whole transactions starting at revision `from`, and returns them with the
/// last revision covered. It reads as many transactions as the limits allow, but at least one,
/// unless that is being prefetched.
pub(crate) fn read_history<V: Values<Error: std::fmt::Display>>(
    values: &V,
    from: i64,
    current: i64,
    limits: &WatchLimits,
) -> Result<(Vec<EncodedEvent>, i64), Error> {
    let mut events: Vec<EncodedEvent> = Vec::new();
    let mut upto = current;
    let mut damaged = None;
    let mut last_main = 0;
    let mut revisions = 0;
    let mut bytes = 0;

    let mut visit = |revision: Revision, tombstone, record: &Bytes| {
        if revision.main != last_main {
            let is_over_limit =
                events.len() >= CATCH_UP_RECORDS_MAX.get() || bytes >= limits.catch_up_bytes;
            if revisions == limits.catch_up_revisions || is_over_limit {
                upto = last_main;
                return ControlFlow::Break(());
            }
            last_main = revision.main;
            revisions += 1;
        } else if revisions > 1 && revision.sub as usize >= CATCH_UP_RECORDS_MAX.get() {
            // This revision is large, so it is left for a step of its own.
            upto = last_main - 1;
            return ControlFlow::Break(());
        }

        bytes += record.len();
        match Event::from_record(revision, tombstone, record) {
            Ok(event) => events.push(EncodedEvent::new(event)),
            Err(error) => {
                damaged = Some(error);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    };

    let start = Revision::new(from, 0);
    let blocked_at = values.try_scan(start, current, &mut visit);
    if let Some(blocked_at) = blocked_at.map_err(storage_error)? {
        upto = blocked_at.main - 1;
    }

    // Drop the events of a revision that was only partly read.
    events.truncate(events.partition_point(|encoded| encoded.event.revision.main <= upto));
    let oldest = events.first().map_or(from, |first| first.event.revision.main);
    assert!(oldest >= from, "an event of {oldest}, and all before {from} were sent");

    match damaged {
        Some(error) => Err(storage_error(error)),
        None => Ok((events, upto)),
    }
}

/// Encodes an `Event` message: its type (1 for a deletion), its pair, and the previous pair.
pub(super) fn encode_event(event: &Event, prev_kv: Option<&Bytes>) -> Bytes {
    let len = encoded_len(event, prev_kv.map(Bytes::len));
    let mut writer = Writer::with_capacity(len);

    writer.bool(1, event.tombstone);
    writer.message(2, &event.kv);
    if let Some(prev) = prev_kv {
        debug_assert!(KeyValue::decode(prev).is_ok());
        writer.message(3, prev);
    }

    debug_assert_eq!(writer.len(), len, "the length of an event");
    writer.finish()
}

/// Length of an encoded event whose previous value has this length.
pub(super) fn encoded_len(event: &Event, prev_kv: Option<usize>) -> usize {
    let field = |len: usize| field_bytes(len as u64) as usize;
    let type_bytes = if event.tombstone { 2 } else { 0 };
    type_bytes + field(event.kv.len()) + prev_kv.map_or(0, field)
}
