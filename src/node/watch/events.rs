//! Encoding of watch events, and reading them from history.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{Event, KeyValue, Revision, Store, Values};

use crate::Error;
use crate::watch::limits::WatchLimits;
use crate::wire::Writer;

/// Maximum number of history records read per catch-up step. A byte limit alone is not enough: this
/// many small records also take a millisecond.
const CATCH_UP_RECORDS_MAX: usize = 4096;

/// An event with its encodings, each computed at most once for all watchers.
pub(crate) struct EncodedEvent {
    pub(crate) event: Event,
    plain: Option<Bytes>,
    with_prev: Option<Bytes>,
}

impl EncodedEvent {
    pub(crate) fn new(event: Event) -> EncodedEvent {
        EncodedEvent { event, plain: None, with_prev: None }
    }

    /// Encoded event for a watcher. `prev_kv`: the watcher also wants the previous value.
    pub(crate) fn encoded<V: Values>(
        &mut self,
        prev_kv: bool,
        store: &Store,
        values: &V,
    ) -> Result<Bytes, Error>
    where
        V::Error: std::fmt::Display,
    {
        let event = &self.event;
        if !prev_kv || event.is_create {
            return Ok(self.plain.get_or_insert_with(|| encode_event(event, None)).clone());
        }
        if let Some(bytes) = &self.with_prev {
            return Ok(bytes.clone());
        }
        let prev = store
            .value_at(values, &event.key, event.revision.main - 1)
            .map_err(|error| Error::Storage(error.to_string()))?;
        // There is no previous value if the key was deleted before: a tombstone is not a value.
        let bytes = encode_event(event, prev.as_ref());
        self.with_prev = Some(bytes.clone());
        Ok(bytes)
    }
}

/// Reads the events of whole transactions starting at revision `from`, and returns them with the
/// last revision covered. It reads as many transactions as the limits allow, but at least one.
pub(crate) fn read_history<V: Values>(
    values: &V,
    from: i64,
    current: i64,
    limits: &WatchLimits,
) -> Result<(Vec<EncodedEvent>, i64), Error>
where
    V::Error: std::fmt::Display,
{
    let mut events: Vec<EncodedEvent> = Vec::new();
    let mut upto = current;
    let mut damaged = None;
    let (mut last, mut revisions, mut bytes) = (0, 0, 0);
    values
        .scan(Revision::new(from, 0), current, &mut |revision, tombstone, record| {
            if revision.main != last {
                let is_over_limit =
                    events.len() >= CATCH_UP_RECORDS_MAX || bytes >= limits.catch_up_bytes;
                if revisions == limits.catch_up_revisions || is_over_limit {
                    upto = last;
                    return ControlFlow::Break(());
                }
                last = revision.main;
                revisions += 1;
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
        })
        .map_err(|error| Error::Storage(error.to_string()))?;
    let oldest = events.first().map_or(from, |events| events.event.revision.main);
    assert!(oldest >= from, "an event of {oldest}, and all before {from} were sent");
    let newest = events.last().map_or(0, |events| events.event.revision.main);
    assert!(newest <= upto, "an event of {newest}, and only what is up to {upto} is complete");
    match damaged {
        Some(error) => Err(Error::Storage(error.to_string())),
        None => Ok((events, upto)),
    }
}

fn encode_event(event: &Event, prev_kv: Option<&Bytes>) -> Bytes {
    let mut w = Writer::with_capacity(event.kv.len() + prev_kv.map_or(0, Bytes::len) + 16);
    w.bool(1, event.tombstone);
    w.message(2, &event.kv);
    if let Some(prev) = prev_kv {
        debug_assert!(KeyValue::decode(prev).is_ok());
        w.message(3, prev);
    }
    w.finish()
}
