//! A view of the state at a revision, and the effect of one request on it: ranges, puts, deletes
//! and transactions by etcd's rules.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use norn_node::Error;
use norn_proto::etcdserverpb as pb;
use norn_proto::mvccpb::KeyValue;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;

use super::Model;
use super::validation::has_filters;
pub(crate) use crate::event_log::watch_history::range_contains;

/// Why the model rejects a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    LeaseNotFound,
    KeyNotFound,
    Compacted,
    Future,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        match rejection {
            Rejection::LeaseNotFound => Error::LeaseNotFound,
            Rejection::KeyNotFound => Error::KeyNotFound,
            Rejection::Compacted => Error::Compacted,
            Rejection::Future => Error::FutureRevision,
        }
    }
}

pub(crate) struct ModelView<'a> {
    model: &'a Model,
    base: i64,
    compacted: i64,
    /// Whether the responses inside a transaction get their headers.
    has_headers: bool,
    /// Keys that the request has written so far. `None`: deleted.
    written: BTreeMap<Bytes, Option<KeyValue>>,
    /// Changes by the request so far, as events in order.
    pub changes: Vec<KeyValue>,
    /// Whether leases and revisions can cause a rejection. False when replaying a request that was
    /// accepted.
    may_reject: bool,
}

impl<'a> ModelView<'a> {
    /// The state at an earlier revision, for replaying a request that was accepted then.
    pub(crate) fn at(model: &'a Model, base: i64) -> ModelView<'a> {
        ModelView {
            model,
            base,
            compacted: model.compacted,
            has_headers: false,
            written: BTreeMap::new(),
            changes: Vec::new(),
            may_reject: false,
        }
    }

    /// A view that gives complete responses. Write to it only if `revision` is the newest.
    pub(super) fn of(model: &'a Model, revision: i64, compacted: i64) -> ModelView<'a> {
        let at = ModelView::at(model, revision);
        ModelView { compacted, has_headers: true, may_reject: true, ..at }
    }

    /// Evaluates a range outside a transaction. There, a negative revision means the current one.
    pub(super) fn checked_range(
        &self,
        request: &pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Rejection> {
        self.check_revision(request.revision.max(0))?;
        Ok(self.range(request))
    }

    fn get(&self, key: &Bytes) -> Option<KeyValue> {
        match self.written.get(key) {
            Some(written) => written.clone(),
            None => self.model.get_at(key, self.base),
        }
    }

    /// The live keys of a range, in order, with the request's own changes so far.
    fn keys_in(&self, key: &[u8], end: &[u8]) -> Vec<KeyValue> {
        let before = self.model.in_range(key, end, self.base);
        let mut found: BTreeMap<Bytes, KeyValue> =
            before.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        for (name, kv) in self.written.iter().filter(|(name, _)| range_contains(key, end, name)) {
            match kv {
                Some(kv) => found.insert(name.clone(), kv.clone()),
                None => found.remove(name),
            };
        }
        found.into_values().collect()
    }

    /// Evaluates a range request. Revision 0 or below reads this view, and a limit or a maximum of
    /// 0 is not set.
    pub(crate) fn range(&self, request: &pb::RangeRequest) -> pb::RangeResponse {
        let mut kvs = match request.revision {
            ..=0 => self.keys_in(&request.key, &request.range_end),
            at => self.model.in_range(&request.key, &request.range_end, at),
        };

        // The count is the number of keys in the range, before filters and limit.
        let count = kvs.len() as i64;
        if request.count_only {
            return pb::RangeResponse { count, ..Default::default() };
        }

        let is_within = |at: i64, min: i64, max: i64| at >= min && (max == 0 || at <= max);
        kvs.retain(|kv| {
            is_within(kv.create_revision, request.min_create_revision, request.max_create_revision)
                && is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
        });

        let limit = usize::try_from(request.limit).unwrap_or(0);
        // With a sort target but no order, etcd sorts only the keys within the limit, plus the one
        // that shows that there are more. With revision filters it reads all keys first.
        let limits_first =
            request.sort_order == i32::from(SortOrder::None) && !has_filters(request);
        let found = kvs.len();
        if limits_first && limit > 0 {
            kvs.truncate(limit + 1);
        }

        let order = |a: &KeyValue, b: &KeyValue| match request.sort_target() {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        // Ties stay in the order of their keys.
        let is_descending = request.sort_order() == SortOrder::Descend;
        kvs.sort_by(|a, b| if is_descending { order(b, a) } else { order(a, b) });

        let more = limit > 0 && found > limit;
        if more {
            kvs.truncate(limit);
        }

        if request.keys_only {
            for kv in &mut kvs {
                kv.value = Bytes::new();
            }
        }
        pb::RangeResponse { header: None, kvs, more, count }
    }

    pub(crate) fn put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, Rejection> {
        self.check_put(request)?;
        Ok(self.write(request))
    }

    /// Applies a put to this view, without checking it, and records its event.
    fn write(&mut self, request: &pb::PutRequest) -> pb::PutResponse {
        let revision = self.base + 1;
        let old = self.get(&request.key);
        let kv = KeyValue {
            key: request.key.clone(),
            create_revision: old.as_ref().map_or(revision, |kv| kv.create_revision),
            mod_revision: revision,
            version: old.as_ref().map_or(1, |kv| kv.version + 1),
            value: match &old {
                Some(old) if request.ignore_value => old.value.clone(),
                _ => request.value.clone(),
            },
            lease: match &old {
                Some(old) if request.ignore_lease => old.lease,
                _ => request.lease,
            },
        };

        self.written.insert(request.key.clone(), Some(kv.clone()));
        self.changes.push(kv);
        pb::PutResponse { header: None, prev_kv: old.filter(|_| request.prev_kv) }
    }

    /// Deletes the keys of a range from this view, and records an event for each.
    pub(crate) fn delete(&mut self, request: &pb::DeleteRangeRequest) -> pb::DeleteRangeResponse {
        let removed = self.keys_in(&request.key, &request.range_end);
        for kv in &removed {
            self.written.insert(kv.key.clone(), None);
            self.changes.push(KeyValue {
                key: kv.key.clone(),
                mod_revision: self.base + 1,
                ..Default::default()
            });
        }

        let deleted = removed.len() as i64;
        let prev_kvs = if request.prev_kv { removed } else { Vec::new() };
        pb::DeleteRangeResponse { header: None, deleted, prev_kvs }
    }

    /// Runs a transaction, or rejects it as a whole. Every compare, including nested ones, sees the
    /// state before the transaction.
    pub(crate) fn txn(&mut self, request: &pb::TxnRequest) -> Result<pb::TxnResponse, Rejection> {
        let mut outcomes = Vec::new();
        self.evaluate_compares(request, &mut outcomes);
        self.check_txn(request, &mut outcomes.iter())?;
        Ok(self.run(request, &mut outcomes.into_iter()))
    }

    /// The puts in the branches that a transaction's compares choose in this state.
    pub(crate) fn chosen_puts<'r>(&self, request: &'r pb::TxnRequest) -> Vec<&'r pb::PutRequest> {
        let holds = request.compare.iter().all(|compare| self.compare_holds(compare));
        let mut puts = Vec::new();

        for op in if holds { &request.success } else { &request.failure } {
            match &op.request {
                Some(Request::RequestPut(put)) => puts.push(put),
                Some(Request::RequestTxn(inner)) => puts.extend(self.chosen_puts(inner)),
                _ => {}
            }
        }
        puts
    }

    /// Appends to `outcomes` the results of the compares in this transaction and in the nested ones
    /// on the chosen path, in order of execution.
    fn evaluate_compares(&self, request: &pb::TxnRequest, outcomes: &mut Vec<bool>) {
        let holds = request.compare.iter().all(|compare| self.compare_holds(compare));
        outcomes.push(holds);
        for op in if holds { &request.success } else { &request.failure } {
            if let Some(Request::RequestTxn(inner)) = &op.request {
                self.evaluate_compares(inner, outcomes);
            }
        }
    }

    /// Rejects a put that names an unknown lease, or keeps a field of an absent key. Lease 0 is
    /// none.
    fn check_put(&self, request: &pb::PutRequest) -> Result<(), Rejection> {
        if !self.may_reject {
            return Ok(());
        }
        if request.lease != 0 && !self.model.leases.contains_key(&request.lease) {
            return Err(Rejection::LeaseNotFound);
        }
        if (request.ignore_value || request.ignore_lease) && self.get(&request.key).is_none() {
            return Err(Rejection::KeyNotFound);
        }
        Ok(())
    }

    /// Rejects a future or compacted revision. Revision 0 means the current one.
    fn check_revision(&self, revision: i64) -> Result<(), Rejection> {
        match revision {
            _ if revision == 0 || !self.may_reject => Ok(()),
            _ if revision > self.base => Err(Rejection::Future),
            _ if revision < self.compacted => Err(Rejection::Compacted),
            _ => Ok(()),
        }
    }

    /// Checks the operations of the chosen branches. Consumes one of `outcomes` per transaction.
    fn check_txn<'h>(
        &self,
        request: &pb::TxnRequest,
        outcomes: &mut impl Iterator<Item = &'h bool>,
    ) -> Result<(), Rejection> {
        let holds = *outcomes.next().expect("one for each transaction");
        for op in if holds { &request.success } else { &request.failure } {
            match &op.request {
                Some(Request::RequestRange(request)) => self.check_revision(request.revision)?,
                Some(Request::RequestPut(put)) => self.check_put(put)?,
                Some(Request::RequestTxn(inner)) => self.check_txn(inner, outcomes)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Applies the chosen branches to this view. Consumes one of `outcomes` per transaction.
    fn run(
        &mut self,
        request: &pb::TxnRequest,
        outcomes: &mut impl Iterator<Item = bool>,
    ) -> pb::TxnResponse {
        let succeeded = outcomes.next().expect("one for each transaction");
        let mut responses = Vec::new();
        for op in if succeeded { &request.success } else { &request.failure } {
            let mut response = match op.request.as_ref().expect("the request is valid") {
                Request::RequestRange(range) => Response::ResponseRange(self.range(range)),
                Request::RequestPut(put) => Response::ResponsePut(self.write(put)),
                Request::RequestDeleteRange(delete) => {
                    Response::ResponseDeleteRange(self.delete(delete))
                }
                Request::RequestTxn(inner) => Response::ResponseTxn(self.run(inner, outcomes)),
            };

            let revision = self.base + i64::from(!self.changes.is_empty());
            let (header, revision) = match &mut response {
                Response::ResponseRange(inner) => (&mut inner.header, revision),
                Response::ResponsePut(inner) => (&mut inner.header, revision),
                Response::ResponseDeleteRange(inner) => (&mut inner.header, revision),
                // etcd leaves the revision of a nested response at 0.
                Response::ResponseTxn(inner) => (&mut inner.header, 0),
            };
            *header =
                self.has_headers.then(|| pb::ResponseHeader { revision, ..Default::default() });
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        pb::TxnResponse { header: None, succeeded, responses }
    }

    /// Whether a compare holds for every key of its range, as they were before the request. An
    /// empty range compares like an absent key.
    fn compare_holds(&self, compare: &pb::Compare) -> bool {
        if compare.range_end.is_empty() {
            return compare_holds_for_key(
                compare,
                self.model.get_at(&compare.key, self.base).as_ref(),
            );
        }

        let all = self.model.in_range(&compare.key, &compare.range_end, self.base);
        if all.is_empty() {
            compare_holds_for_key(compare, None)
        } else {
            all.iter().all(|kv| compare_holds_for_key(compare, Some(kv)))
        }
    }
}

/// Evaluates a compare for one key. An absent key has zeros in all numbers, and fails every compare
/// of its value. As in etcd, an unknown target compares as equal, and an unknown operator holds.
fn compare_holds_for_key(compare: &pb::Compare, kv: Option<&KeyValue>) -> bool {
    let absent = KeyValue::default();
    let stored = kv.unwrap_or(&absent);
    // A compare without an operand uses 0 or the empty string.
    let operand = |pick: fn(&TargetUnion) -> Option<i64>| {
        compare.target_union.as_ref().and_then(pick).unwrap_or_default()
    };

    let order = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => stored.version.cmp(&operand(|union| match union {
            TargetUnion::Version(n) => Some(*n),
            _ => None,
        })),
        Ok(CompareTarget::Create) => stored.create_revision.cmp(&operand(|union| match union {
            TargetUnion::CreateRevision(n) => Some(*n),
            _ => None,
        })),
        Ok(CompareTarget::Mod) => stored.mod_revision.cmp(&operand(|union| match union {
            TargetUnion::ModRevision(n) => Some(*n),
            _ => None,
        })),
        Ok(CompareTarget::Lease) => stored.lease.cmp(&operand(|union| match union {
            TargetUnion::Lease(n) => Some(*n),
            _ => None,
        })),
        Ok(CompareTarget::Value) if kv.is_none() => return false,
        Ok(CompareTarget::Value) => match &compare.target_union {
            Some(TargetUnion::Value(value)) => stored.value.cmp(value),
            _ => stored.value.cmp(&Bytes::new()),
        },
        Err(_) => Ordering::Equal,
    };

    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => order.is_eq(),
        Ok(CompareResult::NotEqual) => order.is_ne(),
        Ok(CompareResult::Greater) => order.is_gt(),
        Ok(CompareResult::Less) => order.is_lt(),
        Err(_) => true,
    }
}
