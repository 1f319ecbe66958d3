//! Puts selected keys back to an earlier state, in a running cluster.
//!
//! A plan is the difference between the cluster at one revision and the backup. Each write is
//! conditional on the key's `mod_revision` at that revision. So a later change is never
//! overwritten, and applying a plan twice is idempotent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use norn_mvcc::KeyValue;
use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;

use crate::diff::{Difference, KeySet};
use crate::error::Error;
use crate::filter::KeyFilter;
use crate::paging::Pager;
use crate::ports::{Cluster, ClusterError, Host};

/// Limits of one transaction: half of the default `--max-txn-ops`, since nested operations count
/// too, and a third of the default `--max-request-bytes`.
const BATCH_KEYS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Attempts of a transaction whose outcome is unknown. They outlast an election.
const ATTEMPTS_MAX: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The treatment of keys whose lease has expired since the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiredLeases {
    /// The keys are not put back, because their owner is gone.
    Skip,
    /// The keys are put back without a lease, and never expire.
    Detach,
}

/// The writes that put keys back.
#[derive(Clone, Debug)]
pub struct UndoPlan {
    /// The revision at which the cluster was read.
    pub revision: i64,
    /// The ID of that cluster.
    pub cluster_id: u64,
    /// The writes, in key order.
    pub steps: Vec<Difference>,
    /// The keys that are skipped or detached, because their lease has expired.
    pub expired: Vec<Bytes>,
}

/// The result of applying a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoOutcome {
    /// The number of keys that are as planned now.
    pub done: usize,
    /// The keys that were left alone, because they changed after the plan was made.
    pub changed: Vec<Bytes>,
    /// The keys that were left alone, because their lease expired after the plan was made.
    pub expired: Vec<Bytes>,
    /// The keys that were left alone, because their write exceeds the cluster's request size.
    pub too_large: Vec<Bytes>,
}

impl UndoPlan {
    /// Compares `wanted` with the keys under `prefix` at the cluster's `revision`. `None` is the
    /// current revision, and that of an earlier plan resumes it.
    ///
    /// # Errors
    /// The cluster failed, `revision` is compacted, or the keys do not fit into memory.
    pub async fn new(
        cluster: &dyn Cluster,
        prefix: &[u8],
        wanted: KeySet,
        revision: Option<i64>,
        expired_leases: ExpiredLeases,
    ) -> Result<UndoPlan, Error> {
        let filter = KeyFilter::default().prefix(prefix);
        UndoPlan::for_keys(cluster, &filter, wanted, revision, expired_leases).await
    }

    /// Like [`UndoPlan::new`], for the keys that `filter` selects.
    ///
    /// # Errors
    /// The cluster failed, `revision` is compacted, or the keys do not fit into memory.
    pub async fn for_keys(
        cluster: &dyn Cluster,
        filter: &KeyFilter,
        mut wanted: KeySet,
        revision: Option<i64>,
        expired_leases: ExpiredLeases,
    ) -> Result<UndoPlan, Error> {
        let (current, header) = read_keys(cluster, filter, revision).await?;
        let mut steps = current.differences(&wanted);

        let leases: BTreeSet<i64> = steps.iter().map(lease).filter(|lease| *lease != 0).collect();
        let mut is_expired = BTreeMap::from([(0, false)]);
        for lease in leases {
            is_expired.insert(lease, cluster.granted_ttl(lease).await?.is_none());
        }
        let expired = steps.iter().filter(|step| is_expired[&lease(step)]);
        let expired: Vec<Bytes> = expired.map(|step| step.key.clone()).collect();

        match expired_leases {
            ExpiredLeases::Skip => steps.retain(|step| !is_expired[&lease(step)]),
            ExpiredLeases::Detach => {
                for key in &expired {
                    wanted.keys.entry(key.clone()).and_modify(|kv| kv.lease = 0);
                }
                steps = current.differences(&wanted);
            }
        }
        Ok(UndoPlan { revision: header.revision, cluster_id: header.cluster_id, steps, expired })
    }

    /// Applies the plan, in several transactions.
    ///
    /// # Errors
    /// The cluster failed. Some of the keys may have been written.
    pub async fn apply(
        &self,
        cluster: &dyn Cluster,
        host: &dyn Host,
    ) -> Result<UndoOutcome, Error> {
        let mut outcome = UndoOutcome::default();
        let mut written = 0;

        // The deletes go first, in transactions of their own. The cluster may limit the keys under
        // a prefix, and the result may fit only without the deleted ones.
        let (deletes, puts): (Vec<_>, Vec<_>) =
            self.steps.iter().partition(|step| step.after.is_none());

        for batch in batches(&deletes).chain(batches(&puts)) {
            // One key can fail a whole transaction, so a rejected batch is split.
            let mut pending = vec![batch];
            while let Some(batch) = pending.pop() {
                match (apply_batch(cluster, host, batch, &mut outcome).await, batch) {
                    (Err(ClusterError::LeaseNotFound), [step]) => {
                        outcome.expired.push(step.key.clone());
                    }
                    (Err(ClusterError::TooLarge(_)), [step]) => {
                        outcome.too_large.push(step.key.clone());
                    }
                    (Err(ClusterError::LeaseNotFound | ClusterError::TooLarge(_)), _) => {
                        let (first, second) = batch.split_at(batch.len() / 2);
                        pending.extend([second, first]);
                    }
                    (other, _) => other?,
                }
            }

            written += batch.len() as u64;
            host.progress("writing", written, self.steps.len() as u64);
        }

        // Only this list can have both deletes and puts.
        outcome.changed.sort();
        Ok(outcome)
    }
}

/// The lease that a step attaches. 0: none.
fn lease(step: &Difference) -> i64 {
    step.after.as_ref().map_or(0, |kv| kv.lease)
}

/// Reads the selected keys at one revision, which the returned header has.
async fn read_keys(
    cluster: &dyn Cluster,
    filter: &KeyFilter,
    mut revision: Option<i64>,
) -> Result<(KeySet, pb::ResponseHeader), Error> {
    let mut set = KeySet::default();
    let mut header = pb::ResponseHeader::default();
    let mut ranges = filter.ranges();
    let mut pager = Pager::new(cluster);
    while let Some((key, range_end)) = ranges.pop() {
        let request = pb::RangeRequest {
            key,
            range_end: range_end.clone(),
            revision: revision.unwrap_or(0),
            ..Default::default()
        };
        let page = pager.read(request).await.map_err(|error| match (error, revision) {
            (ClusterError::Compacted, Some(revision)) => Error::PlanCompacted(revision),
            (error, _) => error.into(),
        })?;
        header = page.header.unwrap_or_default();
        header.revision = *revision.get_or_insert(header.revision);

        match page.kvs.last() {
            Some(last) if page.more => {
                let next_key = [&last.key[..], &[0]].concat();
                ranges.push((next_key.into(), range_end));
            }
            // The next range may have much larger values, so the page size starts over.
            _ => pager = Pager::new(cluster),
        }

        for kv in page.kvs.iter().filter(|kv| filter.contains(&kv.key)) {
            // A slice would keep the whole page in memory, with the keys that are not selected.
            set.insert(KeyValue {
                key: Bytes::copy_from_slice(&kv.key),
                create_revision: kv.create_revision,
                mod_revision: kv.mod_revision,
                version: kv.version,
                value: Bytes::copy_from_slice(&kv.value),
                lease: kv.lease,
            })?;
        }
    }
    Ok((set, header))
}

/// Divides steps into transactions.
fn batches<'a>(mut steps: &'a [&'a Difference]) -> impl Iterator<Item = &'a [&'a Difference]> {
    std::iter::from_fn(move || steps.split_off(..batch_len(steps)))
}

/// The number of steps that fit into one transaction, and at least one.
fn batch_len(steps: &[&Difference]) -> usize {
    let mut bytes = 0;
    let fitting = steps.iter().take(BATCH_KEYS_MAX).take_while(|step| {
        bytes += 3 * step.key.len() + step.after.as_ref().map_or(0, |kv| kv.value.len());
        bytes <= BATCH_BYTES_MAX
    });
    fitting.count().max(1)
}

async fn apply_batch(
    cluster: &dyn Cluster,
    host: &dyn Host,
    batch: &[&Difference],
    outcome: &mut UndoOutcome,
) -> Result<(), ClusterError> {
    let success = batch.iter().copied().map(conditional_write).collect();
    let request = pb::TxnRequest { success, ..Default::default() };

    let mut attempts = 1;
    let response = loop {
        match cluster.txn(request.clone()).await {
            Err(ClusterError::Unavailable(_)) if attempts < ATTEMPTS_MAX => attempts += 1,
            other => break other?,
        }
        host.sleep(RETRY_DELAY).await;
    };

    for (index, step) in batch.iter().enumerate() {
        match response.responses.get(index).and_then(|op| op.response.as_ref()) {
            Some(Response::ResponseTxn(txn)) if txn.succeeded || is_as_planned(step, txn) => {
                outcome.done += 1;
            }
            _ => outcome.changed.push(step.key.clone()),
        }
    }
    Ok(())
}

/// A nested transaction that writes the key if it is unchanged, and otherwise reads it.
fn conditional_write(step: &Difference) -> pb::RequestOp {
    let key = || step.key.clone();
    let operation = |request| pb::RequestOp { request: Some(request) };
    let planned = step.before.as_ref().map_or(0, |kv| kv.mod_revision);
    let unchanged = pb::Compare {
        key: key(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(planned)),
        ..Default::default()
    };
    let write = match &step.after {
        Some(kv) => Request::RequestPut(pb::PutRequest {
            key: key(),
            value: kv.value.clone(),
            lease: kv.lease,
            ..Default::default()
        }),
        None => {
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key: key(), ..Default::default() })
        }
    };
    let read = Request::RequestRange(pb::RangeRequest { key: key(), ..Default::default() });

    operation(Request::RequestTxn(pb::TxnRequest {
        compare: vec![unchanged],
        success: vec![operation(write)],
        failure: vec![operation(read)],
    }))
}

/// Whether the key that a failed comparison read is as planned, as it is after an earlier attempt.
fn is_as_planned(step: &Difference, txn: &pb::TxnResponse) -> bool {
    let Some(Response::ResponseRange(read)) =
        txn.responses.first().and_then(|op| op.response.as_ref())
    else {
        return false;
    };
    read.kvs.first().map(|kv| (&kv.value, kv.lease))
        == step.after.as_ref().map(|kv| (&kv.value, kv.lease))
}
