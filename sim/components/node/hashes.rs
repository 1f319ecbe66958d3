//! Hashes that a member computes in steps, while its store changes.
//!
//! The model is the hash that the same member computes at once, when the call begins or ends.

use norn_mvcc::KvHash;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::faults::{Call, FaultyCluster, Outcome};

struct PendingHash {
    call: Call,
    member: u64,
    at_start: Option<KvHash>,
}

#[derive(Default)]
pub(super) struct Hashes {
    pending: Vec<PendingHash>,
}

impl Hashes {
    pub(super) fn request(&mut self, faulty: &mut FaultyCluster, member: u64) {
        faulty.record("hash at", member);

        // This one covers the tables too, which change without a new revision.
        if faulty.rng.chance_permille(200) {
            return faulty.call_unchecked(member, Method::Hash, &pb::HashRequest {});
        }

        let current = faulty.cluster.node(member).store().current();
        let revision = (current - *faulty.rng.pick(&[0, 0, 1, 4])).max(1);

        let at_start = hash_at_once(faulty, member, revision);
        let call = faulty.call(member, Method::HashKv, &pb::HashKvRequest { revision });
        self.pending.push(PendingHash { call, member, at_start });
    }

    pub(super) fn collect_responses(&mut self, faulty: &mut FaultyCluster) {
        self.pending.retain(|pending| match faulty.poll(pending.call) {
            Outcome::Pending => true,
            Outcome::Response(Ok(body)) => {
                pending.check(faulty, &pb::HashKvResponse::decode(body).unwrap());
                false
            }
            Outcome::Response(Err(_)) | Outcome::Lost => false,
        });
    }

    /// Runs a healed cluster until every call has ended. A member computes one hash after the
    /// other, with one step per tick, so each call has its own timeout.
    pub(super) fn finish(&mut self, faulty: &mut FaultyCluster) {
        for pending in &self.pending {
            faulty.run_until("a response to a hash call", |faulty| faulty.has_ended(pending.call));
        }
        self.collect_responses(faulty);
    }
}

impl PendingHash {
    fn check(&self, faulty: &FaultyCluster, response: &pb::HashKvResponse) {
        let at_end = hash_at_once(faulty, self.member, response.hash_revision);

        // A hash covers the revisions between these two.
        let covered = (response.compact_revision, response.hash_revision);
        for expected in [self.at_start, at_end].into_iter().flatten() {
            if (expected.compact_revision, expected.hash_revision) == covered {
                assert_eq!(response.hash, expected.hash, "the hash of the revisions {covered:?}");
            }
        }
    }
}

/// `None` if the revision is compacted or unreadable, or if it may have either of two hashes.
fn hash_at_once(faulty: &FaultyCluster, member: u64, revision: i64) -> Option<KvHash> {
    let node = faulty.cluster.node(member);
    if node.has_failed() {
        return None;
    }

    let hash = node.hash(revision).ok()?;
    let is_ambiguous = node.store().is_hash_ambiguous(revision, hash.compact_revision);
    (!is_ambiguous).then_some(hash)
}
