//! Checks that members return disk space: a leak fails no request in a short run.

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_storage::{DiskRead as _, FileName};
use pb::request_op::Request as TxnOp;
use prost::Message as _;

use super::{CallPurpose, World};
use crate::driver::Cluster;
use crate::run_plan::focus::Focus;
use crate::workload;
use crate::workload::rpc::Request;

/// Share of seeds with this check: one in this many.
const SEEDS_ONE_IN: u64 = 3;
/// Time for a compaction and a defragmentation, with the smallest steps and the longest pauses.
const TIMEOUT_US: u64 = 300_000_000;
const POLL_INTERVAL_US: u64 = 100_000;
/// A record's header and its entries in the index files.
const RECORD_OVERHEAD_BYTES: u64 = 200;
/// Tables of leases, users and members, and the headers of files.
const STORE_OVERHEAD_BYTES: u64 = 30_000;
/// A batch whose garbage exceeds that overhead, and that the bounds on queues still allow.
const BATCH_KEYS: usize = 100;
const BATCH_VALUE_BYTES: usize = 600;

impl World {
    /// Compacts all history and defragments every voter. Little more than the live keys may remain.
    pub(crate) fn check_space_is_reclaimed(&mut self) {
        let is_selected = self.options.has_part("space", SEEDS_ONE_IN, &[Focus::Storage]);
        let Some(leader) = self.leader().filter(|_| is_selected && self.raft.lost_at.is_none())
        else {
            return;
        };
        self.write_long_segment(leader);

        let revision = self.raft.model.revision;
        let compact = pb::CompactionRequest { revision, physical: false }.encode_to_vec();
        self.call(leader, CallPurpose::Change, Method::Compact, compact.into());
        self.run_until(self.now + self.options.election_us());

        let is_compacted = |world: &World| {
            let host = world.members[leader].host.as_ref();
            host.is_some_and(|host| host.node().store().purged() >= revision)
        };
        if self.raft.model.compacted < revision || !self.run_until_true(leader, is_compacted) {
            return;
        }

        let call_id = self.call(leader, CallPurpose::Change, Method::Defragment, Bytes::new());
        if self.run_until_true(leader, |world| !world.waiting.contains_key(&call_id))
            && let Err(failure) = self.check_files(leader, revision)
        {
            self.fail(failure);
        }
    }

    /// In half of the runs, writes a batch that is longer than a small segment, and deletes most of
    /// it. What remains still exceeds such a segment.
    fn write_long_segment(&mut self, leader: usize) {
        let has_room = self.options.quota_bytes == 0;
        if !has_room || self.options.rng_for("long segment").below(2) == 0 {
            return;
        }

        let key = |number: usize| Bytes::from(format!("long/{number:03}"));
        // The checkers tell writes apart by their values.
        let value = |number: usize| Bytes::from(format!("long-{number:.<BATCH_VALUE_BYTES$}"));
        let put = |number: usize| TxnOp::RequestPut(workload::put(&key(number), &value(number), 0));
        let puts = (0..BATCH_KEYS).map(put);
        Cluster::send(self, leader, Request::Txn(workload::txn(vec![], puts.collect(), vec![])));
        self.run_until(self.now + POLL_INTERVAL_US);

        let deletion = pb::DeleteRangeRequest {
            key: key(BATCH_KEYS / 10),
            range_end: key(BATCH_KEYS),
            prev_kv: false,
        };
        Cluster::send(self, leader, Request::DeleteRange(deletion));
        self.run_until(self.now + POLL_INTERVAL_US);
    }

    /// Returns false if the member has restarted meanwhile, or the run has failed.
    fn run_until_true(&mut self, node: usize, holds: impl Fn(&World) -> bool) -> bool {
        let from = self.now;
        let incarnation = self.members[node].incarnation;
        while self.failure.is_none() && self.members[node].incarnation == incarnation {
            if holds(self) {
                return true;
            }
            if self.now - from > TIMEOUT_US {
                let detail = format!("n{}", node + 1);
                self.fail(Failure::new("Compactions and defragmentations end.", detail));
            }
            self.run_until(self.now + POLL_INTERVAL_US);
        }
        false
    }

    fn check_files(&self, node: usize, revision: i64) -> CheckResult {
        let disk = &self.members[node].disk;
        let model = &self.raft.model;
        let newer = model.events.range(revision..).flat_map(|(_, events)| events);
        let live: u64 = model
            .at(revision)
            .iter()
            .chain(newer)
            .map(|kv| kv.encoded_len() as u64 + RECORD_OVERHEAD_BYTES)
            .sum();

        let names = disk.list(&FileName::new("member/rev")).unwrap_or_default();
        let length = |name: &String| {
            disk.len(&FileName::new(format!("member/rev/{name}"))).ok().flatten().unwrap_or(0)
        };
        let segments: u64 = names.iter().filter(|name| name.ends_with(".seg")).map(length).sum();
        if segments <= live + live / 4 + STORE_OVERHEAD_BYTES {
            return Ok(());
        }

        let files: Vec<_> = names.iter().map(|name| (name, length(name))).collect();
        let detail =
            format!("n{}: {segments} bytes of segments for {live} live ones: {files:?}", node + 1);
        Err(Failure::new(
            "A compaction and a defragmentation free the space of old revisions.",
            detail,
        ))
    }
}
