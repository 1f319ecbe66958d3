//! Request latency and apply latency metrics.
//!
//! As in etcd, a request's latency runs from its arrival to its response. Apply latency is not
//! measured directly, because the node has no clock and a turn applies a whole batch, so each
//! request is attributed an equal share of its turn. Compaction pauses are measured as the duration
//! of whole turns.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{AuthCall, Code, Counters, Credentials, Error, Method, Node, OPS};
use prost::encoding::{WireType, decode_key, decode_varint};

use crate::connections::messages::ServedRead;
use crate::platform::disk::DiskMetrics;
use crate::platform::runtime::time::{self, Instant};
use crate::prometheus::{Histogram, MetricsPage};
use crate::telemetry::audit::Origin;

/// A request's method, etcd metric label and start time.
#[derive(Clone)]
pub(crate) struct RequestInfo {
    method: Method,
    kind: Option<&'static str>,
    at: Instant,
    bytes: usize,
    /// The encoded request, for log lines.
    body: Bytes,
    /// The origin has no address for the server's own calls, and on a Unix socket.
    origin: Origin,
    credentials: Credentials,
}

/// Omits the credentials, which may be a token.
impl std::fmt::Debug for RequestInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let RequestInfo { method, at, bytes, origin, .. } = self;
        write!(f, "RequestInfo({method:?}, {bytes} bytes, at {at:?}, {origin:?})")
    }
}

impl RequestInfo {
    pub(crate) fn new(method: Method, body: &[u8]) -> RequestInfo {
        let kind = match method {
            Method::Range => Some("Range"),
            Method::Put => Some("Put"),
            Method::DeleteRange => Some("DeleteRange"),
            Method::Txn if is_read_only(body, 0) => Some("ReadonlyTxn"),
            Method::Txn => Some("Txn"),
            Method::Compact => Some("Compaction"),
            Method::LeaseGrant => Some("LeaseGrant"),
            Method::LeaseRevoke => Some("LeaseRevoke"),
            Method::Alarm => Some("Alarm"),
            Method::Auth(AuthCall::Status) => Some("AuthStatus"),
            _ => None,
        };
        RequestInfo {
            method,
            kind,
            at: Instant::now(),
            bytes: body.len(),
            body: Bytes::new(),
            origin: Origin::default(),
            credentials: Credentials::None,
        }
    }

    /// Describes a request that arrived on another thread at `at`.
    pub(crate) fn started_at(at: Instant, method: Method, body: &Bytes) -> RequestInfo {
        RequestInfo { at, ..RequestInfo::new(method, body) }.with_body(body)
    }

    /// Keeps the request body so that it can be logged.
    pub(crate) fn with_body(self, body: &Bytes) -> RequestInfo {
        RequestInfo { body: body.clone(), ..self }
    }

    pub(crate) fn with_caller(self, by: &Credentials, origin: Origin) -> RequestInfo {
        RequestInfo { origin, credentials: by.clone(), ..self }
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    pub(crate) fn remote(&self) -> Option<std::net::SocketAddr> {
        self.origin.address
    }

    pub(crate) fn method(&self) -> Method {
        self.method
    }

    pub(crate) fn body(&self) -> &Bytes {
        &self.body
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.at.elapsed()
    }

    /// Size of the request in bytes.
    pub(crate) fn bytes(&self) -> i64 {
        i64::try_from(self.bytes).unwrap_or(i64::MAX)
    }
}

/// Maximum nesting depth that is inspected. etcd's clients cannot send deeper transactions.
const DEPTH_MAX: usize = 32;

/// Whether both branches of an encoded transaction are read-only. Only the operation types are
/// inspected.
fn is_read_only(mut txn: &[u8], depth: usize) -> bool {
    // The numbers of fields in `TxnRequest` and `RequestOp`.
    const COMPARE: u32 = 1;
    const REQUEST_RANGE: u32 = 1;
    const REQUEST_TXN: u32 = 4;

    while let Some((field, mut op)) = next_field(&mut txn) {
        if field == COMPARE {
            continue;
        }
        match next_field(&mut op) {
            Some((REQUEST_RANGE, _)) => {}
            Some((REQUEST_TXN, inner)) if depth < DEPTH_MAX && is_read_only(inner, depth + 1) => {}
            _ => return false,
        }
    }
    true
}

fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (field, wire) = decode_key(bytes).ok()?;
    if wire != WireType::LengthDelimited {
        return None;
    }
    let len = usize::try_from(decode_varint(bytes).ok()?).ok()?;
    let (inner, rest) = bytes.split_at_checked(len)?;
    *bytes = rest;
    Some((field, inner))
}

/// Durations by success and kind.
type HistogramsByKind = BTreeMap<(bool, &'static str), Histogram>;

#[derive(Debug)]
pub(crate) struct TurnMetrics {
    turns: Cell<u64>,
    requests: RefCell<HistogramsByKind>,
    applies: RefCell<HistogramsByKind>,
    ranges: [Histogram; 2],
    /// Number of ranges served on I/O threads.
    io_thread_ranges: Cell<u64>,
    slow_applies: Cell<u64>,
    slow_threshold: Duration,
    previous_counters: Cell<Counters>,
    promotions: Cell<u64>,
    failed_promotions: RefCell<BTreeMap<String, u64>>,
    hashes: Histogram,
    hashes_of_revision: Histogram,
    compacting_since: Cell<Option<Instant>>,
    compacted_at: Cell<u64>,
    compaction: Histogram,
    compaction_pause: Histogram,
    index_pause: Histogram,
}

impl TurnMetrics {
    /// An apply that takes longer than `slow` per request counts as slow.
    pub(crate) fn new(slow: Duration) -> TurnMetrics {
        let range_histogram = || Histogram::exponential(0.0001, 2.0, 20);
        TurnMetrics {
            turns: Cell::new(0),
            requests: RefCell::default(),
            applies: RefCell::default(),
            ranges: [range_histogram(), range_histogram()],
            io_thread_ranges: Cell::new(0),
            slow_applies: Cell::new(0),
            slow_threshold: slow,
            previous_counters: Cell::default(),
            promotions: Cell::new(0),
            failed_promotions: RefCell::default(),
            hashes: Histogram::exponential(0.01, 2.0, 15),
            hashes_of_revision: Histogram::exponential(0.01, 2.0, 15),
            compacting_since: Cell::new(None),
            compacted_at: Cell::new(0),
            compaction: Histogram::exponential(100.0, 2.0, 14),
            compaction_pause: Histogram::exponential(1.0, 2.0, 13),
            index_pause: Histogram::exponential(0.5, 2.0, 14),
        }
    }

    /// Records a call that completed or timed out.
    pub(crate) fn record_completed(
        &self,
        info: RequestInfo,
        error: Option<&Error>,
        disk: &DiskMetrics,
    ) {
        let took = info.at.elapsed();
        // Malformed requests are not counted.
        let is_request = error.is_none_or(|error| error.code() != Code::InvalidArgument);
        if let Some(kind) = info.kind.filter(|_| is_request) {
            self.record_request(kind, error.is_none(), took);
        }

        match info.method {
            Method::Hash => self.hashes.observe(took),
            // Such a call only checks a permission.
            Method::HashKv if error == Some(&Error::FutureRevision) => {}
            Method::HashKv => self.hashes_of_revision.observe(took),
            Method::Defragment => disk.defragment.observe(took),
            Method::MemberPromote => match error {
                None => self.promotions.set(self.promotions.get() + 1),
                Some(Error::NotLeader) => {}
                Some(error) => {
                    // The set of reasons is fixed, so the map is bounded.
                    let mut failed = self.failed_promotions.borrow_mut();
                    *failed.entry(error.to_string()).or_default() += 1;
                }
            },
            _ => {}
        }
    }

    /// Records ranges that were served on I/O threads.
    pub(crate) fn record_io_thread_reads(&self, calls: &[ServedRead]) {
        for call in calls {
            if let Some(took) = call.read_in {
                self.io_thread_ranges.set(self.io_thread_ranges.get() + 1);
                self.ranges[usize::from(call.answer.is_ok())].observe(took);
            }
        }
    }

    pub(crate) fn io_thread_ranges(&self) -> u64 {
        self.io_thread_ranges.get()
    }

    /// Records a finished request from a client or from the node itself.
    pub(crate) fn record_request(&self, kind: &'static str, is_ok: bool, took: Duration) {
        let mut requests = self.requests.borrow_mut();
        requests.entry((is_ok, kind)).or_insert_with(Histogram::disk).observe(took);
    }

    /// Records a turn that started at `began`. Returns the time per applied request, or `None` if
    /// nothing was applied.
    pub(crate) fn record_turn(&self, began: Instant, node: &Node) -> Option<Duration> {
        self.turns.set(self.turns.get() + 1);

        let counters = node.counters();
        let before = self.previous_counters.get();
        let is_idle = counters.proposals_applied == before.proposals_applied
            && counters.range_calls == before.range_calls;
        let is_compacting = node.store().is_compacting();
        if is_idle && !is_compacting && self.compacting_since.get().is_none() {
            return None;
        }

        let took = began.elapsed();
        self.previous_counters.set(*counters);
        let ranges = [0, 1].map(|ok| counters.range_calls[ok] - before.range_calls[ok]);
        let applied = counters.proposals_applied - before.proposals_applied;
        let parts = applied + ranges[0] + ranges[1];
        let share = took / u32::try_from(parts.max(1)).unwrap_or(u32::MAX);

        for (histogram, count) in self.ranges.iter().zip(ranges) {
            if count > 0 {
                histogram.observe_many(share, count);
            }
        }
        if applied > 0 {
            self.record_applied(share, counters, &before);
        }
        self.record_compaction(
            began,
            took,
            is_compacting,
            counters.compactions - before.compactions,
        );
        (applied > 0).then_some(share)
    }

    fn record_applied(&self, share: Duration, counters: &Counters, before: &Counters) {
        let mut applies = self.applies.borrow_mut();
        for (op, (now, before)) in counters.applied.iter().zip(&before.applied).enumerate() {
            for ok in [0, 1] {
                let count = now[ok] - before[ok];
                if count == 0 {
                    continue;
                }
                let histogram = applies.entry((ok == 1, OPS[op]));
                histogram
                    .or_insert_with(|| Histogram::exponential(0.0001, 2.0, 20))
                    .observe_many(share, count);
                if share > self.slow_threshold {
                    self.slow_applies.set(self.slow_applies.get() + count);
                }
            }
        }
    }

    fn record_compaction(
        &self,
        began: Instant,
        took: Duration,
        is_compacting: bool,
        finished: u64,
    ) {
        let since = self.compacting_since.get();
        if since.is_none() && (is_compacting || finished > 0) {
            self.index_pause.observe_ms(took);
        } else if since.is_some() {
            self.compaction_pause.observe_ms(took);
        }

        if finished > 0 {
            self.compaction.observe_ms(since.unwrap_or(began).elapsed());
            self.compacted_at.set(time::unix().as_secs());
        }

        // If one compaction has finished in this turn, a running one has started in it.
        let running_since = if finished == 0 { since.unwrap_or(began) } else { began };
        self.compacting_since.set(is_compacting.then_some(running_since));
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        page.counter("norn_turns_total", "Turns of the event loop.", self.turns.get());
        self.write_latencies(page);
        self.write_promotions(page);
        self.write_maintenance(page);
    }

    fn write_latencies(&self, page: &mut MetricsPage) {
        let mut requests = page.histograms(
            "etcd_server_request_duration_seconds",
            "Response latency distribution in seconds for each type.",
        );
        for ((is_ok, kind), histogram) in self.requests.borrow().iter() {
            requests.histogram(&[("success", success_label(*is_ok)), ("type", kind)], histogram);
        }
        drop(requests);

        let mut applies = page.histograms(
            "etcd_server_apply_duration_seconds",
            "The latency distributions of v2 apply called by backend.",
        );
        for ((is_ok, op), histogram) in self.applies.borrow().iter() {
            let labels = [("op", *op), ("success", success_label(*is_ok)), ("version", "v3")];
            applies.histogram(&labels, histogram);
        }
        drop(applies);

        let mut ranges = page.histograms(
            "etcd_server_range_duration_seconds",
            "The latency distributions of txn.Range",
        );
        for (is_ok, histogram) in [false, true].into_iter().zip(&self.ranges) {
            if histogram.read().count > 0 {
                ranges.histogram(&[("success", success_label(is_ok))], histogram);
            }
        }
        drop(ranges);

        page.counter(
            "etcd_server_slow_apply_total",
            "The total number of slow apply requests (likely overloaded from slow disk).",
            self.slow_applies.get(),
        );
    }

    fn write_promotions(&self, page: &mut MetricsPage) {
        page.counter(
            "etcd_server_learner_promote_successes",
            "The total number of successful learner promotions while this member is leader.",
            self.promotions.get(),
        );
        let mut failed = page.counters(
            "etcd_server_learner_promote_failures",
            "The total number of failed learner promotions (likely learner not ready) while this \
             member is leader.",
        );
        for (reason, count) in self.failed_promotions.borrow().iter() {
            failed.sample(&[("Reason", reason)], *count as f64);
        }
    }

    /// Compactions and hashes.
    fn write_maintenance(&self, page: &mut MetricsPage) {
        page.gauge(
            "etcd_debugging_mvcc_db_compaction_last",
            "The unix time of the last db compaction. Resets to 0 on start.",
            self.compacted_at.get() as f64,
        );
        let mut show = |name, help, histogram| page.histogram(name, help, histogram);
        show(
            "etcd_mvcc_hash_duration_seconds",
            "The latency distribution of storage hash operation.",
            &self.hashes,
        );
        show(
            "etcd_mvcc_hash_rev_duration_seconds",
            "The latency distribution of storage hash by revision operation.",
            &self.hashes_of_revision,
        );
        show(
            "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
            "Bucketed histogram of db compaction total duration.",
            &self.compaction,
        );
        show(
            "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
            "Bucketed histogram of db compaction pause duration.",
            &self.compaction_pause,
        );
        show(
            "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
            "Bucketed histogram of index compaction pause duration.",
            &self.index_pause,
        );
    }
}

fn success_label(is_ok: bool) -> &'static str {
    if is_ok { "true" } else { "false" }
}

#[cfg(test)]
mod tests {
    use norn_proto::etcdserverpb::{
        Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request,
    };
    use prost::Message;

    use super::*;

    #[test]
    fn detects_read_only_transactions() {
        let op = |request| RequestOp { request: Some(request) };
        let read = op(Request::RequestRange(RangeRequest::default()));
        let put = op(Request::RequestPut(PutRequest::default()));
        let txn = |success: &[&RequestOp], failure: &[&RequestOp]| TxnRequest {
            compare: vec![Compare { key: "k".into(), ..Compare::default() }],
            success: success.iter().map(|op| (*op).clone()).collect(),
            failure: failure.iter().map(|op| (*op).clone()).collect(),
        };
        let nested = |inner| op(Request::RequestTxn(inner));
        let reads = |txn: TxnRequest| is_read_only(&txn.encode_to_vec(), 0);
        assert!(reads(txn(&[], &[])));
        assert!(reads(txn(&[&read, &read], &[&read])));
        assert!(reads(txn(&[&nested(txn(&[&read], &[]))], &[])));
        assert!(!reads(txn(&[&read], &[&put])));
        assert!(!reads(txn(&[&nested(txn(&[&read, &put], &[]))], &[])));
    }
}
