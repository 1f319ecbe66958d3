//! Comparisons of members at any moment, however far each has applied the log.

use std::ops::{ControlFlow, RangeInclusive};

use norn_mvcc::{KeyMeta, KeyRange};
use norn_node::Node;
use norn_storage::MemDisk;

use super::FaultyCluster;

/// A key as of a revision. `None` if it does not exist then.
type KeyVersion = (Vec<u8>, i64, Option<KeyMeta>);

impl FaultyCluster<'_> {
    /// Compares a node with the running members. It may be one of them, or a copy of one.
    pub(super) fn compare_with_peers(&self, node: &Node<MemDisk>) {
        assert_leased_keys_exist(node);

        let mut peers: Vec<_> = self.running().map(|id| self.cluster.node(id)).collect();
        peers.retain(|peer| !std::ptr::eq(*peer, node));

        match peers.iter().find(|peer| peer.applied() == node.applied()) {
            Some(peer) => assert_same_state(node, peer),
            None => peers.iter().for_each(|peer| assert_same_history(node, peer)),
        }
    }
}

/// Compares two members that have applied the same entries.
pub(super) fn assert_same_state(one: &Node<MemDisk>, other: &Node<MemDisk>) {
    let rows = one.state_rows();
    let other_rows = other.state_rows();

    for name in rows.keys().chain(other_rows.keys()) {
        assert_eq!(rows.get(name), other_rows.get(name), "members differ in {name:?}");
    }
}

/// Compares the revisions that both members have.
fn assert_same_history(one: &Node<MemDisk>, other: &Node<MemDisk>) {
    let oldest = one.store().compacted().max(other.store().compacted()).max(1);
    let newest = one.store().current().min(other.store().current());
    if oldest > newest {
        return;
    }

    let revisions = oldest..=newest;
    let versions = key_versions(one, &revisions);
    assert_eq!(versions, key_versions(other, &revisions), "members differ in {revisions:?}");
}

/// The keys at the first revision, and their changes in the later ones.
fn key_versions(node: &Node<MemDisk>, revisions: &RangeInclusive<i64>) -> Vec<KeyVersion> {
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

fn assert_leased_keys_exist(node: &Node<MemDisk>) {
    for lease in node.lessor().ids() {
        for key in node.lessor().keys_of(lease).into_iter().flatten() {
            assert!(node.store().index().live(key).is_some(), "lease {lease} has no {key:?}");
        }
    }
}
