//! Typed gRPC calls with deadlines, to one endpoint and without retries, so that a test sees the
//! server's own responses.

use std::time::Duration;

use norn_proto::etcdserverpb::auth_client::AuthClient;
use norn_proto::etcdserverpb::cluster_client::ClusterClient;
use norn_proto::etcdserverpb::kv_client::KvClient;
use norn_proto::etcdserverpb::lease_client::LeaseClient;
use norn_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use norn_proto::etcdserverpb::watch_client::WatchClient;
use norn_proto::etcdserverpb::watch_request::RequestUnion;
use norn_proto::etcdserverpb::*;
use norn_proto::v3electionpb::election_client::ElectionClient;
use norn_proto::v3lockpb::lock_client::LockClient;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

/// Default deadline of a call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Debug)]
pub struct Client {
    pub channel: Channel,
    pub kv: KvClient<Channel>,
    pub watch: WatchClient<Channel>,
    pub lease: LeaseClient<Channel>,
    pub cluster: ClusterClient<Channel>,
    pub maintenance: MaintenanceClient<Channel>,
    pub auth: AuthClient<Channel>,
    pub lock: LockClient<Channel>,
    pub election: ElectionClient<Channel>,
    call_timeout: Duration,
}

macro_rules! unary {
    ($(#[$doc:meta])* $name:ident, $service:ident, $method:ident, $request:ty, $response:ty) => {
        $(#[$doc])*
        pub async fn $name(&self, request: $request) -> Result<$response, Status> {
            self.with_deadline(self.$service.clone().$method(request)).await
        }
    };
}

impl Client {
    /// Creates a client without connecting. The first call connects, and so does the first after a
    /// restart of the server.
    pub fn new(url: &str) -> Self {
        Self::with_timeout(url, CALL_TIMEOUT)
    }

    pub fn with_timeout(url: &str, limit: Duration) -> Self {
        let endpoint = Endpoint::from_shared(url.to_owned()).expect("a URL");
        let channel =
            endpoint.connect_timeout(Duration::from_secs(2)).tcp_nodelay(true).connect_lazy();

        Self {
            kv: KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            watch: WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX),
            lease: LeaseClient::new(channel.clone()),
            cluster: ClusterClient::new(channel.clone()),
            maintenance: MaintenanceClient::new(channel.clone()),
            auth: AuthClient::new(channel.clone()),
            lock: LockClient::new(channel.clone()),
            election: ElectionClient::new(channel.clone()),
            channel,
            call_timeout: limit,
        }
    }

    async fn with_deadline<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        match timeout(self.call_timeout, call).await {
            Ok(response) => response.map(Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded("the test's own deadline")),
        }
    }

    unary!(put, kv, put, PutRequest, PutResponse);
    unary!(range, kv, range, RangeRequest, RangeResponse);
    unary!(delete, kv, delete_range, DeleteRangeRequest, DeleteRangeResponse);
    unary!(txn, kv, txn, TxnRequest, TxnResponse);
    unary!(compact_with, kv, compact, CompactionRequest, CompactionResponse);
    unary!(lease_grant_with, lease, lease_grant, LeaseGrantRequest, LeaseGrantResponse);
    unary!(member_add_with, cluster, member_add, MemberAddRequest, MemberAddResponse);
    unary!(member_update, cluster, member_update, MemberUpdateRequest, MemberUpdateResponse);
    unary!(alarm, maintenance, alarm, AlarmRequest, AlarmResponse);
    unary!(downgrade, maintenance, downgrade, DowngradeRequest, DowngradeResponse);

    pub async fn compact(&self, revision: i64) -> Result<CompactionResponse, Status> {
        self.compact_with(CompactionRequest { revision, physical: true }).await
    }

    pub async fn lease_grant(&self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Status> {
        self.lease_grant_with(LeaseGrantRequest { id, ttl }).await
    }

    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Status> {
        self.with_deadline(self.lease.clone().lease_revoke(LeaseRevokeRequest { id })).await
    }

    pub async fn lease_ttl(&self, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse, Status> {
        let request = LeaseTimeToLiveRequest { id, keys };
        self.with_deadline(self.lease.clone().lease_time_to_live(request)).await
    }

    pub async fn leases(&self) -> Result<LeaseLeasesResponse, Status> {
        self.with_deadline(self.lease.clone().lease_leases(LeaseLeasesRequest {})).await
    }

    /// Renews a lease once, on a new stream.
    pub async fn keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let mut lease = self.lease.clone();
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
        let mut responses = self.with_deadline(lease.lease_keep_alive(requests)).await?;

        match timeout(self.call_timeout, responses.message()).await {
            Ok(Ok(Some(response))) => Ok(response),
            Ok(Ok(None)) => Err(Status::unknown("the keepalive stream ended without a response")),
            Ok(Err(status)) => Err(status),
            Err(_) => Err(Status::deadline_exceeded("the test's own deadline")),
        }
    }

    /// Reads all chunks of a RangeStream. Also returns the error, if it ended with one.
    pub async fn range_stream(
        &self,
        request: RangeRequest,
    ) -> (Vec<RangeStreamResponse>, Option<Status>) {
        let mut chunks = Vec::new();
        let mut stream = match self.with_deadline(self.kv.clone().range_stream(request)).await {
            Ok(stream) => stream,
            Err(status) => return (chunks, Some(status)),
        };

        loop {
            match timeout(self.call_timeout, stream.message()).await {
                Ok(Ok(Some(chunk))) => chunks.push(chunk),
                Ok(Ok(None)) => return (chunks, None),
                Ok(Err(status)) => return (chunks, Some(status)),
                Err(_) => {
                    let status = Status::deadline_exceeded("the test's own deadline");
                    return (chunks, Some(status));
                }
            }
        }
    }

    pub async fn member_list(&self) -> Result<MemberListResponse, Status> {
        let request = MemberListRequest { linearizable: true };
        self.with_deadline(self.cluster.clone().member_list(request)).await
    }

    pub async fn member_add(&self, url: &str, learner: bool) -> Result<MemberAddResponse, Status> {
        let urls = vec![url.to_owned()];
        self.member_add_with(MemberAddRequest { peer_ur_ls: urls, is_learner: learner }).await
    }

    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Status> {
        self.with_deadline(self.cluster.clone().member_remove(MemberRemoveRequest { id })).await
    }

    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Status> {
        self.with_deadline(self.cluster.clone().member_promote(MemberPromoteRequest { id })).await
    }

    pub async fn move_leader(&self, target: u64) -> Result<MoveLeaderResponse, Status> {
        let request = MoveLeaderRequest { target_id: target };
        self.with_deadline(self.maintenance.clone().move_leader(request)).await
    }

    pub async fn status(&self) -> Result<StatusResponse, Status> {
        self.with_deadline(self.maintenance.clone().status(StatusRequest {})).await
    }

    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Status> {
        self.with_deadline(self.maintenance.clone().hash_kv(HashKvRequest { revision })).await
    }

    pub async fn defragment(&self) -> Result<DefragmentResponse, Status> {
        self.with_deadline(self.maintenance.clone().defragment(DefragmentRequest {})).await
    }

    /// Reads a whole snapshot.
    pub async fn snapshot(&self) -> Result<Vec<SnapshotResponse>, Status> {
        let mut stream =
            self.with_deadline(self.maintenance.clone().snapshot(SnapshotRequest {})).await?;

        let mut messages = Vec::new();
        while let Some(message) = stream.message().await? {
            messages.push(message);
        }
        Ok(messages)
    }

    /// Opens a watch stream without waiting, because the server may send nothing, not even headers,
    /// before the first create request.
    pub fn open_watch(&self) -> WatchStream {
        self.open_watch_as(None)
    }

    /// Like [`Client::open_watch`], with an auth token.
    pub fn open_watch_as(&self, token: Option<&str>) -> WatchStream {
        // The bound catches bugs in tests: none may send this many requests without reading a
        // response.
        let (requests, receiver) = mpsc::channel(1024);
        let mut watch = self.watch.clone();
        let request = with_token(token, ReceiverStream::new(receiver));
        let opening = tokio::spawn(async move { watch.watch(request).await });

        WatchStream {
            requests,
            responses: WatchResponses::Opening(opening),
            call_timeout: self.call_timeout,
        }
    }

    /// Opens a stream with one watcher, and reads its create response.
    pub async fn watch(&self, create: WatchCreateRequest) -> WatchStream {
        let mut stream = self.open_watch();
        let created = stream.create(create).await;
        assert!(created.created && !created.canceled, "{created:?}");
        stream
    }
}

/// A request with an auth token, if there is one.
pub fn with_token<T>(token: Option<&str>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
    }
    request
}

/// A bidirectional watch stream.
#[derive(Debug)]
pub struct WatchStream {
    requests: mpsc::Sender<WatchRequest>,
    responses: WatchResponses,
    call_timeout: Duration,
}

#[derive(Debug)]
enum WatchResponses {
    Opening(JoinHandle<Result<Response<Streaming<WatchResponse>>, Status>>),
    Open(Box<Streaming<WatchResponse>>),
}

impl WatchResponses {
    async fn message(&mut self) -> Result<Option<WatchResponse>, Status> {
        if let Self::Opening(opening) = self {
            let opened = opening.await.expect("opening a stream does not panic")?;
            *self = Self::Open(Box::new(opened.into_inner()));
        }

        match self {
            Self::Open(responses) => responses.message().await,
            Self::Opening(_) => unreachable!("opened above"),
        }
    }
}

impl WatchStream {
    pub async fn send(&self, request: RequestUnion) {
        let request = WatchRequest { request_union: Some(request) };
        self.requests.send(request).await.expect("the watch stream is open");
    }

    pub async fn send_create(&self, create: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(create)).await;
    }

    /// Sends a create request, and reads one response.
    pub async fn create(&mut self, create: WatchCreateRequest) -> WatchResponse {
        self.send_create(create).await;
        self.next().await
    }

    pub async fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })).await;
    }

    pub async fn request_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    }

    /// Closes the client's side of the stream. Responses can still arrive.
    pub fn half_close(&mut self) {
        self.requests = mpsc::channel(1).0;
    }

    /// The next response, or `None` if there was none within `limit`. The stream remains usable.
    pub async fn next_within(&mut self, limit: Duration) -> Option<Result<WatchResponse, Status>> {
        match timeout(limit, self.responses.message()).await {
            Ok(Ok(Some(response))) => Some(Ok(response)),
            Ok(Ok(None)) => Some(Err(Status::ok("the end of the stream"))),
            Ok(Err(status)) => Some(Err(status)),
            Err(_) => None,
        }
    }

    /// The next response. Panics if there is none in time, or if the stream ends.
    pub async fn next(&mut self) -> WatchResponse {
        match self.next_within(self.call_timeout).await {
            Some(Ok(response)) => response,
            Some(Err(status)) => panic!("the watch stream ended: {status:?}"),
            None => panic!("no watch response after {:?}", self.call_timeout),
        }
    }

    /// Reads at least `count` events, as `PUT k=v@rev` and `DELETE k@rev`.
    pub async fn events(&mut self, count: usize) -> Vec<String> {
        let mut events = Vec::new();
        while events.len() < count {
            let response = self.next().await;
            assert!(!response.canceled, "{response:?}");
            events.extend(response.events.iter().map(format_event));
        }
        events
    }
}

pub fn format_event(event: &norn_proto::mvccpb::Event) -> String {
    let kv = event.kv.clone().unwrap_or_default();
    let key = String::from_utf8_lossy(&kv.key).into_owned();
    let value = String::from_utf8_lossy(&kv.value).into_owned();

    match event.r#type {
        0 => format!("PUT {key}={value}@{}", kv.mod_revision),
        1 => format!("DELETE {key}@{}", kv.mod_revision),
        other => format!("TYPE {other} {key}@{}", kv.mod_revision),
    }
}
