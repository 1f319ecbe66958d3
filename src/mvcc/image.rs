//! The index image: a serialized index, which a restart loads instead of replaying every revision.
//!
//! Entries in ascending order of keys, each:
//!
//! | field | |
//! |---|---|
//! | shared | varint: bytes the key has in common with the one before |
//! | rest | varint length, then bytes: what follows them |
//! | generations | varint: 0: a key with one live revision and nothing else; else finished generations plus 1 |
//! | history | one revision: main, sub, main - created, version; else per generation, the current one last: created, version, number of revisions, each as distance of the main from the one before (the first: from created) and sub |
//!
//! All numbers are varints. The caller protects the stored bytes with a checksum, but decoding
//! validates everything anyway.

use std::ops::ControlFlow;

use norn_words::{put_varint, read_varint};
use serde::{Deserialize, Serialize};

use crate::block::common_prefix;
use crate::history::{Generation, Generations, KeyHistory};
use crate::{KeyIndex, KeyRange, Revision};

/// Encodes an index incrementally, as of one main revision. Later changes are not in the image.
///
/// Nothing is copied, even while the index changes: each history can be read as of an older
/// revision until it is compacted. So no compaction may run between the first step and the last.
#[derive(Debug, Serialize, Deserialize)]
pub struct IndexEncoder {
    main: i64,
    /// The last key encoded.
    last: Option<Vec<u8>>,
}

impl IndexEncoder {
    /// Starts an image at `main`, the index's current main revision.
    pub fn new(main: i64) -> IndexEncoder {
        IndexEncoder { main, last: None }
    }

    /// Appends entries until `out` has `len_min` bytes. Returns false when there are no more.
    pub fn step(&mut self, index: &KeyIndex, len_min: usize, out: &mut Vec<u8>) -> bool {
        // The smallest key after the last one is that key with a zero byte appended.
        let mut last = self.last.take();
        let from = last.as_ref().map_or(Vec::new(), |last| [last, &b"\0"[..]].concat());

        let mut has_more = false;
        index.visit_histories(&KeyRange::From(from.into()), |key, history| {
            if out.len() >= len_min {
                has_more = true;
                return ControlFlow::Break(());
            }
            let Some(generations) = history.generations_at(self.main) else {
                return ControlFlow::Continue(());
            };
            debug_assert!(last.as_deref() < Some(key), "key {key:?} is encoded after {last:?}");

            let last = last.get_or_insert_default();
            let shared = common_prefix(key, last);
            put_varint(out, shared as u64);
            put_varint(out, (key.len() - shared) as u64);
            out.extend_from_slice(&key[shared..]);
            encode_history(&generations, out);

            last.truncate(shared);
            last.extend_from_slice(&key[shared..]);
            ControlFlow::Continue(())
        });

        self.last = last;
        has_more
    }
}

impl KeyIndex {
    /// Decodes an index image. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<KeyIndex> {
        KeyIndex::decode_with(bytes, Some)
    }

    /// Like [`KeyIndex::decode`], for an image that is older than the last compaction. It keeps
    /// only the revisions for which `is_kept` holds, and calls `is_kept` once for each revision.
    pub fn decode_retaining(
        bytes: &[u8],
        is_kept: &mut dyn FnMut(Revision) -> bool,
    ) -> Option<KeyIndex> {
        KeyIndex::decode_with(bytes, |history| history.retain(is_kept))
    }

    /// Decodes an image, and passes each history through `filter`, which drops the key by returning
    /// `None`. Returns `None` if the bytes are malformed.
    fn decode_with(
        mut bytes: &[u8],
        mut filter: impl FnMut(KeyHistory) -> Option<KeyHistory>,
    ) -> Option<KeyIndex> {
        let mut index = KeyIndex::new();
        let mut key: Vec<u8> = Vec::new();
        let mut is_first = true;

        while !bytes.is_empty() {
            let shared = take_len(&mut bytes)?;
            let rest = take_len(&mut bytes)?;
            if shared > key.len() || rest > bytes.len() {
                return None;
            }
            let (suffix, after) = bytes.split_at(rest);
            bytes = after;

            let is_ascending = is_first || suffix > &key[shared..];
            if !is_ascending {
                return None;
            }
            is_first = false;
            key.truncate(shared);
            key.extend_from_slice(suffix);

            let history = decode_history(&mut bytes)?;
            if let Some(history) = filter(history) {
                index.push(&key, history);
            }
        }

        Some(index)
    }
}

/// Appends the fields `generations` and `history` of an entry. A leading 0 marks the short form.
fn encode_history(generations: &Generations<'_>, out: &mut Vec<u8>) {
    // Most keys have a single revision, for which there is a short form.
    if let Some(meta) = generations.now
        && generations.finished.is_empty()
        && generations.older.is_empty()
    {
        put_varint(out, 0);
        put_varint(out, meta.modified.main.cast_unsigned());
        put_varint(out, meta.modified.sub.cast_unsigned());
        put_varint(out, (meta.modified.main - meta.created).cast_unsigned());
        put_varint(out, meta.version.cast_unsigned());
        return;
    }

    put_varint(out, generations.finished.len() as u64 + 1);
    for generation in generations.finished {
        encode_generation(generation.created, generation.version, &generation.revisions, None, out);
    }

    // The current generation of a deleted key is empty.
    match generations.now {
        Some(meta) => encode_generation(
            meta.created,
            meta.version,
            generations.older,
            Some(meta.modified),
            out,
        ),
        None => encode_generation(0, 0, generations.older, None, out),
    }
}

/// Appends one generation. `newest` is the last revision of a live key, which the index stores
/// apart from the other `revisions`.
fn encode_generation(
    created: i64,
    version: i64,
    revisions: &[Revision],
    newest: Option<Revision>,
    out: &mut Vec<u8>,
) {
    put_varint(out, created.cast_unsigned());
    put_varint(out, version.cast_unsigned());
    put_varint(out, (revisions.len() + usize::from(newest.is_some())) as u64);

    let mut before = created;
    for revision in revisions.iter().copied().chain(newest) {
        put_varint(out, (revision.main - before).cast_unsigned());
        put_varint(out, revision.sub.cast_unsigned());
        before = revision.main;
    }
}

/// Consumes one key's history. Returns `None` if the bytes are malformed.
fn decode_history(from: &mut &[u8]) -> Option<KeyHistory> {
    let generations = take_varint(from)?;
    // 0 marks the short form, for a live key with a single revision.
    if generations == 0 {
        let main = take_i64(from)?;
        let sub = take_i64(from)?;
        let created = main.checked_sub(take_i64(from)?)?;
        let version = take_i64(from)?;
        return Some(KeyHistory::new(Revision::new(main, sub), created, version));
    }

    let mut finished = Vec::new();
    for _ in 1..generations {
        let generation = decode_generation(from)?;
        if generation.revisions.is_empty() {
            return None;
        }
        finished.push(generation);
    }

    let current = decode_generation(from)?;
    KeyHistory::from_generations(finished, current)
}

/// Consumes one generation. Returns `None` if it is malformed or its revisions do not ascend.
fn decode_generation(from: &mut &[u8]) -> Option<Generation> {
    let created = take_i64(from)?;
    let version = take_i64(from)?;
    let count = take_varint(from)?;

    // Each revision takes at least two bytes. A larger count is corrupt and must not be allocated.
    if count > from.len() as u64 / 2 {
        return None;
    }
    let mut revisions: Vec<Revision> = Vec::with_capacity(count as usize);

    let mut main = created;
    for _ in 0..count {
        main = main.checked_add(take_i64(from)?)?;
        let revision = Revision::new(main, take_i64(from)?);
        if revisions.last().is_some_and(|last| *last >= revision) {
            return None;
        }
        revisions.push(revision);
    }

    Some(Generation { created, version, revisions })
}

fn take_varint(from: &mut &[u8]) -> Option<u64> {
    let (value, len) = read_varint(from).ok()?;
    *from = &from[len..];
    Some(value)
}

fn take_len(from: &mut &[u8]) -> Option<usize> {
    usize::try_from(take_varint(from)?).ok()
}

/// A varint that must fit into an `i64`.
fn take_i64(from: &mut &[u8]) -> Option<i64> {
    i64::try_from(take_varint(from)?).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encoded(index: &KeyIndex, chunk_len: usize) -> Vec<u8> {
        let mut encoder = IndexEncoder::new(i64::MAX);
        let mut whole = Vec::new();
        loop {
            let mut out = Vec::new();
            let more = encoder.step(index, chunk_len, &mut out);
            whole.extend_from_slice(&out);
            if !more {
                return whole;
            }
        }
    }

    fn content(index: &KeyIndex) -> Vec<(Vec<u8>, KeyHistory)> {
        let mut content = Vec::new();
        index.visit_histories(&KeyRange::all(), |key, history| {
            content.push((key.to_vec(), history.clone()));
            ControlFlow::Continue(())
        });
        content
    }

    /// Builds an index with history from random operations.
    fn build_index(ops: &[(u8, u16)]) -> KeyIndex {
        let mut index = KeyIndex::new();
        for (main, (kind, number)) in (2i64..).zip(ops) {
            apply_op(&mut index, main, *kind, *number);
        }
        index
    }

    fn apply_op(index: &mut KeyIndex, main: i64, kind: u8, number: u16) {
        let key =
            if number == 0 { Vec::new() } else { format!("/k/{:03}", number % 400).into_bytes() };
        let revision = Revision::new(main, i64::from(number % 3));

        if kind < 7 {
            index.put(&key, revision);
        } else if kind < 9 {
            if index.live(&key).is_some() {
                index.delete(&key, revision);
            }
        } else {
            index.compact(main - 20, None, usize::MAX, &mut |_| {});
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(60))]
        #[test]
        fn image_round_trips(
            ops in proptest::collection::vec((0u8..10, 0u16..1000), 0..1200),
            chunk_len in 1usize..3000,
        ) {
            let index = build_index(&ops);
            let bytes = encoded(&index, chunk_len);
            let again = KeyIndex::decode(&bytes).unwrap();

            prop_assert_eq!(content(&again), content(&index));
            prop_assert_eq!(again.live_count(), index.live_count());
            prop_assert_eq!(again.key_count(), index.key_count());
            let half = KeyRange::From(b"/k/2".to_vec().into());
            prop_assert_eq!(again.count_live(&half), index.count_live(&half));
        }

        #[test]
        fn image_without_the_dead_revisions_equals_the_compacted_index(
            ops in proptest::collection::vec((0u8..10, 0u16..40), 0..400),
            main in 0i64..420,
        ) {
            let mut index = build_index(&ops);
            let bytes = encoded(&index, 100);
            let mut dead = Vec::new();
            index.compact(main, None, usize::MAX, &mut |revision| dead.push(revision));

            let mut is_kept = |revision| !dead.contains(&revision);
            let decoded = KeyIndex::decode_retaining(&bytes, &mut is_kept).unwrap();

            // A generation that is only a tombstone has lost its create revision, as in a scan.
            let versions = |index: &KeyIndex| {
                let mut all = Vec::new();
                for (key, history) in content(index) {
                    let describe = |(at, is_tombstone)| (key.clone(), at, is_tombstone, history.as_of(at));
                    all.extend(history.revisions().map(describe));
                }
                all
            };
            prop_assert_eq!(versions(&decoded), versions(&index));
            prop_assert_eq!(decoded.live_count(), index.live_count());
        }

        #[test]
        fn corrupt_image_does_not_panic(
            ops in proptest::collection::vec((0u8..10, 0u16..1000), 0..300),
            edits in proptest::collection::vec((any::<u16>(), any::<u8>()), 1..5),
            cut in any::<u16>(),
        ) {
            let mut bytes = encoded(&build_index(&ops), 100);
            for (at, value) in edits {
                let len = bytes.len().max(1);
                if let Some(byte) = bytes.get_mut(at as usize % len) {
                    *byte = value;
                }
            }
            bytes.truncate(cut as usize);

            let _ = KeyIndex::decode(&bytes);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        /// Keys are put and deleted between the steps, but nothing is compacted.
        #[test]
        fn image_ignores_concurrent_writes(
            before in proptest::collection::vec((0u8..10, 0u16..1000), 0..300),
            during in proptest::collection::vec((0u8..9, 0u16..1000), 0..300),
            chunk_len in 1usize..500,
        ) {
            let mut index = build_index(&before);
            let want = content(&index);
            let main = before.len() as i64 + 1;

            let mut encoder = IndexEncoder::new(main);
            let mut bytes = Vec::new();
            let mut changes = (main + 1..).zip(&during);
            loop {
                let mut out = Vec::new();
                let more = encoder.step(&index, chunk_len, &mut out);
                bytes.extend_from_slice(&out);
                if !more {
                    break;
                }
                for (main, (kind, number)) in changes.by_ref().take(7) {
                    apply_op(&mut index, main, *kind, *number);
                }
            }

            prop_assert_eq!(content(&KeyIndex::decode(&bytes).unwrap()), want);
        }
    }
}
