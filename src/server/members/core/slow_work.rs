//! Slow-operation log lines, worded as in etcd because operators search for them.

use std::time::Duration;

use norn_node::{Error, Token};

use super::Core;
use super::request_text::request_text;
use crate::connections::grpc_methods::{ROUTES, Route};
use crate::log::Level;
use crate::machine::runtime::time;
use crate::telemetry::metrics::Asked;

/// A WAL sync that takes longer than this indicates disk trouble.
const SYNC_MAX: Duration = Duration::from_secs(1);

/// Durations above which an operation is logged as slow.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    pub(super) apply: Duration,
    pub(super) request: Duration,
}

impl Core {
    /// Logs slow work after a turn. `apply` is the time per applied request, and `completed` lists
    /// the calls that the turn completed.
    pub(super) fn tell_slow_turn(
        &self,
        apply: Option<Duration>,
        ended: &[(Token, Asked, Option<Error>)],
    ) {
        if let Some(took) = apply.filter(|took| *took > self.patience.apply) {
            let (took, expected) =
                (norn_go::duration(took), norn_go::duration(self.patience.apply));
            // If several requests were applied together, it is unknown which of them took the time.
            let request = match ended {
                [(_, asked, _)] => request_text(asked.method(), asked.body()),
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
        if let Some(took) = self.disk_metrics.slow_sync(SYNC_MAX) {
            let (took, expected) = (norn_go::duration(took), norn_go::duration(SYNC_MAX));
            let fields = [("took", (&took).into()), ("expected-duration", (&expected).into())];
            self.log.warn("slow fdatasync", &fields);
        }
    }

    /// Logs a request if it was slow, or if the log level is debug.
    pub(super) fn tell_request(&self, asked: &Asked, is_ok: bool) {
        let took = asked.took();
        let level = if took > self.patience.request { Level::Warn } else { Level::Debug };
        if !self.log.is_on(level) {
            return;
        }
        let began = norn_go::timestamp(time::unix().saturating_sub(took));
        let route = ROUTES.iter().find(|route| route.3 == Route::Unary(asked.method()));
        let name = match route {
            Some((service, method, ..)) => format!("/{service}/{method}"),
            None => format!("{:?}", asked.method()),
        };
        let (took, content) = (norn_go::duration(took), request_text(asked.method(), asked.body()));
        let fields = [
            ("start time", (&began).into()),
            ("time spent", (&took).into()),
            ("response type", (&name).into()),
            ("request size", asked.bytes().into()),
            ("request content", (&content).into()),
            ("success", is_ok.into()),
        ];
        self.log.line(level, None, "request stats", &fields);
    }
}
