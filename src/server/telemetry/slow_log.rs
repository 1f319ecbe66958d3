//! Slow-operation log lines, worded as in etcd because operators search for them.

mod request_text;

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use norn_node::Method;

use self::request_text::{count_operations, describe_request};
use crate::config::MemberConfig;
use crate::connections::response_count::{deleted_count, has_succeeded, range_count};
use crate::log::{AdmittedLine, Level, Log};
use crate::platform::runtime::time;
use crate::routes::{METHODS, Route};
use crate::telemetry::metrics::{DiskMetrics, RequestInfo};

/// A WAL sync that takes longer than this indicates disk trouble.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(1);

const REQUEST_STATS: &str = "request stats";

/// Logs operations that take longer than their threshold.
pub(crate) struct SlowLog {
    log: Rc<Log>,
    apply_threshold: Duration,
    request_threshold: Duration,
}

/// What the log says about a response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ResponseStats {
    pub(crate) bytes: usize,
    /// Number of keys in the range, or of deleted keys.
    pub(crate) count: i64,
    /// Whether the comparisons of a transaction held.
    pub(crate) succeeded: bool,
}

impl ResponseStats {
    pub(crate) fn of(method: Method, response: &[u8]) -> ResponseStats {
        let count = match method {
            Method::Range => range_count(response),
            Method::DeleteRange => deleted_count(response),
            _ => 0,
        };
        let succeeded = method == Method::Txn && has_succeeded(response);
        ResponseStats { bytes: response.len(), count, succeeded }
    }
}

/// The fields of a `request stats` line.
struct RequestStats {
    took: Duration,
    remote: Option<SocketAddr>,
    name: String,
    request_count: i64,
    request_bytes: i64,
    content: String,
    /// `None`: the request failed.
    response: Option<ResponseStats>,
}

impl SlowLog {
    pub(crate) fn new(log: Rc<Log>, config: &MemberConfig) -> SlowLog {
        SlowLog {
            log,
            apply_threshold: Duration::from_millis(config.warning_apply_ms),
            request_threshold: Duration::from_millis(config.warning_request_ms),
        }
    }

    /// The duration from which a request is logged.
    pub(crate) fn threshold(&self) -> Duration {
        if self.log.is_enabled(Level::Debug) { Duration::ZERO } else { self.request_threshold }
    }

    /// Logs slow work after a turn. `apply` is the time per applied request, and `completed` lists
    /// the calls that the turn completed.
    pub(crate) fn log_turn<'a>(
        &self,
        apply: Option<Duration>,
        mut completed: impl ExactSizeIterator<Item = &'a RequestInfo>,
        disk: &DiskMetrics,
    ) {
        if let Some(took) = apply.filter(|took| *took > self.apply_threshold) {
            let took = norn_go::format_duration(took);
            let expected = norn_go::format_duration(self.apply_threshold);
            // If several requests were applied together, it is unknown which of them took the time.
            let request = match (completed.len(), completed.next()) {
                (1, Some(info)) => describe_request(info.method(), info.body()),
                (0, _) => "from another member, or the cluster's own".to_owned(),
                (count, _) => format!("one of {count}"),
            };
            let fields = [
                ("took", (&took).into()),
                ("expected-duration", (&expected).into()),
                ("request", (&request).into()),
            ];
            if let Some(line) = self.log.admit(Level::Warn, "apply request took too long") {
                line.write(None, &fields);
            }
        }

        if let Some(took) = disk.take_slow_sync(SLOW_SYNC_THRESHOLD) {
            let took = norn_go::format_duration(took);
            let expected = norn_go::format_duration(SLOW_SYNC_THRESHOLD);
            let fields = [("took", (&took).into()), ("expected-duration", (&expected).into())];
            self.log.warn("slow fdatasync", &fields);
        }
    }

    /// Logs a request to the node if it was slow, or if the log level is debug. `response` is
    /// `None` if it failed.
    pub(crate) fn log_request(&self, info: &RequestInfo, response: Option<ResponseStats>) {
        self.log_request_that_took(info.elapsed(), info, response);
    }

    pub(crate) fn log_request_that_took(
        &self,
        took: Duration,
        info: &RequestInfo,
        response: Option<ResponseStats>,
    ) {
        let Some(level) = self.request_log_level(took) else { return };
        let method = info.method();
        let body = info.body();
        let route = METHODS.iter().position(|known| known.route == Route::Unary(method));
        // Other methods are steps of an RPC that has its own line.
        let Some(route) = route else { return };
        let Some(line) = self.log.admit(level, REQUEST_STATS) else { return };

        let stats = RequestStats {
            took,
            remote: info.remote(),
            name: METHODS[route].path(),
            request_count: count_operations(
                method,
                body,
                response.is_some_and(|response| response.succeeded),
            ),
            request_bytes: info.bytes(),
            content: describe_request(method, body),
            response,
        };
        stats.write(line);
    }

    /// Like [`log_request`](Self::log_request), for an RPC that a task serves, such as
    /// Authenticate. `route` is its index in [`METHODS`].
    pub(crate) fn log_composite_request(
        &self,
        route: usize,
        remote: Option<SocketAddr>,
        took: Duration,
        request_bytes: usize,
        response_bytes: Option<usize>,
    ) {
        let Some(level) = self.request_log_level(took) else { return };
        let Some(line) = self.log.admit(level, REQUEST_STATS) else { return };
        let stats = RequestStats {
            took,
            remote,
            name: METHODS[route].path(),
            request_count: 0,
            request_bytes: i64::try_from(request_bytes).unwrap_or(i64::MAX),
            content: String::new(),
            response: response_bytes.map(|bytes| ResponseStats { bytes, ..Default::default() }),
        };
        stats.write(line);
    }

    fn request_log_level(&self, took: Duration) -> Option<Level> {
        let is_slow = took > self.request_threshold;
        let level = if is_slow { Level::Warn } else { Level::Debug };
        self.log.is_enabled(level).then_some(level)
    }
}

impl RequestStats {
    fn write(&self, line: AdmittedLine<'_>) {
        let began = norn_go::timestamp(time::unix().saturating_sub(self.took));
        let took = norn_go::format_duration(self.took);
        let remote = self.remote.map(|remote| remote.to_string()).unwrap_or_default();
        let response = self.response.unwrap_or_default();
        let fields = [
            ("start time", (&began).into()),
            ("time spent", (&took).into()),
            ("remote", (&remote).into()),
            ("response type", (&self.name).into()),
            ("request count", self.request_count.into()),
            ("request size", self.request_bytes.into()),
            ("response count", response.count.into()),
            ("response size", i64::try_from(response.bytes).unwrap_or(i64::MAX).into()),
            ("request content", (&self.content).into()),
            ("success", self.response.is_some().into()),
        ];
        line.write(None, &fields);
    }
}
