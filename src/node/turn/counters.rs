//! Event counters for metrics. Durations are measured by the host, which has the clock.

use norn_mvcc::{DeleteRequest, Op, OpResult, PutRequest, TxnRequest, TxnResult};

use crate::command::OPS;

/// Monotonic counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub leader_changes: u64,
    pub(crate) proposals_committed: u64,
    pub proposals_applied: u64,
    pub proposals_failed: u64,
    /// Applied requests by their index in [`OPS`], as `[failed, succeeded]`.
    pub applied: [[u64; 2]; OPS.len()],
    pub puts: u64,
    /// Bytes of the keys and values put.
    pub put_bytes: u64,
    pub deletes: u64,
    /// Transactions of more than one operation.
    pub txns: u64,
    pub ranges: u64,
    /// Completed Range calls, as `[failed, succeeded]`.
    pub range_calls: [u64; 2],
    pub compactions: u64,
    pub keys_compacted: u64,
    pub leases_granted: u64,
    pub leases_revoked: u64,
    pub leases_renewed: u64,
    pub leases_expired: u64,
    /// Histogram of granted TTLs, with buckets of up to one second, two, four and so on. The last
    /// bucket counts those above all bounds.
    pub lease_ttls: [u64; LEASE_TTL_BOUNDS + 1],
    pub lease_ttl_seconds: u64,
    pub read_indexes_slow: u64,
    pub read_indexes_failed: u64,
    /// Heartbeats sent more than one interval late.
    pub heartbeats_late: u64,
}

/// Number of bounds in [`Counters::lease_ttls`]: powers of two, from a second to three months.
pub const LEASE_TTL_BOUNDS: usize = 24;

impl Counters {
    pub(crate) fn lease_granted(&mut self, ttl: i64) {
        let ttl = ttl.max(0).cast_unsigned();
        let bound = (0..LEASE_TTL_BOUNDS).find(|bound| ttl <= 1 << bound);

        self.leases_granted += 1;
        self.lease_ttls[bound.unwrap_or(LEASE_TTL_BOUNDS)] += 1;
        self.lease_ttl_seconds += ttl;
    }

    /// Counts the work of one request.
    pub(crate) fn add(&mut self, work: &OpCounts) {
        self.ranges += work.ranges;
        self.puts += work.puts;
        self.put_bytes += work.put_bytes;
        self.deletes += work.deletes;

        if work.ranges + work.puts + work.deletes > 1 {
            self.txns += 1;
        }
    }
}

/// The key operations of one request. As in etcd, reading the previous value counts as a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpCounts {
    ranges: u64,
    puts: u64,
    put_bytes: u64,
    deletes: u64,
}

impl OpCounts {
    pub(crate) fn range() -> OpCounts {
        OpCounts { ranges: 1, ..OpCounts::default() }
    }

    pub(crate) fn put(put: &PutRequest) -> OpCounts {
        let mut work = OpCounts::default();
        work.add_put(put);
        work
    }

    pub(crate) fn delete(delete: &DeleteRequest) -> OpCounts {
        let mut work = OpCounts::default();
        work.add_delete(delete);
        work
    }

    /// Deletions of single keys, one by one.
    pub(crate) fn deletes(count: usize) -> OpCounts {
        OpCounts { deletes: count as u64, ..OpCounts::default() }
    }

    /// Operations of a transaction, in the branches that were taken.
    pub(crate) fn txn(txn: &TxnRequest, result: &TxnResult) -> OpCounts {
        let mut work = OpCounts::default();
        work.add_txn(txn, result);
        work
    }

    /// The comparisons of a transaction that has only ranges, and the ranges of one branch.
    pub(crate) fn read_only_txn(txn: &TxnRequest, succeeded: bool) -> OpCounts {
        let ops = if succeeded { &txn.success } else { &txn.failure };

        OpCounts { ranges: (txn.compare.len() + ops.len()) as u64, ..OpCounts::default() }
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.puts += 1;
        self.put_bytes += (put.key.len() + put.value.len()) as u64;
        if put.prev_kv || put.ignore_value || put.ignore_lease {
            self.ranges += 1;
        }
    }

    fn add_delete(&mut self, delete: &DeleteRequest) {
        self.deletes += 1;
        if delete.prev_kv {
            self.ranges += 1;
        }
    }

    fn add_txn(&mut self, txn: &TxnRequest, result: &TxnResult) {
        self.ranges += txn.compare.len() as u64;

        let ops = if result.succeeded { &txn.success } else { &txn.failure };
        for (op, result) in ops.iter().zip(&result.responses) {
            match (op, result) {
                (Op::Range(_), _) => self.ranges += 1,
                (Op::Put(put), _) => self.add_put(put),
                (Op::Delete(delete), _) => self.add_delete(delete),
                (Op::Txn(inner), OpResult::Txn(result)) => self.add_txn(inner, result),
                (Op::Txn(_) | Op::Bad(_), _) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ttl_is_counted_in_the_smallest_bucket() {
        let mut counters = Counters::default();
        for ttl in [1, 2, 3, 1 << 23, i64::MAX] {
            counters.lease_granted(ttl);
        }

        let filled: Vec<usize> =
            (0..=LEASE_TTL_BOUNDS).filter(|i| counters.lease_ttls[*i] > 0).collect();
        assert_eq!(filled, [0, 1, 2, 23, 24]);
        assert_eq!(counters.leases_granted, 5);
    }

    #[test]
    fn single_operation_is_not_counted_as_txn() {
        let mut counters = Counters::default();
        counters.add(&OpCounts::range());
        counters.add(&OpCounts::put(&PutRequest::default()));
        assert_eq!((counters.ranges, counters.puts, counters.txns), (1, 1, 0));

        let put = PutRequest { prev_kv: true, ..PutRequest::default() };
        counters.add(&OpCounts::put(&put));
        assert_eq!((counters.ranges, counters.puts, counters.txns), (2, 2, 1));
    }
}
