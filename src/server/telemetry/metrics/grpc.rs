//! Per-method metrics of client calls. Only one thread uses them, so they need no atomics.

use std::collections::BTreeMap;

use crate::connections::messages::ServedRead;
use crate::platform::runtime::time::Instant;
use crate::prometheus::{Histogram, MetricsPage};
use crate::routes::{Labels, route_labels};

/// Maximum number of distinct client versions. Clients choose the label, so any further ones count
/// as `unknown`.
const VERSIONS_MAX: usize = 64;
/// Maximum length of a version label in bytes.
const VERSION_BYTES_MAX: usize = 64;

/// Header field with the version of the client's library.
pub(crate) const CLIENT_API_VERSION: &str = "client-api-version";

/// A call that has been counted as started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StartedCall {
    pub(crate) route: usize,
    /// When the call started, if its duration is measured.
    at: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
struct MethodCounters {
    started: u64,
    handled: [u64; CODES.len()],
    received: u64,
    sent: u64,
}

/// Call counts of one method.
pub(crate) struct CallCounts {
    pub(crate) labels: Labels,
    pub started: u64,
    pub ok: u64,
    pub failed: u64,
}

/// Stream failures, which are counted separately from the call's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamFailure {
    WatchReceive,
    LeaseReceive,
    LeaseSend,
}

#[derive(Debug)]
pub(crate) struct GrpcMetrics {
    routes: Vec<MethodCounters>,
    /// Durations by method. `None` unless `--metrics` is `extensive`.
    handling: Option<Vec<Histogram>>,
    sent_bytes: u64,
    received_bytes: u64,
    /// Calls by kind and by version of the client.
    clients: BTreeMap<(&'static str, String), u64>,
    stream_failures: BTreeMap<StreamFailure, u64>,
}

impl GrpcMetrics {
    pub(crate) fn new(is_extensive: bool) -> GrpcMetrics {
        let count = route_labels().len();
        let bounds = vec![0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
        let histograms = || (0..count).map(|_| Histogram::new(bounds.clone())).collect();
        GrpcMetrics {
            routes: vec![MethodCounters::default(); count],
            handling: is_extensive.then(histograms),
            sent_bytes: 0,
            received_bytes: 0,
            clients: BTreeMap::new(),
            stream_failures: BTreeMap::new(),
        }
    }

    pub(crate) fn record_started(&mut self, route: usize) -> StartedCall {
        self.routes[route].started += 1;
        StartedCall { route, at: self.handling.is_some().then(Instant::now) }
    }

    /// Counts a call by the version of its client.
    pub(crate) fn record_client_version(&mut self, is_stream: bool, version: &str) {
        let kind = if is_stream { "stream" } else { "unary" };
        let found = self.clients.iter_mut().find(|((known_kind, known_version), _)| {
            *known_kind == kind && known_version == version
        });
        if let Some((_, count)) = found {
            *count += 1;
            return;
        }

        let is_within_limits =
            self.clients.len() < VERSIONS_MAX && version.len() <= VERSION_BYTES_MAX;
        let version = if is_within_limits { version } else { "unknown" };
        *self.clients.entry((kind, version.to_owned())).or_default() += 1;
    }

    pub(crate) fn record_handled(&mut self, call: StartedCall, code: u8) {
        let code = usize::from(code).min(CODES.len() - 1);
        self.routes[call.route].handled[code] += 1;
        if let (Some(handling), Some(at)) = (&self.handling, call.at) {
            handling[call.route].observe(at.elapsed());
        }
    }

    /// Records a unary call that was served on an I/O thread.
    pub(crate) fn record_served_read(&mut self, route: usize, call: &ServedRead) {
        let started = StartedCall { route, at: self.handling.is_some().then_some(call.asked_at) };
        self.routes[route].started += 1;

        let version = call.head.get(CLIENT_API_VERSION.as_bytes());
        let version = version.and_then(|version| std::str::from_utf8(version).ok());
        self.record_client_version(false, version.unwrap_or("unknown"));

        self.record_received(route, call.question.len());
        self.record_handled(
            started,
            call.answer.as_ref().map_or_else(|error| error.code() as u8, |_| 0),
        );
        if let Ok(length) = &call.answer {
            self.record_sent(route, *length);
        }
    }

    pub(crate) fn record_received(&mut self, route: usize, bytes: usize) {
        self.routes[route].received += 1;
        self.received_bytes += bytes as u64;
    }

    pub(crate) fn record_sent(&mut self, route: usize, bytes: usize) {
        self.routes[route].sent += 1;
        self.sent_bytes += bytes as u64;
    }

    pub(crate) fn stream_failed(&mut self, failure: StreamFailure) {
        *self.stream_failures.entry(failure).or_default() += 1;
    }

    /// Returns the counts of all methods that have been called.
    pub(crate) fn call_counts(&self) -> impl Iterator<Item = CallCounts> {
        let called = route_labels().zip(&self.routes).filter(|(_, route)| route.started > 0);
        called.map(|(labels, route)| CallCounts {
            labels,
            started: route.started,
            ok: route.handled[0],
            failed: route.handled[1..].iter().sum(),
        })
    }

    /// The methods to export. Lock and election methods appear after their first call, and all
    /// others from the start. etcd does the same because it registers those services later.
    fn exported_methods(&self) -> impl Iterator<Item = (Labels, &MethodCounters, usize)> {
        let all = route_labels().zip(&self.routes).enumerate();
        all.filter_map(|(at, (labels, route))| {
            let is_late = labels.service.starts_with("v3");
            (!is_late || route.started > 0).then_some((labels, route, at))
        })
    }

    pub(super) fn write(&self, page: &mut MetricsPage) {
        page.counter(
            "etcd_network_client_grpc_sent_bytes_total",
            "The total number of bytes sent to grpc clients.",
            self.sent_bytes,
        );
        page.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "The total number of bytes received from grpc clients.",
            self.received_bytes,
        );

        let mut clients = page.counters(
            "etcd_server_client_requests_total",
            "The total number of client requests per client version.",
        );
        for ((kind, version), count) in &self.clients {
            clients.sample(&[("client_api_version", version), ("type", kind)], *count as f64);
        }
        drop(clients);

        let mut failures = page.counters(
            "etcd_network_server_stream_failures_total",
            "The total number of stream failures from the local server.",
        );
        for (failure, count) in &self.stream_failures {
            let (api, kind) = match failure {
                StreamFailure::WatchReceive => ("watch", "receive"),
                StreamFailure::LeaseReceive => ("lease-keepalive", "receive"),
                StreamFailure::LeaseSend => ("lease-keepalive", "send"),
            };
            failures.sample(&[("API", api), ("Type", kind)], *count as f64);
        }
        drop(failures);

        self.write_calls(page);
    }

    fn write_calls(&self, page: &mut MetricsPage) {
        let mut each = |name, help, count: fn(&MethodCounters) -> u64| {
            let mut family = page.counters(name, help);
            for (labels, route, _) in self.exported_methods() {
                family.sample(&label_pairs(&labels), count(route) as f64);
            }
        };
        each("grpc_server_started_total", "Total number of RPCs started on the server.", |route| {
            route.started
        });
        each(
            "grpc_server_msg_received_total",
            "Total number of RPC stream messages received on the server.",
            |route| route.received,
        );
        each(
            "grpc_server_msg_sent_total",
            "Total number of gRPC stream messages sent by the server.",
            |route| route.sent,
        );

        let mut handled = page.counters(
            "grpc_server_handled_total",
            "Total number of RPCs completed on the server, regardless of success or failure.",
        );
        for (labels, route, _) in self.exported_methods() {
            for (code, count) in CODES.iter().zip(route.handled) {
                let [method, service, kind] = label_pairs(&labels);
                handled.sample(&[("grpc_code", code), method, service, kind], count as f64);
            }
        }
        drop(handled);

        if let Some(handling) = &self.handling {
            let mut family = page.histograms(
                "grpc_server_handling_seconds",
                "Histogram of response latency (seconds) of gRPC that had been application-level \
                 handled by the server.",
            );
            for (labels, _, at) in self.exported_methods() {
                family.histogram(&label_pairs(&labels), &handling[at]);
            }
        }
    }
}

fn label_pairs(labels: &Labels) -> [(&'static str, &'static str); 3] {
    [("grpc_method", labels.method), ("grpc_service", labels.service), ("grpc_type", labels.kind)]
}

const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_version_labels_are_bounded() {
        let mut metrics = GrpcMetrics::new(false);
        for version in 0..10_000 {
            metrics.record_client_version(version % 2 == 0, &version.to_string());
        }
        metrics.record_client_version(true, &"x".repeat(1 << 20));
        assert!(metrics.clients.len() <= VERSIONS_MAX + 2);
        assert_eq!(metrics.clients.values().sum::<u64>(), 10_001);
    }
}
