//! Comparison of all members with each other and with the log.

use bytes::Bytes;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::{CallPurpose, World};
use crate::event_log::history::{CheckResult, OpRequest};
use crate::workload;

impl World {
    /// Requests the hash and the content of each member's state.
    pub fn compare_members(&mut self) {
        self.raft.compare_states_again();
        let revisions = self.members.iter().filter_map(|m| m.host.as_ref());
        let lowest = revisions.map(|host| host.node().store().current()).min().unwrap_or(0);
        for node in 0..self.members.len() {
            if let Err(failure) = self.compare_tables(node) {
                return self.fail(failure);
            }
            if self.members[node].host.is_none() || self.members[node].paused_until > self.now {
                continue;
            }
            for revision in [0, lowest] {
                let body = pb::HashKvRequest { revision }.encode_to_vec().into();
                self.call(node, CallPurpose::Hash, Method::HashKv, body);
            }
            let (method, body) =
                workload::encode(&OpRequest::Range { revision: 0, serializable: true });
            self.call(node, CallPurpose::Content, method, body);
        }
    }

    fn compare_tables(&mut self, node: usize) -> CheckResult {
        let Some(host) = &self.members[node].host else { return Ok(()) };
        if self.raft.lost_at.is_some() || host.node().has_failed() {
            return Ok(());
        }
        self.hashes.check_tables(node, host.node().table_hashes())
    }

    pub(super) fn on_hash_response(&mut self, node: usize, result: Result<Bytes, Error>) {
        let Ok(Ok(r)) = result.map(pb::HashKvResponse::decode) else { return };
        // As in etcd, the hash that a compaction left at its own revision includes a tombstone that
        // a scan omits. Such hashes are compared only with each other.
        let host = self.members[node].host.as_ref();
        let kept = host.and_then(|host| host.node().store().compaction_hash(r.hash_revision));
        let from =
            (r.hash_revision, r.compact_revision, kept.is_some_and(|kept| kept.hash == r.hash));
        let verdict = self.hashes.check_hash(node, from, r.hash);
        if let Err(failure) = verdict {
            self.fail(failure);
        }
    }
}
