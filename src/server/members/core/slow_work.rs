//! Slow-operation log lines, worded as in etcd because operators search for them.

use std::time::Duration;

use norn_node::{CallId, Error};

use super::Core;
use super::request_text::describe_request;
use crate::connections::grpc_methods::{ROUTES, Route};
use crate::log::Level;
use crate::machine::runtime::time;
use crate::telemetry::metrics::RequestInfo;

/// A WAL sync that takes longer than this indicates disk trouble.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(1);

/// Durations above which an operation is logged as slow.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowLogThresholds {
    pub(super) apply: Duration,
    pub(super) request: Duration,
}

impl Core {
    /// Logs slow work after a turn. `apply` is the time per applied request, and `completed` lists
    /// the calls that the turn completed.
    pub(super) fn log_slow_turn(
        &self,
        apply: Option<Duration>,
        completed: &[(CallId, RequestInfo, Option<Error>)],
    ) {
        if let Some(took) = apply.filter(|took| *took > self.slow_log_thresholds.apply) {
            let (took, expected) = (
                norn_go::format_duration(took),
                norn_go::format_duration(self.slow_log_thresholds.apply),
            );
            // If several requests were applied together, it is unknown which of them took the time.
            let request = match completed {
                [(_, info, _)] => describe_request(info.method(), info.body()),
                [] => "from another member, or the cluster's own".to_owned(),
                several => format!("one of {}", several.len()),
            };
            let fields = [
                ("took", (&took).into()),
                ("expected-duration", (&expected).into()),
                ("request", (&request).into()),
            ];
            self.log.warn("apply request took too long", &fields);
        }
        if let Some(took) = self.disk_metrics.take_slow_sync(SLOW_SYNC_THRESHOLD) {
            let (took, expected) =
                (norn_go::format_duration(took), norn_go::format_duration(SLOW_SYNC_THRESHOLD));
            let fields = [("took", (&took).into()), ("expected-duration", (&expected).into())];
            self.log.warn("slow fdatasync", &fields);
        }
    }

    /// Logs a request if it was slow, or if the log level is debug.
    pub(super) fn log_request(&self, info: &RequestInfo, is_ok: bool) {
        let took = info.elapsed();
        let level =
            if took > self.slow_log_thresholds.request { Level::Warn } else { Level::Debug };
        if !self.log.is_enabled(level) {
            return;
        }
        let began = norn_go::timestamp(time::unix().saturating_sub(took));
        let route = ROUTES.iter().find(|route| route.3 == Route::Unary(info.method()));
        let name = match route {
            Some((service, method, ..)) => format!("/{service}/{method}"),
            None => format!("{:?}", info.method()),
        };
        let (took, content) =
            (norn_go::format_duration(took), describe_request(info.method(), info.body()));
        let fields = [
            ("start time", (&began).into()),
            ("time spent", (&took).into()),
            ("response type", (&name).into()),
            ("request size", info.bytes().into()),
            ("request content", (&content).into()),
            ("success", is_ok.into()),
        ];
        self.log.line(level, None, "request stats", &fields);
    }
}
