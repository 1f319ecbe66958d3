//! The id of a restored cluster.
//!
//! etcd derives it from the member IDs, and those from the peer URLs and the token. A restore with
//! the old URLs and token therefore repeats the old ID, and a member that still has its old data
//! directory joins the restored cluster and serves different data. In that case the ID also depends
//! on the snapshot. Otherwise it is etcd's.

use std::ops::ControlFlow;

use norn_membership::HISTORY_BUCKET;
use norn_node::{Member, cluster_id};
use norn_storage::bbolt::BoltError;
use sha2::{Digest as _, Sha256};

use crate::bbolt::Database;

/// The id that etcd gives a cluster of these initial members.
pub(crate) fn etcd_cluster_id(members: &[Member]) -> u64 {
    cluster_id(members.iter().map(|member| member.id))
}

/// The id of a cluster of `members` that is restored from `snapshot`. Members that are restored
/// separately, with the same options, get the same one.
pub(crate) fn choose_cluster_id(
    snapshot: &Database,
    members: &[Member],
    bump_revision: u64,
) -> Result<u64, BoltError> {
    let old = snapshot.members()?;
    let old_count = old.iter().count() + old.removed().count();
    // The old id is a hash of the initial members, and the snapshot knows all of those.
    let is_known = |member: &Member| old.member(member.id).is_some() || old.is_removed(member.id);
    let may_repeat_id = old_count > 1 && members.iter().all(is_known);
    // A salvaged snapshot may have lost its members.
    if !may_repeat_id && old_count > 0 {
        return Ok(etcd_cluster_id(members));
    }

    let mut hash = Sha256::new();
    hash.update(etcd_cluster_id(members).to_be_bytes());
    hash.update(bump_revision.to_be_bytes());
    hash_contents(snapshot, &mut hash)?;
    Ok(u64::from_be_bytes(*hash.finalize().first_chunk().expect("a digest has 32 bytes")))
}

/// Hashes buckets, keys and values, so that the page layout does not matter.
fn hash_contents(snapshot: &Database, hash: &mut Sha256) -> Result<(), BoltError> {
    let mut add = |bytes: &[u8]| {
        hash.update((bytes.len() as u64).to_be_bytes());
        hash.update(bytes);
    };
    for (name, bucket) in snapshot.reader.buckets()? {
        // Snapshots of two members with the same data differ in this bucket.
        if name == HISTORY_BUCKET {
            continue;
        }

        add(&name);
        snapshot.reader.scan(&bucket, &[], &mut |key, value| {
            add(key);
            add(value);
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}
