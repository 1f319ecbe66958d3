//! Request tracing: how long each request waited for a turn, for the disk and for a quorum, and how
//! long it took to apply and respond. Each request becomes a `tracing` span, which a layer sends to
//! an OpenTelemetry collector.
//!
//! The node is not involved. A request's progress is inferred from the raft log indexes.

mod call;
mod collector;
mod export;
mod messages;
mod operations;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{CallId, Node};
use norn_raft::Index;
use tracing::Dispatch;
use tracing::dispatcher::with_default;
use tracing_subscriber::Registry;
use tracing_subscriber::layer::SubscriberExt as _;

pub(crate) use self::call::CallSpan;
use self::export::{SPAN_TARGET, SpanExportLayer, SpanPosition};
use self::operations::emit;
use crate::config::tracing_flags::TracingConfig;
use crate::connections::metadata::Metadata;
use crate::connections::tls;
use crate::log::Log;
use crate::platform::runtime::time::{self, Instant};
use crate::platform::runtime::{self, task};

/// Maximum number of requests traced at once. Tracing more would cost as much as serving them.
const TRACED_MAX: usize = 10_000;
const MILLION: u64 = 1_000_000;

pub(crate) struct RequestTracer {
    spans: Dispatch,
    export: Rc<export::Exporter>,
    rate: u64,
    traced: RefCell<BTreeMap<CallId, RequestTrace>>,
    /// Last index of the log after the last turn.
    log_end: Cell<Index>,
}

/// The client's span, from the W3C header `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TraceParent {
    trace: u128,
    span: u64,
    is_sampled: bool,
}

impl TraceParent {
    fn from_headers(headers: &impl Metadata) -> Option<TraceParent> {
        let text = headers.text("traceparent")?;
        let parts: Vec<&str> = text.split('-').collect();
        let [_version, trace, span, flags, ..] = parts[..] else { return None };
        if trace.len() != 32 || span.len() != 16 {
            return None;
        }

        let trace = u128::from_str_radix(trace, 16).ok()?;
        let span = u64::from_str_radix(span, 16).ok()?;
        let is_sampled = u8::from_str_radix(flags, 16).ok()? & 1 == 1;
        (trace != 0 && span != 0).then_some(TraceParent { trace, span, is_sampled })
    }
}

/// A request that was sampled for tracing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SampledRequest {
    trace: u128,
    /// The ID of the RPC's span.
    id: u64,
    parent: Option<u64>,
    service: &'static str,
    method: &'static str,
    unix: Duration,
    began: Instant,
}

impl SampledRequest {
    /// The position of a new span inside the RPC's.
    fn child(&self, from: Instant, to: Instant) -> SpanPosition {
        let unix_ns =
            |at: Instant| (self.unix + (at.max(self.began) - self.began)).as_nanos() as u64;
        SpanPosition {
            trace: self.trace,
            id: runtime::seed(),
            parent: self.id,
            start_unix_ns: unix_ns(from),
            end_unix_ns: unix_ns(to),
        }
    }
}

/// A traced request and the times of the stages it has reached.
struct RequestTrace {
    request: SampledRequest,
    dequeued_at: Option<Instant>,
    /// The index of the request's log entry, or a later one. `None` if it has no entry or this
    /// member is not the leader.
    index: Option<Index>,
    synced_at: Option<Instant>,
    committed_at: Option<Instant>,
}

impl RequestTracer {
    /// # Errors
    /// A TLS file cannot be used.
    pub(crate) fn start(
        options: &TracingConfig,
        log: &Rc<Log>,
    ) -> Result<Rc<RequestTracer>, tls::SetupError> {
        let (layer, export) = SpanExportLayer::with_exporter(options, log)?;
        let export = Rc::new(export);
        task::spawn_local(Rc::clone(&export).run());
        Ok(Rc::new(RequestTracer {
            spans: Dispatch::new(Registry::default().with(layer)),
            export,
            rate: options.rate.into(),
            traced: RefCell::default(),
            log_end: Cell::default(),
        }))
    }

    /// Decides whether to trace a request. The client's `traceparent` header decides if present,
    /// and otherwise the sampling rate.
    pub(crate) fn sample(
        &self,
        headers: &impl Metadata,
        service: &'static str,
        method: &'static str,
    ) -> Option<SampledRequest> {
        let parent = TraceParent::from_headers(headers);
        let is_wanted = match parent {
            Some(parent) => parent.is_sampled,
            None => runtime::seed() % MILLION < self.rate,
        };
        if !is_wanted || self.traced.borrow().len() == TRACED_MAX {
            return None;
        }

        let trace = parent
            .map_or_else(|| u128::from_be_bytes(runtime::secure_random()), |parent| parent.trace);
        let unix = time::unix();
        let began = Instant::now();
        let id = runtime::seed();
        let parent = parent.map(|parent| parent.span);
        Some(SampledRequest { trace, id, parent, service, method, unix, began })
    }

    /// Starts tracing a request that is submitted to the node.
    pub(crate) fn track(&self, call_id: CallId, request: SampledRequest) {
        let traced = RequestTrace {
            request,
            dequeued_at: None,
            index: None,
            synced_at: None,
            committed_at: None,
        };
        self.traced.borrow_mut().insert(call_id, traced);
    }

    /// Updates all traced requests after a turn. `began` is the start of the turn, and `disk_done`
    /// is when the disk finished its last work for it.
    pub(crate) fn record_turn(&self, began: Instant, disk_done: Instant, node: &Node) {
        let raft = node.raft();
        let has_grown = self.log_end.replace(raft.last_index()) < raft.last_index();
        for traced in self.traced.borrow_mut().values_mut() {
            if traced.dequeued_at.is_none() {
                traced.dequeued_at = Some(began);
                // Entries proposed in this turn are at the end of the log and are synced
                // immediately.
                let is_in_log = has_grown || raft.last_index() > raft.committed();
                traced.index = (raft.is_leader() && is_in_log).then(|| raft.last_index());
            }

            let Some(index) = traced.index else { continue };
            if raft.first_unstable() > index {
                traced.synced_at.get_or_insert(disk_done);
            }
            if raft.committed() >= index {
                traced.committed_at.get_or_insert(disk_done);
            }
        }
    }

    /// Finishes a request's trace. `turn` lasts from the start of the turn that completed it until
    /// that turn had applied it. `code` is the gRPC status.
    pub(crate) fn finish(&self, call_id: CallId, message: &Bytes, turn: Range<Instant>, code: u8) {
        let Some(traced) = self.traced.borrow_mut().remove(&call_id) else { return };
        let request = traced.request;
        let Range { start: began, end: applied } = turn;
        let ended = Instant::now();
        let taken = traced.dequeued_at.unwrap_or(began);
        let committed = traced.committed_at.unwrap_or(began);
        // If a quorum was faster than the local disk, the request did not wait for the disk.
        let on_disk = traced.synced_at.filter(|at| *at <= committed).unwrap_or(taken);

        self.emit_call(&request, ended, code);
        let mut from = request.began;
        for (stage, end) in [
            ("queue", taken),
            ("disk", on_disk),
            ("quorum", committed),
            ("apply", applied),
            ("reply", ended),
        ] {
            if end > from {
                let at = request.child(from, end);
                with_default(&self.spans, || emit!(at, "stage", span.name = stage));
                from = end;
            }
        }
        self.emit_operation(&request, request.began..applied, message);
    }

    fn emit_call(&self, request: &SampledRequest, ended: Instant, code: u8) {
        let SampledRequest { id, parent, service, method, began, .. } = *request;
        let at = SpanPosition { id, parent: parent.unwrap_or(0), ..request.child(began, ended) };
        with_default(&self.spans, || {
            emit!(
                at,
                "call",
                span.name = format!("{service}/{method}"),
                span.is_server = true,
                span.has_failed = is_server_error(code),
                rpc.system = "grpc",
                rpc.service = service,
                rpc.method = method,
                rpc.grpc.status_code = code,
                rpc.response.status_code = CODE_NAMES.get(usize::from(code)).copied()
            );
        });
    }

    fn emit_operation(&self, request: &SampledRequest, during: Range<Instant>, message: &Bytes) {
        let at = request.child(during.start, during.end);
        with_default(&self.spans, || operations::emit_operation(at, request.method, message));
    }

    /// Sends the remaining spans.
    pub(crate) async fn close(&self) {
        self.export.flush().await;
    }
}

/// gRPC's names of its status codes.
const CODE_NAMES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// Whether OpenTelemetry's conventions count this status as an error of the server.
fn is_server_error(code: u8) -> bool {
    use norn_node::Code::{
        DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown,
    };
    [Unknown, DeadlineExceeded, Unimplemented, Internal, Unavailable, DataLoss]
        .map(|code| code as u8)
        .contains(&code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_traceparent() {
        let read = |text: &'static str| {
            let mut headers = http::HeaderMap::new();
            headers.insert("traceparent", http::HeaderValue::from_static(text));
            TraceParent::from_headers(&headers)
        };
        let parent = read("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01").unwrap();
        assert_eq!((parent.span, parent.is_sampled), (0xb7ad_6b71_6920_3331, true));
        assert_eq!(parent.trace, 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c);
        for text in ["", "00-1-2-01", "00-0af7651916cd43dd8448eb211c80319c-0000000000000000-01"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
