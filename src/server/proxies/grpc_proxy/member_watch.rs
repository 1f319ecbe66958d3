//! One watch on a member, with an upstream stream of its own.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use norn_node::Code;
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use norn_proto::etcdserverpb::{self as pb, WatchCreateRequest, WatchRequest, WatchResponse};
use prost::Message;

use crate::client_api::grpc::HAS_LEADER;
use crate::client_api::grpc::streams::decode;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall, UpstreamStream, is_no_leader};
use crate::connections::reply::Status;
use crate::platform::runtime::time;

const PATH: &str = "/etcdserverpb.Watch/Watch";
/// Delay before another attempt to open a watch.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How long an existing watch that requires a leader waits for any member to have one. An election
/// with the default timeouts takes less.
const LEADER_WAIT: Duration = Duration::from_secs(3);

/// What is watched, and by whom. Only watches with equal keys are shared.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WatchKey {
    pub key: Bytes,
    pub end: Bytes,
    pub token: Option<HeaderValue>,
    /// Whether the watch ends when there is no leader.
    pub needs_leader: bool,
}

impl WatchKey {
    fn upstream_call(&self) -> UpstreamCall {
        let mut headers = HeaderMap::new();
        if let Some(token) = &self.token {
            headers.insert("token", token.clone());
        }
        if self.needs_leader {
            headers.insert(HAS_LEADER, HeaderValue::from_static("true"));
        }
        UpstreamCall::for_client(PATH, &headers)
    }
}

/// Why a watch was not opened.
pub(crate) enum OpenError {
    /// The member refused it with this response.
    Refused(Box<WatchResponse>),
    /// The stream ended with this status.
    Failed(Status),
}

impl OpenError {
    /// The status for a client whose existing watch cannot continue, usually because its token has
    /// expired since. `Unavailable` makes it reconnect and resume, as if its member had failed. A
    /// cancellation would end the watch for good.
    pub(crate) fn into_interruption(self) -> Status {
        match self {
            OpenError::Refused(response) => {
                let reason = response.cancel_reason;
                let text = format!("the proxy cannot resume a watch, so create it again: {reason}");
                Status::new(Code::Unavailable, text)
            }
            OpenError::Failed(status) => status,
        }
    }
}

/// A watch that a member has accepted. Dropping it cancels the watch.
pub(crate) struct MemberWatch {
    stream: UpstreamStream,
    /// The header of the member's `created` response.
    pub header: pb::ResponseHeader,
    /// The lowest revision that an event can have.
    pub start: i64,
}

impl MemberWatch {
    /// Opens a watch at revision `start`, or after the current revision if it is 0. Retries while
    /// no member is reachable.
    pub(crate) async fn open(
        upstream: &Rc<GrpcClient>,
        watch_key: &WatchKey,
        start: i64,
    ) -> Result<MemberWatch, OpenError> {
        loop {
            match MemberWatch::open_once(upstream, watch_key, start).await {
                Err(OpenError::Failed(status))
                    if upstream.is_transient(&status) && !is_no_leader(&status) => {}
                opened => return opened,
            }
            time::sleep(RETRY_DELAY).await;
        }
    }

    /// Like [`open`](Self::open), for a watch that a client already has. The member that it left
    /// may have been the leader, so the others get time for an election.
    pub(crate) async fn reopen(
        upstream: &Rc<GrpcClient>,
        watch_key: &WatchKey,
        start: i64,
    ) -> Result<MemberWatch, OpenError> {
        let began = time::Instant::now();
        loop {
            match MemberWatch::open(upstream, watch_key, start).await {
                Err(OpenError::Failed(status))
                    if upstream.is_transient(&status) && began.elapsed() < LEADER_WAIT => {}
                opened => return opened,
            }
            time::sleep(RETRY_DELAY).await;
        }
    }

    async fn open_once(
        upstream: &Rc<GrpcClient>,
        watch_key: &WatchKey,
        start: i64,
    ) -> Result<MemberWatch, OpenError> {
        let stream = upstream.open(&watch_key.upstream_call()).map_err(OpenError::Failed)?;
        let mut watch = MemberWatch { stream, header: pb::ResponseHeader::default(), start };
        watch.send(RequestUnion::CreateRequest(WatchCreateRequest {
            key: watch_key.key.clone(),
            range_end: watch_key.end.clone(),
            start_revision: start,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        }));

        let response = watch.next().await.map_err(OpenError::Failed)?;
        if response.canceled {
            return Err(OpenError::Refused(Box::new(response)));
        }

        watch.header = response.header.unwrap_or_default();
        if start == 0 {
            watch.start = watch.header.revision + 1;
        }
        Ok(watch)
    }

    /// Whether the watch begins with events from the member's history.
    pub(crate) fn starts_in_history(&self) -> bool {
        self.start <= self.header.revision
    }

    /// The member responds only if the watch has no events left in the history.
    pub(crate) fn request_progress(&mut self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }

    fn send(&mut self, request: RequestUnion) {
        self.stream.send(&WatchRequest { request_union: Some(request) }.encode_to_vec(), false);
    }

    /// Waits for the next response. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<WatchResponse, Status> {
        decode_response(self.stream.next().await?)
    }

    /// Like [`next`](Self::next), but stays with a member that is avoided.
    pub(crate) async fn next_even_if_avoided(&mut self) -> Result<WatchResponse, Status> {
        decode_response(self.stream.next_even_if_avoided().await?)
    }
}

fn decode_response(message: Option<Bytes>) -> Result<WatchResponse, Status> {
    decode(message.ok_or_else(|| Status::new(Code::Unavailable, "the member ended the watch"))?)
}
