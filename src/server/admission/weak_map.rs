//! A map whose entries last as long as their values are in use elsewhere.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

#[derive(Debug)]
pub(crate) struct WeakMap<K, V> {
    entries: BTreeMap<K, Weak<V>>,
    /// Size at which unused entries are next removed.
    prune_at: usize,
}

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        WeakMap { entries: BTreeMap::new(), prune_at: 0 }
    }
}

impl<K: Ord, V> WeakMap<K, V> {
    pub(crate) fn get_or_insert(&mut self, key: K, make: impl FnOnce() -> V) -> Rc<V> {
        if let Some(value) = self.entries.get(&key).and_then(Weak::upgrade) {
            return value;
        }

        let value = Rc::new(make());
        self.insert(key, &value);
        value
    }

    pub(crate) fn insert(&mut self, key: K, value: &Rc<V>) {
        // Pruning only when the map has doubled costs constant time per insertion, on average.
        if self.entries.len() >= self.prune_at {
            self.entries.retain(|_, value| value.strong_count() > 0);
            self.prune_at = 2 * self.entries.len() + 1;
        }

        self.entries.insert(key, Rc::downgrade(value));
    }
}
