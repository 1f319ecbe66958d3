//! What a member with `--initial-cluster-state=auto` or `join` is waiting for, for its log, its
//! probes and its metrics.

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use crate::formats::prometheus::MetricsPage;
use crate::log::Log;
use crate::log::throttle::LogThrottle;
use crate::platform::runtime::time::Instant;

/// Every start waits briefly, which is not worth a warning.
const QUIET_TIME: Duration = Duration::from_secs(1);

pub(crate) struct WaitStatus {
    log: Rc<Log>,
    /// `None` once the member votes and serves clients.
    reason: RefCell<Option<String>>,
    started: Instant,
    throttle: LogThrottle,
}

impl WaitStatus {
    pub(crate) fn new(log: Rc<Log>) -> WaitStatus {
        let reason = RefCell::new(Some("opening the data directory".to_owned()));
        WaitStatus { log, reason, started: Instant::now(), throttle: LogThrottle::default() }
    }

    /// Records why the member waits, and logs it unless it has just done so.
    pub(crate) fn set(&self, reason: impl Display) {
        let reason = reason.to_string();
        if self.started.elapsed() >= QUIET_TIME && self.throttle.count("", &reason).is_some() {
            self.log.warn("waiting to serve", &[("reason", (&reason).into())]);
        }
        self.reason.replace(Some(reason));
    }

    pub(crate) fn clear(&self) {
        self.reason.take();
    }

    /// The line of a failed check in `/readyz`, if the member waits.
    pub(crate) fn probe_line(&self) -> Option<String> {
        self.reason.borrow().as_ref().map(|reason| format!("[-]membership failed: {reason}\n"))
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        let help =
            "Whether this member waits to bootstrap, to join or for a quorum, or was removed.";
        page.gauge("norn_member_waiting", help, self.reason.borrow().is_some().into());
    }
}
