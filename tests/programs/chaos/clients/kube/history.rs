//! The log of all writes, and the check that the caches have received them.

use std::collections::{BTreeMap, BTreeSet};

use super::cacher::{CacheLog, ObservedEvent};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    Put(String),
    Delete,
}

/// Writes of one writer.
pub(crate) struct WriterLog {
    resource: &'static str,
    done: Vec<(i64, String, Change)>,
    unknown: Vec<(String, Change)>,
}

impl WriterLog {
    pub(crate) fn new(resource: &'static str) -> WriterLog {
        WriterLog { resource, done: Vec::new(), unknown: Vec::new() }
    }

    pub(crate) fn record_acknowledged(&mut self, revision: i64, key: &str, change: Change) {
        self.done.push((revision, key.to_owned(), change));
    }

    pub(crate) fn record_unknown(&mut self, key: &str, change: Change) {
        self.unknown.push((key.to_owned(), change));
    }
}

#[derive(Default)]
pub(crate) struct WriteHistory {
    /// Acknowledged writes by resource and revision. Each write changes a single key.
    done: BTreeMap<&'static str, BTreeMap<i64, (String, Change)>>,
    values: BTreeSet<String>,
    pub unknown: usize,
    problems: Vec<String>,
}

impl WriteHistory {
    pub(crate) fn merge(&mut self, written: WriterLog) {
        let of_resource = self.done.entry(written.resource).or_default();
        for (revision, key, change) in written.done {
            if let Change::Put(value) = &change {
                self.values.insert(value.clone());
            }
            if let Some(other) = of_resource.insert(revision, (key.clone(), change)) {
                self.problems.push(format!("revision {revision} is of {key} and of {}", other.0));
            }
        }
        for (_, change) in written.unknown {
            self.unknown += 1;
            if let Change::Put(value) = change {
                self.values.insert(value);
            }
        }
    }

    pub(crate) fn acknowledged_count(&self) -> usize {
        self.done.values().map(BTreeMap::len).sum()
    }

    pub(crate) fn check(&self, logs: &[CacheLog], problems: &mut Vec<String>) {
        problems.extend(self.problems.iter().cloned());
        for log in logs {
            problems.extend(log.problems.iter().map(|problem| format!("{}: {problem}", log.name)));
            self.check_cache(log, problems);
        }
        // All caches of a resource must have the same events, except where one of them got a list
        // instead.
        for resource in super::RESOURCES {
            let mut of_resource = logs.iter().filter(|log| log.resource == resource);
            let Some(first) = of_resource.next() else { continue };
            for other in of_resource {
                for (a, b) in [(first, other), (other, first)] {
                    let missing = a.events.iter().find(|(at, observed)| {
                        !b.is_covered_by_list(at.0) && b.events.get(*at) != Some(*observed)
                    });
                    if let Some((at, observed)) = missing {
                        let text = format!(
                            "{} received {at:?} {observed:?}, but {} did not",
                            a.name, b.name
                        );
                        problems.push(text);
                    }
                }
            }
        }
    }

    /// Checks that a cache got every acknowledged write, unless a list came instead, and only
    /// values that were written.
    fn check_cache(&self, log: &CacheLog, problems: &mut Vec<String>) {
        let Some(done) = self.done.get(log.resource) else { return };
        for (revision, (key, change)) in done {
            if log.is_covered_by_list(*revision) {
                continue;
            }
            let observed = log.events.get(&(*revision, key.clone()));
            let is_same = match (observed, change) {
                (Some(ObservedEvent::Put(observed)), Change::Put(value)) => observed == value,
                (Some(ObservedEvent::Delete), Change::Delete) => true,
                _ => false,
            };
            if !is_same {
                problems.push(format!("{}: {key} at {revision}: received {observed:?}", log.name));
                return;
            }
        }
        for ((revision, key), observed) in &log.events {
            if let ObservedEvent::Put(value) = observed
                && !self.values.contains(value)
            {
                problems.push(format!("{}: {key} was never written at {revision}", log.name));
                return;
            }
        }
    }
}
