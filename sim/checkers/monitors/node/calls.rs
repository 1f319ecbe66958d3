//! A call, as the monitors remember it until its response.

use bytes::Bytes;
use norn_node::{CallId, Credentials, Method};
use norn_proto::etcdserverpb as pb;
use pb::request_op::Request;
use prost::Message;

use norn_harness::monitors::Moment;

#[derive(Debug)]
pub(super) struct Call {
    pub id: CallId,
    pub method: Method,
    pub body: Bytes,
    /// Whether the call has a token. If the member does not know that token yet, it examines the
    /// call in a later turn.
    pub has_token: bool,
    pub arrived: Moment,
    /// The reason why the call must not succeed, if there is one.
    pub due_refusal: Option<&'static str>,
}

impl Call {
    pub(super) fn new(id: CallId, method: Method, body: &Bytes, credentials: &Credentials) -> Call {
        let body = body.clone();
        let has_token = matches!(credentials, Credentials::Token(_));
        Call { id, method, body, has_token, arrived: Moment::default(), due_refusal: None }
    }

    /// Decodes the request. Returns `None` if it is malformed.
    pub(super) fn request<M: Message + Default>(&self) -> Option<M> {
        M::decode(self.body.clone()).ok()
    }

    /// Whether the call needs a read index. A transaction does if it has only ranges, and at least
    /// one of them is not serializable.
    pub(super) fn is_linearizable_read(&self) -> bool {
        match self.method {
            Method::Range => {
                self.request().is_some_and(|request: pb::RangeRequest| !request.serializable)
            }
            Method::MemberList => {
                self.request().is_some_and(|request: pb::MemberListRequest| request.linearizable)
            }
            Method::Txn => self.request().is_some_and(|request: pb::TxnRequest| {
                let ranges =
                    request.success.iter().chain(&request.failure).map(|op| match &op.request {
                        Some(Request::RequestRange(range)) => Some(range.serializable),
                        _ => None,
                    });
                ranges.collect::<Option<Vec<bool>>>().is_some_and(|ranges| ranges.contains(&false))
            }),
            Method::Barrier | Method::Password | Method::LeaseTimeToLive => true,
            _ => false,
        }
    }
}
