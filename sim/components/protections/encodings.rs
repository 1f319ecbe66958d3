//! Every call whose response grows with the data, in every encoding. A seed draws the number of
//! keys and the size of their values, from nothing to more than a response may read in one turn.

use std::time::Duration;

use bytes::Bytes;
use madsim::time::timeout;
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_proto::etcdserverpb::request_op::Request;
use norn_proto::etcdserverpb::response_op::Response;
use norn_proto::mvccpb::KeyValue;
use prost::Message as _;

use super::Episode;
use super::cluster::{CALL_TIMEOUT, Cluster, Retention};
use crate::cluster_tier::channel::{CallError, Channel, Rpc, Style, decode};
use crate::components::protocols::Check;
use crate::workload;

pub(super) const EPISODE: Episode = Episode {
    name: "encodings",
    invariant: "A response of any size arrives whole in every encoding.",
    run: |rng, steps| Box::pin(run(rng, steps)),
};

/// The number of keys, and the bytes of each value.
const SHAPES: [(usize, usize); 7] =
    [(0, 0), (1, 100_000), (12, 0), (50, 3_000), (300, 200), (1_100, 1), (1_500, 40)];
const STYLES: [(&str, Style); 3] =
    [("gRPC", Style::PLAIN), ("gzip", Style::GZIP), ("JSON", Style::JSON)];
/// etcd's limit on the operations of a transaction.
const PUTS_PER_TXN: usize = 128;
const PREFIX: &str = "key/";
const PREFIX_END: &str = "key0";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The keys of a response with their values.
type Pairs = Vec<(Bytes, Bytes)>;

async fn run(rng: Rng, steps: Steps) -> Check {
    let mut cluster = Cluster::begin(rng, steps, 1, Retention::All);
    cluster.start(0);
    cluster.put(0, "ready", "").await?;

    let (keys, value_bytes) = *cluster.rng.pick(&SHAPES);

    // A stream's first two chunks end after 10 and after 30 keys.
    let limit = *cluster.rng.pick(&[1, 7, 10, 10, 30]);
    let pair =
        |number| (format!("{PREFIX}{number:04}").into(), vec![number as u8; value_bytes].into());
    let pairs: Pairs = (0..keys).map(pair).collect();

    for (name, style) in STYLES {
        if !cluster.keeps_next_step() {
            continue;
        }
        cluster.steps.note(format!("{keys} keys of {value_bytes} bytes as {name}"));

        let calls = Calls { pairs: &pairs, limit, style };
        calls.check_all().await.map_err(|problem| format!("{name}, {keys} keys: {problem}"))?;
    }
    Ok(())
}

struct Calls<'a> {
    pairs: &'a Pairs,
    limit: usize,
    style: Style,
}

impl Calls<'_> {
    /// Writes the keys, reads them in every way, and deletes them.
    async fn check_all(&self) -> Check {
        let all = pb::RangeRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            ..Default::default()
        };
        let limited = pb::RangeRequest { limit: self.limit as i64, ..all.clone() };
        let first_pairs = &self.pairs[..self.limit.min(self.pairs.len())];

        let revision = self.run("the puts", async |channel| self.write(channel).await).await?;

        for (request, expected) in [(&all, &self.pairs[..]), (&limited, first_pairs)] {
            self.expect("Range", expected, async |channel| range(channel, request).await).await?;
            self.expect("Txn", expected, async |channel| range_in_txn(channel, request).await)
                .await?;

            if self.style.is_grpc() {
                let stream = async |channel| range_stream(channel, request).await;
                self.expect("RangeStream", expected, stream).await?;
            }
        }

        let events = async |channel| watch(channel, revision, self.pairs.len()).await;
        self.expect("Watch", self.pairs, events).await?;
        self.run("Snapshot", async |channel| channel.snapshot().await).await?;

        self.expect("DeleteRange", self.pairs, delete).await
    }

    /// Makes a call on a new connection.
    async fn run<T>(
        &self,
        name: &str,
        call: impl AsyncFnOnce(Channel) -> Result<T, CallError>,
    ) -> Result<T, String> {
        let call = async { call(Channel::open_in_style(0, CALL_TIMEOUT, self.style).await?).await };
        let result = timeout(RESPONSE_TIMEOUT, call).await.unwrap_or(Err(CallError::Silence));

        result.map_err(|error| format!("{name} fails: {error:?}"))
    }

    async fn expect(
        &self,
        name: &str,
        expected: &[(Bytes, Bytes)],
        call: impl AsyncFnOnce(Channel) -> Result<Vec<KeyValue>, CallError>,
    ) -> Check {
        let found: Pairs =
            self.run(name, call).await?.into_iter().map(|kv| (kv.key, kv.value)).collect();

        (found == expected)
            .then_some(())
            .ok_or_else(|| format!("{name} has {} other keys", found.len()))
    }

    /// Returns the revision of the first put.
    async fn write(&self, channel: Channel) -> Result<i64, CallError> {
        let mut first_revision = None;

        for pairs in self.pairs.chunks(PUTS_PER_TXN) {
            let puts =
                pairs.iter().map(|(key, value)| Request::RequestPut(workload::put(key, value, 0)));
            let response = txn(&channel, puts).await?;
            first_revision.get_or_insert(response.header.unwrap_or_default().revision);
        }
        Ok(first_revision.unwrap_or(0))
    }
}

async fn txn(
    channel: &Channel,
    requests: impl IntoIterator<Item = Request>,
) -> Result<pb::TxnResponse, CallError> {
    let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) });
    let request = pb::TxnRequest { success: success.collect(), ..Default::default() };

    channel.request(Rpc::of(Method::Txn), &request).await
}

async fn range(channel: Channel, request: &pb::RangeRequest) -> Result<Vec<KeyValue>, CallError> {
    Ok(channel.request::<pb::RangeResponse>(Rpc::of(Method::Range), request).await?.kvs)
}

async fn range_in_txn(
    channel: Channel,
    request: &pb::RangeRequest,
) -> Result<Vec<KeyValue>, CallError> {
    let mut response = txn(&channel, [Request::RequestRange(request.clone())]).await?;

    match response.responses.pop().and_then(|op| op.response) {
        Some(Response::ResponseRange(range)) => Ok(range.kvs),
        other => Err(CallError::Status(format!("the response is {other:?}"))),
    }
}

/// As in etcd, only the response to an empty range has a message without keys.
async fn range_stream(
    channel: Channel,
    request: &pb::RangeRequest,
) -> Result<Vec<KeyValue>, CallError> {
    let mut chunks = channel.stream(Rpc::RANGE_STREAM, request.encode_to_vec().into(), None);
    let mut kvs = Vec::new();

    while let Some(chunk) = chunks.recv().await? {
        let chunk = decode::<pb::RangeStreamResponse>(chunk).range_response.unwrap_or_default();
        if chunk.kvs.is_empty() && !kvs.is_empty() {
            return Err(CallError::Status("a message has no keys".to_owned()));
        }
        kvs.extend(chunk.kvs);
    }
    Ok(kvs)
}

async fn watch(
    channel: Channel,
    start_revision: i64,
    count: usize,
) -> Result<Vec<KeyValue>, CallError> {
    let create = pb::WatchCreateRequest {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        start_revision,
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));

    let mut stream = channel.watch();
    stream.send(&pb::WatchRequest { request_union }.encode_to_vec().into());

    let mut kvs = Vec::new();
    while kvs.len() < count {
        let Some(response) = stream.recv().await? else { break };
        kvs.extend(response.events.into_iter().filter_map(|event| event.kv));
    }
    Ok(kvs)
}

async fn delete(channel: Channel) -> Result<Vec<KeyValue>, CallError> {
    let request =
        pb::DeleteRangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), prev_kv: true };
    let response: pb::DeleteRangeResponse =
        channel.request(Rpc::of(Method::DeleteRange), &request).await?;

    Ok(response.prev_kvs)
}
