//! The record of a log's last terms, by which two copies are compared without their entries.
//!
//! A majority whose disks were rolled back begins a new term where the disks end, and repeats the
//! indexes and revisions after that. A compaction then removes all other evidence. The term may
//! have the same number on both sides, so its first request is recorded too, which has a unique ID.
//!
//! The record travels in the data of Raft's snapshots, and in the snapshots for clients. An append
//! names one entry of it, in a field that etcd ignores. etcd and Norn 0.5 keep no record, so it may
//! cover only a part of the log.

use std::collections::VecDeque;

use norn_raft::{Entry, Index, Message, MessageKind, Snapshot};
use serde::{Deserialize, Serialize};

use crate::log::BOOTSTRAP_TERM;

/// Maximum number of recorded entries, of which a term has up to two.
const ENTRIES_MAX: usize = 256;
/// The key of the record in a JSON object.
const JSON_KEY: &str = "NornTerms";

/// The first entry and the first request of each term after `after_term`, up to the index `until`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Terms {
    after_term: u64,
    until: u64,
    entries: VecDeque<RecordedEntry>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
struct RecordedEntry {
    term: u64,
    index: u64,
    /// A checksum of the data. `None` for an empty entry.
    crc: Option<u32>,
}

impl Terms {
    /// Reads the record from a JSON object. Without one, the result covers nothing.
    pub(crate) fn from_json(object: &[u8]) -> Terms {
        let object: serde_json::Value = serde_json::from_slice(object).unwrap_or_default();

        Terms::deserialize(&object[JSON_KEY]).unwrap_or_default()
    }

    /// The record of a snapshot. If it has none, one begins with the next term.
    pub(crate) fn of_snapshot(snapshot: &Snapshot) -> Terms {
        let recorded = Terms::from_json(&snapshot.data);
        let empty =
            Terms { after_term: snapshot.term.0, until: snapshot.index.0, ..Terms::default() };

        if recorded == Terms::default() { empty } else { recorded }
    }

    /// Adds the record to a JSON object that is not empty.
    pub(crate) fn add_to_json(&self, object: &mut String) {
        let record = serde_json::to_string(self).expect("plain data has a JSON form");

        object.insert_str(object.len() - 1, &format!(",\"{JSON_KEY}\":{record}"));
    }

    /// Takes the next applied entry.
    pub(crate) fn add(&mut self, entry: &Entry) {
        let term = entry.term.0;
        let index = entry.index.0;

        // After a gap, the beginning of the entry's term is unknown.
        if index != self.until + 1 {
            self.entries.clear();
            self.after_term = term;
        }
        self.until = index;

        let is_request = !entry.data.is_empty();
        let is_first = match self.entries.back() {
            Some(last) if last.term == term => last.crc.is_none() && is_request,
            // Each member writes the entries of the bootstrap by itself, so their bytes may differ.
            _ => term > self.after_term.max(BOOTSTRAP_TERM.0),
        };
        if !is_first {
            return;
        }

        let crc = is_request.then(|| crc32c::crc32c(&entry.data));
        self.entries.push_back(RecordedEntry { term, index, crc });

        if self.entries.len() > ENTRIES_MAX {
            self.drop_oldest_term();
        }
    }

    /// Makes an append name the first request of the term that it continues, if that is known: its
    /// distance from the first new entry, and its checksum.
    pub(crate) fn stamp(&self, message: &mut Message) {
        if message.kind != MessageKind::App {
            return;
        }

        let previous = self.entries.iter().rfind(|entry| entry.index <= message.index.0);
        if let Some(&RecordedEntry { term, index, crc: Some(crc) }) = previous
            && term == message.log_term.0
            && let Ok(distance) = u32::try_from(message.index.0 + 1 - index)
        {
            message.reject_hint = Index(u64::from(distance) << 32 | u64::from(crc));
        }
    }

    /// The index at which a leader's append or snapshot shows another entry than this log has.
    pub(crate) fn conflict_with(&self, message: &Message) -> Option<u64> {
        if let Some(snapshot) = &message.snapshot {
            return self.first_conflict(&Terms::from_json(&snapshot.data));
        }

        let stamp = message.reject_hint.0;
        let back = (stamp >> 32).checked_sub(1).filter(|_| message.kind == MessageKind::App)?;
        let index = message.index.0.checked_sub(back)?;
        let named = RecordedEntry { term: message.log_term.0, index, crc: Some(stamp as u32) };

        let is_covered = named.term > self.after_term && index <= self.until;
        (is_covered && !self.entries.iter().rev().any(|own| *own == named)).then_some(index)
    }

    /// The record of the last terms, with at most this many entries.
    pub fn last(&self, entries: usize) -> Terms {
        let mut last = self.clone();

        while last.entries.len() > entries {
            last.drop_oldest_term();
        }
        last
    }

    fn drop_oldest_term(&mut self) {
        self.after_term = self.entries[0].term;
        self.entries.retain(|entry| entry.term > self.after_term);
    }

    /// Whether the record shows the term of the entry `index`.
    pub(crate) fn covers(&self, index: u64) -> bool {
        self.entries.front().is_some_and(|first| (first.index..=self.until).contains(&index))
    }

    /// Whether this is the record of a state that ends at this entry.
    pub(crate) fn ends_at(&self, index: u64) -> bool {
        self.until == index
    }

    /// The first index at which the two logs are known to have different entries.
    pub fn first_conflict(&self, other: &Terms) -> Option<u64> {
        let after_term = self.after_term.max(other.after_term);
        let until = self.until.min(other.until);

        let is_covered = |entry: &&RecordedEntry| entry.term > after_term && entry.index <= until;
        let missing = |own: &Terms, theirs: &Terms| {
            let mut covered = own.entries.iter().filter(is_covered);
            covered.find(|entry| !theirs.entries.contains(entry)).map(|entry| entry.index)
        };

        missing(self, other).into_iter().chain(missing(other, self)).min()
    }
}

#[cfg(test)]
mod tests {
    use norn_raft::Term;
    use proptest::prelude::*;

    use super::*;

    /// Appends a term for each number: an empty entry, and so many requests by `writer`.
    fn append_terms(log: &mut Vec<Entry>, requests: &[usize], writer: &str) {
        for count in requests {
            let term = Term(log.last().map_or(2, |last| last.term.0 + 1));

            for number in 0..=*count {
                let index = Index(log.len() as u64 + 1);
                let data = if number == 0 { String::new() } else { format!("{writer} {index}") };
                log.push(Entry { term, index, data: data.into(), ..Entry::default() });
            }
        }
    }

    /// The record of these entries, as a peer receives it.
    fn record(entries: &[Entry]) -> Terms {
        let mut terms = Terms::default();
        entries.iter().for_each(|entry| terms.add(entry));

        let mut object = r#"{"other":1}"#.to_owned();
        terms.add_to_json(&mut object);
        Terms::from_json(object.as_bytes())
    }

    fn append_after(entry: &Entry, leader: &Terms) -> Message {
        let Entry { index, term: log_term, .. } = *entry;
        let mut message = Message { kind: MessageKind::App, index, log_term, ..Message::default() };

        leader.stamp(&mut message);
        message
    }

    #[test]
    fn append_reveals_another_term_of_the_same_number() {
        let [survivor, rolled_back] = ["a", "b"].map(|writer| {
            let mut log = Vec::new();
            append_terms(&mut log, &[2], "both");
            append_terms(&mut log, &[3], writer);
            log
        });

        let append = append_after(&rolled_back[6], &record(&rolled_back));
        assert_eq!(record(&survivor).conflict_with(&append), Some(5));
        assert_eq!(record(&survivor[..4]).conflict_with(&append), None);
    }

    #[test]
    fn entries_of_the_bootstrap_may_differ() {
        let [one, other] = ["named", "unnamed"].map(|data| {
            let mut log = vec![Entry {
                term: BOOTSTRAP_TERM,
                index: Index(1),
                data: data.into(),
                ..Entry::default()
            }];
            append_terms(&mut log, &[2], "both");
            record(&log)
        });

        assert_eq!(one.first_conflict(&other), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn parts_of_one_log_never_conflict(
            requests in prop::collection::vec(0..3_usize, 1..ENTRIES_MAX),
            bounds in any::<[[prop::sample::Index; 2]; 2]>(),
        ) {
            let mut log = Vec::new();
            append_terms(&mut log, &requests, "a");

            let [one, other] = bounds.map(|bounds| {
                let [start, end] = bounds.map(|bound| bound.index(log.len() + 1));
                record(&log[start.min(end)..start.max(end)])
            });
            prop_assert_eq!(one.first_conflict(&other), None);
            prop_assert_eq!(one.first_conflict(&record(&log)), None);

            for entry in &log {
                prop_assert_eq!(other.conflict_with(&append_after(entry, &one)), None);
            }
        }

        #[test]
        fn rollback_is_found_where_the_logs_part(
            requests in prop::collection::vec(0..4_usize, 1..20),
            kept in any::<prop::sample::Index>(),
            later_requests in prop::collection::vec(0..4_usize, 1..20),
        ) {
            let mut survivor = Vec::new();
            append_terms(&mut survivor, &requests, "a");

            let mut rolled_back = survivor[..kept.index(survivor.len())].to_vec();
            append_terms(&mut rolled_back, &later_requests, "b");

            let mut pairs = survivor.iter().zip(&rolled_back);
            let parting = pairs.find(|(own, theirs)| own != theirs).map(|(own, _)| own.index.0);
            prop_assert_eq!(record(&survivor).first_conflict(&record(&rolled_back)), parting);
        }
    }

    #[test]
    fn snapshot_without_a_record_conflicts_with_nothing() {
        let mut log = Vec::new();
        append_terms(&mut log, &[2, 2], "a");

        for data in ["", "{}", "[]", r#"{"NornTerms":7}"#] {
            assert_eq!(record(&log).first_conflict(&Terms::from_json(data.as_bytes())), None);
        }
    }
}
