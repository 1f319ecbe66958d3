//! Events: the changes of some keys between two revisions.

use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Change, CodecError, Error, KeyRange, KeyValue, Revision, Values};

/// One change as a watcher sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the event is a delete.
    pub tombstone: bool,
    /// Whether this put created the key. Only such events have no previous value.
    pub is_create: bool,
    /// The changed key.
    pub key: Bytes,
    /// The encoded `KeyValue`. For a delete it has only the key and the mod revision.
    pub kv: Bytes,
}

impl Event {
    /// The event for a change that was just applied.
    pub fn from_change(change: &Change) -> Event {
        let kv = if change.tombstone {
            encode_deleted_kv(&change.key, change.revision)
        } else {
            change.record.clone()
        };
        Event {
            revision: change.revision,
            tombstone: change.tombstone,
            is_create: change.is_create,
            key: change.key.clone(),
            kv,
        }
    }

    /// An event from a stored record.
    pub fn from_record(
        revision: Revision,
        tombstone: bool,
        record: &Bytes,
    ) -> Result<Event, CodecError> {
        let stored = KeyValue::decode(record)?;
        let kv = if tombstone { encode_deleted_kv(&stored.key, revision) } else { record.clone() };
        let is_create = !tombstone && stored.create_revision == stored.mod_revision;
        Ok(Event { revision, tombstone, is_create, key: stored.key, kv })
    }
}

fn encode_deleted_kv(key: &Bytes, revision: Revision) -> Bytes {
    KeyValue { key: key.clone(), mod_revision: revision.main, ..KeyValue::default() }.encode()
}

/// Returns the events in `range` with `from_main <= main <= to_main`, in order, and the main
/// revision to resume from. Stops after the transaction that reaches `events_max`: a transaction is
/// never split.
pub fn events_between<V: Values>(
    values: &V,
    range: &KeyRange,
    from_main: i64,
    to_main: i64,
    events_max: usize,
) -> Result<(Vec<Event>, i64), Error<V::Error>> {
    let mut events: Vec<Event> = Vec::new();
    let mut next = to_main + 1;
    let mut damaged = None;

    let mut visit = |revision: Revision, tombstone: bool, record: &Bytes| {
        let is_full = events.len() >= events_max;
        if is_full && events.last().is_some_and(|last| last.revision.main < revision.main) {
            next = revision.main;
            return ControlFlow::Break(());
        }

        match Event::from_record(revision, tombstone, record) {
            Ok(event) if range.contains(&event.key) => events.push(event),
            Ok(_) => {}
            Err(error) => {
                damaged = Some(error);
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    };
    values.scan(Revision::new(from_main, 0), to_main, &mut visit).map_err(Error::Values)?;

    match damaged {
        Some(error) => Err(Error::Corrupt(error)),
        None => Ok((events, next)),
    }
}
