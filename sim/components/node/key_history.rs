//! A naive model of the keys, which keeps every event and is never compacted.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use norn_harness::rng::Rng;
use norn_proto::mvccpb::{Event, KeyValue};

/// Few keys, so that writes, reads and watchers meet.
const KEYS: u64 = 8;
const PUT: i32 = 0;
const DELETE: i32 = 1;

pub(super) fn all_keys() -> Range<Bytes> {
    key(0)..key(KEYS)
}

/// A range that is not empty.
pub(super) fn draw_range(rng: &mut Rng) -> Range<Bytes> {
    let first = rng.below(KEYS);
    key(first)..key(rng.between(first + 1, KEYS))
}

/// The keys of a range, whether they exist or not.
pub(super) fn keys_in(range: &Range<Bytes>) -> impl Iterator<Item = Bytes> {
    (0..KEYS).map(key).filter(|key| range.contains(key))
}

fn key(number: u64) -> Bytes {
    format!("key-{number}").into()
}

#[derive(Default)]
pub(super) struct KeyHistory {
    current: BTreeMap<Bytes, KeyValue>,
    /// In the order of their revisions.
    pub(super) events: Vec<Event>,
}

impl KeyHistory {
    /// Returns the previous value.
    pub(super) fn put(&mut self, revision: i64, key: Bytes, value: Bytes) -> Option<KeyValue> {
        let previous = self.current.get(&key).cloned();
        let create_revision = previous.as_ref().map_or(revision, |kv| kv.create_revision);
        let version = previous.as_ref().map_or(1, |kv| kv.version + 1);

        let kv =
            KeyValue { key, value, create_revision, mod_revision: revision, version, lease: 0 };
        self.current.insert(kv.key.clone(), kv.clone());
        self.add_event(PUT, kv);
        previous
    }

    /// Returns the previous values.
    pub(super) fn delete(&mut self, revision: i64, range: &Range<Bytes>) -> Vec<KeyValue> {
        let deleted = self.read(range, revision);

        for previous in &deleted {
            let key = previous.key.clone();
            self.current.remove(&key);

            let kv = KeyValue { key, mod_revision: revision, ..Default::default() };
            self.add_event(DELETE, kv);
        }
        deleted
    }

    /// An event's previous value is that of the revision before, even if its own transaction has
    /// already written the key.
    fn add_event(&mut self, kind: i32, kv: KeyValue) {
        let before = self.read(&all_keys(), kv.mod_revision - 1);
        let prev_kv = before.into_iter().find(|previous| previous.key == kv.key);

        self.events.push(Event { r#type: kind, kv: Some(kv), prev_kv });
    }

    /// Whether an event is a put whose own transaction has deleted the key again. A compaction at
    /// that revision keeps only the deletion.
    pub(super) fn is_undone(&self, event: &Event) -> bool {
        let is_deletion = |other: &Event| {
            other.r#type == DELETE && key_and_revision(other) == key_and_revision(event)
        };

        event.r#type == PUT && self.events.iter().any(is_deletion)
    }

    /// The keys of a range as they were at a revision.
    pub(super) fn read(&self, range: &Range<Bytes>, revision: i64) -> Vec<KeyValue> {
        let mut found = BTreeMap::new();

        for event in &self.events {
            let kv = event.kv.as_ref().expect("every event has a key");
            if kv.mod_revision > revision || !range.contains(&kv.key) {
                continue;
            }

            match event.r#type {
                PUT => found.insert(&kv.key, kv),
                _ => found.remove(&kv.key),
            };
        }
        found.into_values().cloned().collect()
    }
}

pub(super) fn key_and_revision(event: &Event) -> (&Bytes, i64) {
    let kv = event.kv.as_ref().expect("every event has a key");
    (&kv.key, kv.mod_revision)
}
