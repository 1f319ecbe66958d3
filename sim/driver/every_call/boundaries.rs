//! Calls on both sides of a boundary that takes several steps to set up, so that random calls
//! seldom reach it. Many of them must fail, and the model decides which.

use bytes::Bytes;
use norn_proto::authpb::{Permission, permission};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request as TxnOp;
use prost::Message as _;

use super::{Drill, Step};
use crate::driver::Cluster;
use crate::driver::calls::{Caller, ROOT_PASSWORD};
use crate::run_plan::options::LIMITED_PREFIX;
use crate::workload;
use crate::workload::rpc::Request;

/// No other client uses this name for a user or a role, or these keys.
const NAME: &str = "boundary";
const KEYS: [&str; 4] = ["every-call/a", "every-call/b", "every-call/c", "every-call/d"];
/// Puts in one transaction. With the smallest limits, a member still accepts this many.
const BATCH_PUTS: usize = 20;
/// More than a part of a watch response has with tiny knobs.
const LARGE_VALUE_BYTES: usize = 2_500;

impl<C: Cluster> Drill<'_, C> {
    /// Fills the limited prefix exactly, and then creates, updates and deletes keys under it.
    pub(super) async fn reach_key_limit(&mut self) -> Step {
        let Some(keys_max) = self.cluster.options().keys_max() else { return Ok(()) };
        let (prefix, prefix_end) = LIMITED_PREFIX;
        let key = |number: usize| Bytes::from(format!("{prefix}{number:03}"));
        // The checkers tell writes apart by their values.
        let put = |number: usize, step: &str| {
            workload::put(&key(number), &format!("{step}-{number}").into(), 0)
        };

        let clear = deletion(prefix.into(), prefix_end.into());
        self.call(clear.clone()).await?;
        for first in (0..keys_max).step_by(BATCH_PUTS) {
            let numbers = first..keys_max.min(first + BATCH_PUTS);
            let puts = numbers.map(|number| TxnOp::RequestPut(put(number, "fill"))).collect();
            self.call(Request::Txn(workload::txn(vec![], puts, vec![]))).await?;
        }

        for request in requests_with_put(|place| put(keys_max, place)) {
            self.probe(request, &Caller::Root).await?;
        }
        self.call(Request::Put(put(0, "update"))).await?;
        self.call(deletion(key(0), Bytes::new())).await?;
        self.call(Request::Put(put(keys_max, "last"))).await?;
        self.probe(Request::Put(put(0, "excess")), &Caller::Root).await?;

        self.call(clear).await.map(drop)
    }

    /// Watches the same large events with every combination of options at once, because a member
    /// shares their encodings between watchers.
    pub(super) async fn share_large_events(&mut self) -> Step {
        let [written @ .., end] = KEYS.map(Bytes::from);
        let key = written[0].clone();
        let start_revision = self.cluster.with_model(|model| model.revision);

        for version in 0..2 {
            let put = |(number, key): (usize, &Bytes)| {
                let value = format!("large-{number}-{version:.<LARGE_VALUE_BYTES$}").into();
                TxnOp::RequestPut(workload::put(key, &value, 0))
            };
            let puts = written.iter().enumerate().map(put).collect();
            self.call(Request::Txn(workload::txn(vec![], puts, vec![]))).await?;
        }

        for fragment in [false, true] {
            for prev_kv in [false, true] {
                let watch = pb::WatchCreateRequest {
                    key: key.clone(),
                    range_end: end.clone(),
                    start_revision,
                    prev_kv,
                    fragment,
                    ..Default::default()
                };
                self.cluster.send(self.node, Request::Watch(watch));
            }
        }

        self.call(deletion(key, end)).await.map(drop)
    }

    /// Gives a user different ranges for reading and for writing, and makes each kind of request
    /// on ranges that lie within, across and outside of them. Authentication must be enabled.
    pub(super) async fn cross_permissions(&mut self) -> Step {
        let [first, second, third, last] = KEYS;
        let mut kinds = [permission::Type::Read, permission::Type::Write];
        if self.cluster.options().rng_for("wider permission").below(2) == 0 {
            kinds.reverse();
        }

        let [narrow, wide] = kinds;
        let permit = |kind: permission::Type, end: &'static str| Permission {
            perm_type: kind.into(),
            key: first.into(),
            range_end: end.into(),
        };
        let caller = self.log_in_with([permit(narrow, second), permit(wide, third)]).await?;

        for (key, end) in [(first, second), (first, third), (second, third), (first, last)] {
            for request in requests_on_range(key, end) {
                self.probe(request, &caller).await?;
            }
        }
        Ok(())
    }

    /// Creates a user with these permissions, and returns that user as a caller.
    async fn log_in_with(&mut self, permissions: [Permission; 2]) -> Step<Caller> {
        let name = || NAME.to_owned();
        let password = || ROOT_PASSWORD.to_owned();

        self.call(Request::RoleAdd(pb::AuthRoleAddRequest { name: name() })).await?;
        for permission in permissions {
            let grant = pb::AuthRoleGrantPermissionRequest { name: name(), perm: Some(permission) };
            self.call(Request::RoleGrantPermission(grant)).await?;
        }

        let user =
            pb::AuthUserAddRequest { name: name(), password: password(), ..Default::default() };
        self.call(Request::UserAdd(user)).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: name(), role: name() };
        self.call(Request::UserGrantRole(grant)).await?;

        let login = pb::AuthenticateRequest { name: name(), password: password() };
        let response = self.call(Request::Authenticate(login)).await?;
        let response =
            pb::AuthenticateResponse::decode(response).expect("the model has decoded it");
        Ok(Caller::Token(response.token.into()))
    }

    /// Makes a call that may fail.
    async fn probe(&mut self, request: Request, caller: &Caller) -> Step {
        self.try_call(self.node, &request, caller.clone()).await.map(drop)
    }
}

fn deletion(key: Bytes, range_end: Bytes) -> Request {
    Request::DeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
}

/// One request for each place in which a put can be. `put` gets the name of the place.
fn requests_with_put(put: impl Fn(&str) -> pb::PutRequest) -> [Request; 5] {
    let ops = |place: &str| vec![TxnOp::RequestPut(put(place))];
    let nested = TxnOp::RequestTxn(workload::txn(vec![], ops("nested"), vec![]));
    let never_holds = pb::Compare {
        key: KEYS[0].into(),
        target_union: Some(pb::compare::TargetUnion::Version(i64::MAX)),
        ..Default::default()
    };

    [
        Request::Put(put("alone")),
        Request::Txn(workload::txn(vec![], ops("success"), vec![])),
        Request::Txn(workload::txn(vec![never_holds], vec![], ops("failure"))),
        Request::Txn(workload::txn(vec![], vec![], ops("not-chosen"))),
        Request::Txn(workload::txn(vec![], vec![nested], vec![])),
    ]
}

/// One request for each way in which a range, or its first key, can be read or written.
fn requests_on_range(start: &'static str, end: &'static str) -> Vec<Request> {
    let key = || Bytes::from(start);
    let range_end = || Bytes::from(end);
    let txn_with = |op: TxnOp| Request::Txn(workload::txn(vec![], vec![], vec![op]));

    let range = pb::RangeRequest { key: key(), range_end: range_end(), ..Default::default() };
    let watch = pb::WatchCreateRequest { key: key(), range_end: range_end(), ..Default::default() };
    let comparison = pb::Compare {
        key: key(),
        range_end: range_end(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let mut requests = vec![
        Request::Range(range.clone()),
        Request::RangeStream(range.clone()),
        Request::Watch(watch),
        Request::Txn(workload::txn(vec![comparison], vec![], vec![])),
        txn_with(TxnOp::RequestRange(range)),
    ];

    for prev_kv in [false, true] {
        let value = format!("{start}-{end}-{prev_kv}").into();
        requests.push(Request::Put(pb::PutRequest { prev_kv, ..workload::put(&key(), &value, 0) }));

        let delete = pb::DeleteRangeRequest { key: key(), range_end: range_end(), prev_kv };
        requests.push(Request::DeleteRange(delete.clone()));
        requests.push(txn_with(TxnOp::RequestDeleteRange(delete)));
    }
    requests
}
