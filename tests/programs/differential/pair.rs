//! Runs one list of operations on two new servers, up to the first response that differs.

use std::path::Path;
use std::time::{Duration, Instant};

use norn_tests::pb::compare::TargetUnion;
use norn_tests::pb::watch_request::RequestUnion;
use norn_tests::pb::*;
use norn_tests::req;
use norn_tests::{Client, Server, ServerSetup};

use crate::differential::normal::{Normalize, render_normalized};
use crate::differential::ops::{self, CompareOperand, Op, Rev, STREAMS, TxnOp};
use crate::differential::watches::{Received, RecordedWatchStream, catch_up};

/// A difference between the two servers.
#[derive(Debug)]
pub(crate) struct Difference {
    /// Index of the operation.
    pub at: usize,
    pub text: String,
}

/// Time limit for watch events to arrive.
pub(crate) const WATCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Operations between two comparisons of the watchers.
pub(crate) const OPS_PER_WATCH_CHECK: usize = 20;

pub(crate) struct ServerUnderTest {
    server: Server,
    pub client: Client,
    streams: Vec<RecordedWatchStream>,
    /// Id of the learner that was added last.
    pub added: u64,
}

impl ServerUnderTest {
    fn start(binary: &Path) -> Self {
        let mut server = Server::prepare(ServerSetup::with_binary(binary).with_short_timeouts());
        server.launch();
        server.wait_ready();

        let client = server.client();
        let streams = (0..STREAMS).map(|_| RecordedWatchStream::new(client.open_watch())).collect();
        Self { server, client, streams, added: 0 }
    }
}

/// Revisions that the run has reached. They are the same on both sides as long as the servers
/// agree.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReachedRevisions {
    pub revision: i64,
    pub compacted: i64,
}

impl ReachedRevisions {
    pub(crate) fn resolve(&self, revision: Rev) -> i64 {
        match revision {
            Rev::Exactly(revision) => revision,
            Rev::Now(offset) => self.revision + offset,
            Rev::Compacted(offset) => self.compacted + offset,
        }
    }
}

/// Runs the operations. Returns no differences if the servers agree to the end. The first
/// difference ends the run, unless `all` is set and both servers still have the same state.
pub(crate) async fn run(etcd: &Path, norn: &Path, list: &[Op], all: bool) -> Vec<Difference> {
    let mut found = Vec::new();
    let mut sides = [ServerUnderTest::start(etcd), ServerUnderTest::start(norn)];
    for side in &sides {
        wait_versions(side).await;
    }

    let mut reached = ReachedRevisions { revision: 1, compacted: 0 };
    for (at, op) in list.iter().enumerate() {
        // Watchers must have read their history before these operations. Otherwise, a compaction
        // cancels them, they hold back progress, and they get fewer events before they are
        // cancelled.
        if matches!(op, Op::Compact { .. } | Op::Progress { .. } | Op::CancelWatch { .. })
            && let Some(text) = watchers_differ(&mut sides, &reached).await
        {
            found.push(Difference { at, text: format!("before {op:?}: {text}") });
            return found;
        }

        let theirs = apply(&mut sides[0], op, &reached).await;
        let ours = apply(&mut sides[1], op, &reached).await;
        if theirs.text != ours.text {
            let results = describe_results(&theirs, &ours, &mut sides[1].server);
            found.push(Difference { at, text: format!("{op:?} at {reached:?}{results}") });
            if !all || matches!(op, Op::Watch(_)) || !same_state(&sides).await {
                return found;
            }
        }

        reached.revision = reached.revision.max(theirs.revision);
        if let Op::Compact { revision, .. } = op
            && theirs.accepted
        {
            reached.compacted = reached.resolve(*revision);
        }

        let done = at + 1;
        if (done == list.len() || done.is_multiple_of(OPS_PER_WATCH_CHECK))
            && let Some(text) = watchers_differ(&mut sides, &reached).await
        {
            found.push(Difference { at, text });
            return found;
        }
    }

    let theirs = render_normalized(sides[0].client.hash_kv(0).await);
    let ours = render_normalized(sides[1].client.hash_kv(0).await);
    if theirs != ours {
        let text = format!("the hash at the end\n    etcd: {theirs}\n    norn: {ours}");
        found.push(Difference { at: list.len().saturating_sub(1), text });
    }
    found
}

fn describe_results(theirs: &OpResult, ours: &OpResult, norn: &mut Server) -> String {
    let died = if norn.is_running() { "" } else { " (the second server died)" };
    let panics = norn.panics().join("\n    ");

    format!("{died}\n    etcd: {}\n    norn: {}\n    {panics}", theirs.text, ours.text)
}

async fn same_state(sides: &[ServerUnderTest; 2]) -> bool {
    let mut states = Vec::new();
    for side in sides {
        let keys = render_normalized(side.client.range(req::all()).await);
        let alarms = render_normalized(side.client.alarm(AlarmRequest::default()).await);
        states.push((keys, alarms, render_normalized(side.client.leases().await)));
    }
    states[0] == states[1]
}

/// Waits for the cluster and storage versions, which are decided a moment after the start.
async fn wait_versions(side: &ServerUnderTest) {
    norn_tests::poll::until_async("the storage version", Duration::from_secs(10), async || {
        let status = side.client.status().await.ok()?;
        (status.storage_version == "3.7.0").then_some(())
    })
    .await;
}

/// Compares the watchers of both sides. Returns the first difference that remains after the time
/// limit.
async fn watchers_differ(
    sides: &mut [ServerUnderTest; 2],
    reached: &ReachedRevisions,
) -> Option<String> {
    for side in sides.iter() {
        catch_up(side.client.open_watch(), reached.compacted.max(1)).await;
    }

    let start = Instant::now();
    loop {
        let received: Vec<Vec<Received>> = sides
            .iter()
            .map(|side| side.streams.iter().map(RecordedWatchStream::snapshot).collect())
            .collect();
        if received[0] == received[1] {
            cancel_compacted(sides, &received[0]).await;
            return None;
        }
        if start.elapsed() > WATCH_TIMEOUT {
            return Some(first_difference(&received));
        }

        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn cancel_compacted(sides: &mut [ServerUnderTest; 2], received: &[Received]) {
    for (index, stream) in received.iter().enumerate() {
        for watch_id in RecordedWatchStream::compacted(stream) {
            for side in sides.iter_mut() {
                let cancel = RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
                send_and_flush(&mut side.streams[index], cancel).await;
            }
        }
    }
}

pub(crate) fn first_difference(received: &[Vec<Received>]) -> String {
    for (stream, (theirs, ours)) in received[0].iter().zip(&received[1]).enumerate() {
        let ids: std::collections::BTreeSet<i64> =
            theirs.keys().chain(ours.keys()).copied().collect();
        for id in ids {
            let none = Vec::new();
            let theirs = theirs.get(&id).unwrap_or(&none);
            let ours = ours.get(&id).unwrap_or(&none);
            let common = theirs.iter().zip(ours).take_while(|(one, other)| one == other).count();
            if common == theirs.len() && common == ours.len() {
                continue;
            }

            let first_other_line =
                |list: &[String]| list.get(common).cloned().unwrap_or("(nothing)".to_owned());
            return format!(
                "stream {stream} watch {id}: line {common} of {} and {}\n    etcd: {}\n    norn: {}",
                theirs.len(),
                ours.len(),
                first_other_line(theirs),
                first_other_line(ours)
            );
        }
    }
    "watchers differ".to_owned()
}

pub(crate) struct OpResult {
    text: String,
    /// Revision in the header. 0: there is no header.
    revision: i64,
    accepted: bool,
}

impl OpResult {
    fn from_response<T: Normalize + std::fmt::Debug + HasRevision>(
        response: Result<T, tonic::Status>,
    ) -> Self {
        let revision = response.as_ref().map_or(0, HasRevision::revision);
        Self { revision, accepted: response.is_ok(), text: render_normalized(response) }
    }

    pub(crate) fn from_text(text: String) -> Self {
        Self { text, revision: 0, accepted: true }
    }
}

trait HasRevision {
    fn revision(&self) -> i64;
}

macro_rules! impl_has_revision {
    ($($t:ty),*) => {
        $(impl HasRevision for $t {
            fn revision(&self) -> i64 {
                self.header.map_or(0, |header| header.revision)
            }
        })*
    };
}

impl_has_revision!(
    PutResponse,
    RangeResponse,
    DeleteRangeResponse,
    TxnResponse,
    CompactionResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    LeaseKeepAliveResponse,
    LeaseTimeToLiveResponse,
    LeaseLeasesResponse,
    HashKvResponse,
    AlarmResponse,
    StatusResponse,
    MemberListResponse
);

async fn apply(side: &mut ServerUnderTest, op: &Op, reached: &ReachedRevisions) -> OpResult {
    let client = &side.client;
    match op {
        Op::Put(put) => OpResult::from_response(client.put(put_request(put)).await),
        Op::Range(range) => {
            OpResult::from_response(client.range(range_request(range, reached)).await)
        }
        Op::RangeStream(range) => {
            let mut request = range_request(range, reached);
            if request.sort_order == 0 && (1..5).contains(&request.sort_target) {
                // etcd resumes after the last key in sort order, which may skip or repeat keys.
                request.sort_target = 0;
            }
            merged_range_stream(client, request).await
        }
        Op::Delete(delete) => OpResult::from_response(client.delete(delete_request(delete)).await),
        Op::Txn(txn) => OpResult::from_response(client.txn(txn_request(txn, reached)).await),
        Op::Compact { revision, physical } => {
            compact(client, reached.resolve(*revision), *physical).await
        }
        Op::Grant { id, ttl } => match *id {
            // Id 0 is left out, because each server would choose an id.
            0 => OpResult::from_text(String::new()),
            id => OpResult::from_response(client.lease_grant(id, *ttl).await),
        },
        Op::GrantAndRevoke { id, ttl } => {
            let granted = OpResult::from_response(client.lease_grant(*id, *ttl).await);
            let revoked = OpResult::from_response(client.lease_revoke(*id).await);
            let text = format!("{} then {}", granted.text, revoked.text);
            OpResult { text, ..revoked }
        }
        Op::Revoke(id) => OpResult::from_response(client.lease_revoke(*id).await),
        Op::TimeToLive { id, keys } => OpResult::from_response(client.lease_ttl(*id, *keys).await),
        Op::KeepAlive(id) => OpResult::from_response(client.keep_alive(*id).await),
        Op::Leases => OpResult::from_response(client.leases().await),
        Op::HashKv(revision) => {
            OpResult::from_response(client.hash_kv(reached.resolve(*revision)).await)
        }
        Op::Alarm { action, member, alarm } => {
            let request = AlarmRequest { action: *action, member_id: *member, alarm: *alarm };
            OpResult::from_response(client.alarm(request).await)
        }
        Op::Auth(_) => unreachable!("only runs through the proxies have authentication"),
        Op::Status => OpResult::from_response(client.status().await),
        Op::Members => OpResult::from_response(client.member_list().await),
        Op::Member(change) => change.apply(side).await,
        Op::Defragment => OpResult::from_text(render_normalized(client.defragment().await)),
        Op::Watch(watch) => {
            let request = watch_request(watch, reached);
            OpResult::from_text(side.streams[watch.stream].create(request).await)
        }
        Op::CancelWatch { stream, id } => {
            let request = RequestUnion::CancelRequest(WatchCancelRequest { watch_id: *id });
            send_and_flush(&mut side.streams[*stream], request).await;
            OpResult::from_text(String::new())
        }
        Op::Progress { stream } => {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            send_and_flush(&mut side.streams[*stream], request).await;
            OpResult::from_text(String::new())
        }
    }
}

async fn send_and_flush(stream: &mut RecordedWatchStream, request: RequestUnion) {
    stream.send(request).await;
    flush_stream(stream).await;
}

/// Waits until the server has handled all requests on a stream. Some requests have no response, so
/// this sends a create request that is rejected immediately and waits for that.
pub(crate) async fn flush_stream(stream: &mut RecordedWatchStream) {
    let refused = WatchCreateRequest { start_revision: -1, ..req::watch("settle") };
    stream.create(refused).await;
}

async fn compact(client: &Client, revision: i64, physical: bool) -> OpResult {
    let request = CompactionRequest { revision, physical };
    let response = OpResult::from_response(client.compact_with(request).await);
    if response.accepted && !physical {
        // This second compaction is rejected, but only after the first has finished, so hashes do
        // not depend on timing.
        let again = CompactionRequest { revision, physical: true };
        drop(client.compact_with(again).await);
    }
    response
}

/// Merges a stream of responses into one, checking the shape of each chunk.
async fn merged_range_stream(client: &Client, request: RangeRequest) -> OpResult {
    let (chunks, error) = client.range_stream(request).await;
    if let Some(status) = error {
        return OpResult::from_response::<RangeResponse>(Err(status));
    }

    let mut merged = RangeResponse::default();
    let last = chunks.len().saturating_sub(1);
    let mut broken = String::new();

    for (index, chunk) in chunks.into_iter().enumerate() {
        let Some(part) = chunk.range_response else {
            broken.push_str("a chunk without content; ");
            continue;
        };
        if index < last && (part.header.is_some() || part.more || part.count != 0) {
            broken.push_str("an early chunk with a header, more or count; ");
        }
        if index == last {
            merged.header = part.header;
            merged.more = part.more;
            merged.count = part.count;
        }
        merged.kvs.extend(part.kvs);
    }

    let response = OpResult::from_response(Ok(merged));
    OpResult { text: broken + &response.text, ..response }
}

pub(crate) fn range_request(range: &ops::Range, reached: &ReachedRevisions) -> RangeRequest {
    let [min_mod, max_mod, min_create, max_create] =
        range.filters.map(|filter| reached.resolve(filter));
    RangeRequest {
        key: req::bytes(&range.key),
        range_end: req::bytes(&range.end),
        limit: range.limit,
        revision: reached.resolve(range.revision),
        sort_order: range.order,
        sort_target: range.target,
        serializable: range.serializable,
        keys_only: range.keys_only,
        count_only: range.count_only,
        min_mod_revision: min_mod,
        max_mod_revision: max_mod,
        min_create_revision: min_create,
        max_create_revision: max_create,
    }
}

pub(crate) fn put_request(put: &ops::Put) -> PutRequest {
    PutRequest {
        key: req::bytes(&put.key),
        value: req::bytes(&put.value),
        lease: put.lease,
        prev_kv: put.prev_kv,
        ignore_value: put.ignore_value,
        ignore_lease: put.ignore_lease,
    }
}

pub(crate) fn delete_request(delete: &ops::Delete) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: req::bytes(&delete.key),
        range_end: req::bytes(&delete.end),
        prev_kv: delete.prev_kv,
    }
}

pub(crate) fn txn_request(txn: &ops::Txn, reached: &ReachedRevisions) -> TxnRequest {
    let branch = |list: &[TxnOp]| list.iter().map(|op| txn_op(op, reached)).collect();
    TxnRequest {
        compare: txn.compares.iter().map(|compare| compare_request(compare, reached)).collect(),
        success: branch(&txn.success),
        failure: branch(&txn.failure),
    }
}

fn txn_op(op: &TxnOp, reached: &ReachedRevisions) -> RequestOp {
    match op {
        TxnOp::Range(range) => req::op_get(range_request(range, reached)),
        TxnOp::Put(put) => req::op_put(put_request(put)),
        TxnOp::Delete(delete) => req::op_del(delete_request(delete)),
        TxnOp::Txn(txn) => req::op_txn(txn_request(txn, reached)),
        TxnOp::Nothing => RequestOp { request: None },
    }
}

fn compare_request(compare: &ops::Compare, reached: &ReachedRevisions) -> Compare {
    let target_union = match &compare.wanted {
        CompareOperand::Version(version) => Some(TargetUnion::Version(*version)),
        CompareOperand::Create(revision) => {
            Some(TargetUnion::CreateRevision(reached.resolve(*revision)))
        }
        CompareOperand::Mod(revision) => Some(TargetUnion::ModRevision(reached.resolve(*revision))),
        CompareOperand::Value(value) => Some(TargetUnion::Value(req::bytes(value))),
        CompareOperand::Lease(id) => Some(TargetUnion::Lease(*id)),
        CompareOperand::Missing => None,
    };
    Compare {
        result: compare.result,
        target: compare.target,
        key: req::bytes(&compare.key),
        range_end: req::bytes(&compare.end),
        target_union,
    }
}

pub(crate) fn watch_request(watch: &ops::Watch, reached: &ReachedRevisions) -> WatchCreateRequest {
    WatchCreateRequest {
        key: req::bytes(&watch.key),
        range_end: req::bytes(&watch.end),
        start_revision: reached.resolve(watch.start),
        progress_notify: false,
        filters: watch.filters.clone(),
        prev_kv: watch.prev_kv,
        watch_id: watch.id,
        fragment: watch.fragment,
    }
}
