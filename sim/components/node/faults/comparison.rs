//! Comparisons of members at any moment, however far each has applied the log.

use std::ops::{ControlFlow, RangeInclusive};

use norn_harness::difference::{Rows, differing_rows};
use norn_mvcc::{KeyMeta, KeyRange};
use norn_node::Node;

use super::FaultyCluster;

/// A key as of a revision. `None` if it does not exist then.
type KeyVersion = (Vec<u8>, i64, Option<KeyMeta>);

impl FaultyCluster<'_> {
    /// Compares a node with the running members. It may be one of them, or a copy of one.
    pub(super) fn compare_with_peers(&self, node: &Node) {
        assert_leased_keys_exist(node);

        let mut peers: Vec<_> = self.running().map(|id| self.cluster.node(id)).collect();
        peers.retain(|peer| !std::ptr::eq(*peer, node));

        match peers.iter().find(|peer| peer.applied() == node.applied()) {
            Some(peer) => self.assert_same_state(node, peer),
            None => peers.iter().for_each(|peer| self.assert_same_history(node, peer)),
        }
    }

    /// Compares two members that have applied the same entries.
    pub(super) fn assert_same_state(&self, one: &Node, other: &Node) {
        self.assert_same_rows([(one, one.state_rows()), (other, other.state_rows())]);
    }

    /// Compares the revisions that both members have.
    fn assert_same_history(&self, one: &Node, other: &Node) {
        let oldest = one.store().compacted().max(other.store().compacted()).max(1);
        let newest = one.store().current().min(other.store().current());
        if oldest > newest {
            return;
        }

        let versions = key_versions(one, &(oldest..=newest));
        let other_versions = key_versions(other, &(oldest..=newest));

        // Only a failure is worth the time that the text takes.
        if versions != other_versions {
            self.assert_same_rows([(one, rows_of(&versions)), (other, rows_of(&other_versions))]);
        }
    }

    fn assert_same_rows(&self, sides: [(&Node, Rows); 2]) {
        let [(one, rows), (other, other_rows)] = sides;
        if rows == other_rows {
            return;
        }

        let name = self.name_of(one);
        let other_name = self.name_of(other);
        let difference = differing_rows([(&name, &rows), (&other_name, &other_rows)]);

        panic!(
            "{name} at entry {} and {other_name} at entry {} differ in:\n{}",
            one.applied(),
            other.applied(),
            difference.expect("the rows differ")
        );
    }

    /// The name of a member in the trace, or of the copy of one.
    fn name_of(&self, node: &Node) -> String {
        let number = self.numbers.of(node.id()) + 1;
        let is_member = self.running().any(|id| std::ptr::eq(self.cluster.node(id), node));

        if is_member { format!("n{number}") } else { format!("a copy of n{number}") }
    }
}

fn rows_of(versions: &[KeyVersion]) -> Rows {
    let row = |(key, revision, meta): &KeyVersion| {
        (format!("key {} at revision {revision}", key.escape_ascii()), format!("{meta:?}"))
    };

    versions.iter().map(row).collect()
}

/// The keys at the first revision, and their changes in the later ones.
fn key_versions(node: &Node, revisions: &RangeInclusive<i64>) -> Vec<KeyVersion> {
    let first = *revisions.start();
    let mut versions = Vec::new();

    node.store().index().visit_histories(&KeyRange::all(), |key, history| {
        if let Some(meta) = history.at(first) {
            versions.push((key.to_vec(), first, Some(meta)));
        }

        for (revision, _) in history.revisions() {
            if revision.main > first && revisions.contains(&revision.main) {
                versions.push((key.to_vec(), revision.main, history.at(revision.main)));
            }
        }
        ControlFlow::Continue(())
    });
    versions
}

fn assert_leased_keys_exist(node: &Node) {
    for lease in node.lessor().ids() {
        for key in node.lessor().keys_of(lease).into_iter().flatten() {
            assert!(node.store().index().live(key).is_some(), "lease {lease} has no {key:?}");
        }
    }
}
