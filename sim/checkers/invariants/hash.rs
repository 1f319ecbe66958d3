//! Equal data on all members: HashKV is the same at the same revision and compaction, and the keys
//! are those of the model.

use std::collections::BTreeMap;

use norn_harness::failure::{CheckResult, Failure};

use norn_proto::mvccpb::KeyValue;

use crate::checkers::model::Model;

/// State that was hashed: revision, compacted revision, and whether a compaction computed the hash.
pub(crate) type HashPoint = (i64, i64, bool);

/// Checksums of tables, with their names.
pub(crate) type TableChecksums = Vec<(&'static str, u32)>;

#[derive(Default)]
pub(crate) struct HashCheck {
    /// Hash of each state, with the first member that reported it.
    hashes: BTreeMap<HashPoint, (u32, usize)>,
    /// By applied index: checksums of the non-key tables, with the first member that reported them.
    tables: BTreeMap<u64, (TableChecksums, usize)>,
    pub compared: u64,
}

impl HashCheck {
    /// Records the first hash of a state, and compares each later hash of that state with the
    /// first.
    pub(crate) fn check_hash(&mut self, node: usize, hashed: HashPoint, hash: u32) -> CheckResult {
        let (first, first_node) = *self.hashes.entry(hashed).or_insert((hash, node));
        self.compared += u64::from(first_node != node);

        if first != hash {
            let detail = format!(
                "(revision, compacted, from compaction) {hashed:?}: {first:08x} on n{}, {hash:08x} on n{}",
                first_node + 1,
                node + 1
            );
            return Err(Failure::new("Members with equal revisions have equal hashes.", detail));
        }
        Ok(())
    }

    /// Compares the non-key tables at a log index with those of other members. The first report for
    /// an index is kept as the reference.
    pub(crate) fn check_tables(
        &mut self,
        node: usize,
        (index, tables): (u64, TableChecksums),
    ) -> CheckResult {
        let (first, first_node) =
            self.tables.entry(index).or_insert_with(|| (tables.clone(), node));
        let Some(((table, _), _)) = first.iter().zip(&tables).find(|(a, b)| a != b) else {
            return Ok(());
        };

        let detail =
            format!("applied {index}: {table} differs on n{} and n{}", *first_node + 1, node + 1);
        Err(Failure::new("Members with equal applied indexes have equal state.", detail))
    }

    /// Checks that `kvs`, all keys of a member at `revision`, equal those of the model.
    pub(crate) fn check_content(
        node: usize,
        revision: i64,
        kvs: &[KeyValue],
        model: &Model,
    ) -> CheckResult {
        let expected = model.at(revision);
        if expected == kvs {
            return Ok(());
        }

        let difference = expected.iter().zip(kvs).find(|(a, b)| a != b);
        let detail = format!(
            "n{} at revision {revision}: {} keys, expected {}; first difference {difference:?}",
            node + 1,
            kvs.len(),
            expected.len()
        );
        Err(Failure::new("A member's keys at a revision match the committed log.", detail))
    }
}
