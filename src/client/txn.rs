//! Transactions: comparisons, with operations for the success and the failure branch.

use std::future::IntoFuture;

use norn_proto::etcdserverpb as pb;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use pb::response_op::Response;

use crate::client::Client;
use crate::error::Error;
use crate::keys::{Binary, Keys};
use crate::kv::{Delete, DeleteResponse, Get, Put, PutResponse, Range, RangeResponse, revision_of};
use crate::method::{self, Idempotency};
use crate::runtime::BoxFuture;

impl Client {
    /// Starts building an atomic transaction.
    ///
    /// ```
    /// # norn_testing::with_client(async |client| {
    /// use norn_client::Compare;
    ///
    /// let created = client
    ///     .txn()
    ///     .when(Compare::missing("owner"))
    ///     .then(client.put("owner", "me"))
    ///     .or_else(client.get("owner"))
    ///     .await?;
    /// assert!(created.succeeded);
    /// # Ok(()) });
    /// ```
    pub fn txn(&self) -> Txn {
        let request = pb::TxnRequest::default();
        Txn { client: self.clone(), request, idempotency: Idempotency::NonIdempotent }
    }
}

/// A transaction request. Await it to send it.
#[derive(Clone, Debug)]
#[must_use = "it is sent when it is awaited"]
pub struct Txn {
    client: Client,
    request: pb::TxnRequest,
    idempotency: Idempotency,
}

impl Txn {
    /// Adds a comparison. Without any, the transaction succeeds.
    pub fn when(mut self, compare: Compare) -> Txn {
        self.request.compare.push(compare.0);
        self
    }

    /// Adds an operation to run if all comparisons hold.
    pub fn then(mut self, operation: impl Into<Operation>) -> Txn {
        self.request.success.push(operation.into().0);
        self
    }

    /// Adds an operation to run if any comparison fails.
    pub fn or_else(mut self, operation: impl Into<Operation>) -> Txn {
        self.request.failure.push(operation.into().0);
        self
    }

    /// Marks the transaction as safe to apply twice, so that it is retried when a response is lost.
    pub fn idempotent(mut self) -> Txn {
        self.idempotency = Idempotency::Idempotent;
        self
    }
}

impl IntoFuture for Txn {
    type Output = Result<TxnResponse, Error>;
    type IntoFuture = BoxFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let method = method::TXN.with_idempotency(self.idempotency);
            self.client.call(&method, &self.request).await.map(TxnResponse::from)
        })
    }
}

/// An operation in a transaction: a read, a put, a delete, or a nested transaction.
#[derive(Clone, Debug)]
pub struct Operation(pb::RequestOp);

macro_rules! operations {
    ($($type:ident: $self:ident => $variant:ident($request:expr);)*) => {
        $(impl From<$type> for Operation {
            fn from($self: $type) -> Operation {
                Operation(pb::RequestOp { request: Some(Request::$variant($request)) })
            }
        })*
    };
}

operations! {
    Get: get => RequestRange(get.0.request);
    Range: range => RequestRange(range.request);
    Put: put => RequestPut(put.request);
    Delete: delete => RequestDeleteRange(delete.request);
    Txn: txn => RequestTxn(txn.request);
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(pb::Compare);

impl Compare {
    /// Holds if there is no such key.
    pub fn missing(key: impl Binary) -> Compare {
        Compare::create_revision(key.into_bytes()).is(0)
    }

    /// Holds if the key exists.
    pub fn exists(key: impl Binary) -> Compare {
        Compare::create_revision(key.into_bytes()).above(0)
    }

    /// Compares the value of a key, or of all keys of a range.
    pub fn value<V: Binary>(keys: impl Into<Keys>) -> CompareBuilder<V> {
        CompareBuilder::new(keys, CompareTarget::Value, |value: V| {
            TargetUnion::Value(value.into_bytes())
        })
    }

    /// Compares a key's version: the number of writes since its creation. A missing key has 0.
    pub fn version(keys: impl Into<Keys>) -> CompareBuilder<i64> {
        CompareBuilder::new(keys, CompareTarget::Version, TargetUnion::Version)
    }

    /// Compares a key's create revision. A missing key has 0.
    pub fn create_revision(keys: impl Into<Keys>) -> CompareBuilder<i64> {
        CompareBuilder::new(keys, CompareTarget::Create, TargetUnion::CreateRevision)
    }

    /// Compares the revision of a key's last modification. A missing key has 0.
    pub fn mod_revision(keys: impl Into<Keys>) -> CompareBuilder<i64> {
        CompareBuilder::new(keys, CompareTarget::Mod, TargetUnion::ModRevision)
    }

    /// Compares the lease of a key. 0: none.
    pub fn lease(keys: impl Into<Keys>) -> CompareBuilder<i64> {
        CompareBuilder::new(keys, CompareTarget::Lease, TargetUnion::Lease)
    }
}

/// A comparison that still needs its operator and operand.
#[derive(Clone, Debug)]
#[must_use = "it needs something to compare with"]
pub struct CompareBuilder<V> {
    keys: Keys,
    target: CompareTarget,
    union: fn(V) -> TargetUnion,
}

impl<V> CompareBuilder<V> {
    fn new(
        keys: impl Into<Keys>,
        target: CompareTarget,
        union: fn(V) -> TargetUnion,
    ) -> CompareBuilder<V> {
        CompareBuilder { keys: keys.into(), target, union }
    }

    /// Holds if the target equals `other`.
    pub fn is(self, other: V) -> Compare {
        self.build(CompareResult::Equal, other)
    }

    /// Holds if the target differs from `other`.
    pub fn is_not(self, other: V) -> Compare {
        self.build(CompareResult::NotEqual, other)
    }

    /// Holds if the target is greater than `other`.
    pub fn above(self, other: V) -> Compare {
        self.build(CompareResult::Greater, other)
    }

    /// Holds if the target is less than `other`.
    pub fn below(self, other: V) -> Compare {
        self.build(CompareResult::Less, other)
    }

    fn build(self, result: CompareResult, other: V) -> Compare {
        let Keys { first, end } = self.keys;
        Compare(pb::Compare {
            result: result.into(),
            target: self.target.into(),
            key: first,
            range_end: end,
            target_union: Some((self.union)(other)),
        })
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnResponse {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The store's revision after the transaction.
    pub revision: i64,
    /// The response to each operation of the branch that ran, in order.
    pub responses: Vec<OpResponse>,
}

/// The response to one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpResponse {
    /// The response to a get or a range.
    Found(RangeResponse),
    /// The response to a put.
    Written(PutResponse),
    /// The response to a delete.
    Deleted(DeleteResponse),
    /// The response to a nested transaction.
    Outcome(TxnResponse),
}

impl From<pb::TxnResponse> for TxnResponse {
    fn from(reply: pb::TxnResponse) -> TxnResponse {
        let responses = reply.responses.into_iter().filter_map(|response| {
            Some(match response.response? {
                Response::ResponseRange(reply) => OpResponse::Found(reply.into()),
                Response::ResponsePut(reply) => OpResponse::Written(reply.into()),
                Response::ResponseDeleteRange(reply) => OpResponse::Deleted(reply.into()),
                Response::ResponseTxn(reply) => OpResponse::Outcome(reply.into()),
            })
        });
        let responses = responses.collect();
        TxnResponse { succeeded: reply.succeeded, revision: revision_of(reply.header), responses }
    }
}
