//! Comparison of all members with each other and with the log.

use bytes::Bytes;
use norn_harness::failure::CheckResult;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message as _;

use super::{CallPurpose, World};
use crate::event_log::history::OpRequest;
use crate::workload;

impl World {
    /// Requests the hash and the content of each member's state.
    pub(crate) fn compare_members(&mut self) {
        self.raft.compare_states_again();

        // Every running member has the lowest revision, so their hashes at it are comparable.
        let hosts = self.members.iter().filter_map(|member| member.host.as_ref());
        let lowest = hosts.map(|host| host.node().store().current()).min().unwrap_or(0);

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
        let Ok(Ok(response)) = result.map(pb::HashKvResponse::decode) else { return };
        let pb::HashKvResponse { hash, hash_revision, compact_revision, .. } = response;

        // As in etcd, the hash that a compaction left at its own revision includes a tombstone that
        // a scan omits. Such hashes are compared only with each other.
        let host = self.members[node].host.as_ref();
        let kept = host.and_then(|host| host.node().store().compaction_hash(hash_revision));
        let is_from_compaction = kept.is_some_and(|kept| kept.hash == hash);

        let point = (hash_revision, compact_revision, is_from_compaction);
        if let Err(failure) = self.hashes.check_hash(node, point, hash) {
            self.fail(failure);
        }
    }
}
