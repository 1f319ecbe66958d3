//! A real cluster, through `norn-client`.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue};
use norn_archive::ports::{Cluster, ClusterError, ClusterFuture, SnapshotStream, WatchStream};
use norn_client::method::{self, Idempotency, Method};
use norn_client::{Client, EtcdError, RelayedCall, RelayedStream};
use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message;

/// Parts of the errors for `--max-request-bytes`, `--max-txn-ops` and gRPC's message size.
const TOO_LARGE: [&str; 3] = ["request is too large", "too many operations", "larger than max"];
/// The time for a read of a single endpoint. One that is down delays a new timeline by twice that.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct RealCluster {
    client: Client,
    /// Whether a response of the last watch was too large. Only then are fragments requested,
    /// because etcd needs quadratic time to cut them: minutes for the deletion of 100,000 keys.
    needs_fragments: Rc<Cell<bool>>,
    endpoints: Vec<(String, Box<dyn Cluster>)>,
}

impl RealCluster {
    pub(crate) fn new(client: Client) -> Result<RealCluster, norn_client::Error> {
        let mut endpoints: Vec<(String, Box<dyn Cluster>)> = Vec::new();
        if client.endpoints().len() > 1 {
            for name in client.endpoints() {
                let single = client.with_endpoints(name.as_str())?.with_timeout(ENDPOINT_TIMEOUT);
                endpoints.push((name.clone(), Box::new(RealCluster::new(single)?)));
            }
        }
        Ok(RealCluster { client, needs_fragments: Rc::default(), endpoints })
    }
}

fn convert(error: norn_client::Error) -> ClusterError {
    let text = error.to_string();
    match (error.etcd_error(), error) {
        (Some(EtcdError::Compacted), _) => ClusterError::Compacted,
        (Some(EtcdError::LeaseNotFound), _) => ClusterError::LeaseNotFound,
        (Some(EtcdError::PermissionDenied | EtcdError::UserEmpty), _) => {
            ClusterError::Rejected(format!("{text}: pass a --user or --cert with the role root"))
        }
        // etcd 3.5 does not translate this error in HashKV.
        _ if text.contains("required revision has been compacted") => ClusterError::Compacted,
        _ if TOO_LARGE.iter().any(|phrase| text.contains(phrase)) => ClusterError::TooLarge(text),
        (Some(EtcdError::NoSpace), _) | (_, norn_client::Error::Refused(_)) => {
            ClusterError::Rejected(text)
        }
        _ => ClusterError::Unavailable(text),
    }
}

fn call<'a, Q: Message + 'a, R: Message + Default + 'a>(
    client: Client,
    method: Method<Q, R>,
    request: Q,
) -> ClusterFuture<'a, R> {
    Box::pin(async move { client.call(&method, &request).await.map_err(convert) })
}

impl Cluster for RealCluster {
    fn range(&self, request: pb::RangeRequest) -> ClusterFuture<'_, pb::RangeResponse> {
        call(self.client.clone(), method::RANGE, request)
    }

    fn txn(&self, request: pb::TxnRequest) -> ClusterFuture<'_, pb::TxnResponse> {
        call(self.client.clone(), method::TXN, request)
    }

    fn granted_ttl(&self, lease: i64) -> ClusterFuture<'_, Option<i64>> {
        let request = pb::LeaseTimeToLiveRequest { id: lease, keys: false };
        Box::pin(async move {
            match call(self.client.clone(), method::LEASE_TIME_TO_LIVE, request).await {
                Ok(response) => Ok((response.ttl >= 0).then_some(response.granted_ttl)),
                Err(ClusterError::LeaseNotFound) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    fn status(&self) -> ClusterFuture<'_, pb::StatusResponse> {
        call(self.client.clone(), method::STATUS, pb::StatusRequest {})
    }

    fn hash_kv(&self, revision: i64) -> ClusterFuture<'_, pb::HashKvResponse> {
        call(
            self.client.without_response_timeout(),
            method::HASH_KV,
            pb::HashKvRequest { revision },
        )
    }

    fn auth_status(&self) -> ClusterFuture<'_, pb::AuthStatusResponse> {
        call(self.client.clone(), method::AUTH_STATUS, pb::AuthStatusRequest {})
    }

    fn member_list(&self) -> ClusterFuture<'_, pb::MemberListResponse> {
        call(self.client.clone(), method::MEMBER_LIST, pb::MemberListRequest { linearizable: true })
    }

    fn snapshot(&self) -> ClusterFuture<'_, Box<dyn SnapshotStream>> {
        Box::pin(async {
            let snapshot = self.client.snapshot().await.map_err(convert)?;
            Ok(Box::new(Download(snapshot)) as Box<dyn SnapshotStream>)
        })
    }

    fn watch(&self, start_revision: i64) -> Box<dyn WatchStream> {
        let mut headers = HeaderMap::new();
        headers.insert("hasleader", HeaderValue::from_static("true"));
        let path = PathAndQuery::from_static(method::WATCH.path());
        // A relayed stream ends with its connection, whereas the client's own watches resume. A
        // timeout would become the deadline of the whole stream.
        let call = RelayedCall { path, headers, idempotency: Idempotency::ReadOnly };
        let stream = self.client.without_response_timeout().relay_stream(call);

        let mut watch = Watch { stream, needs_fragments: Rc::clone(&self.needs_fragments) };
        watch.send(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: Bytes::from_static(&[0]),
            range_end: Bytes::from_static(&[0]),
            start_revision,
            fragment: self.needs_fragments.get(),
            ..Default::default()
        }));
        Box::new(watch)
    }

    fn switch_member(&self) {
        self.client.switch_endpoint();
    }

    fn endpoints(&self) -> &[(String, Box<dyn Cluster>)] {
        &self.endpoints
    }
}

struct Download(norn_client::Snapshot);

impl SnapshotStream for Download {
    fn next(&mut self) -> ClusterFuture<'_, Option<Bytes>> {
        Box::pin(async { self.0.next().await.map_err(convert) })
    }
}

struct Watch {
    stream: RelayedStream,
    needs_fragments: Rc<Cell<bool>>,
}

impl Watch {
    fn send(&mut self, request: RequestUnion) {
        self.stream.send(&pb::WatchRequest { request_union: Some(request) }.encode_to_vec(), false);
    }
}

impl WatchStream for Watch {
    fn next(&mut self) -> ClusterFuture<'_, pb::WatchResponse> {
        Box::pin(async {
            let message = self.stream.next().await.map_err(convert).inspect_err(|error| {
                self.needs_fragments.set(matches!(error, ClusterError::TooLarge(_)));
            })?;

            let ended = || ClusterError::Unavailable("the member ended the watch".to_owned());
            let response = pb::WatchResponse::decode(message.ok_or_else(ended)?)
                .map_err(|error| ClusterError::Rejected(format!("invalid response: {error}")))?;
            if response.fragment {
                self.needs_fragments.set(false);
            }
            Ok(response)
        })
    }

    fn request_progress(&mut self) {
        self.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}));
    }
}
