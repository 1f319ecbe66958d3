//! What a member with `--initial-cluster-state=auto` or `join` is waiting for, for its log, its
//! probes and its metrics.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use crate::formats::prometheus::MetricsPage;
use crate::log::Log;
use crate::log::throttle::LogThrottle;
use crate::platform::runtime::time::Instant;

/// Every start passes through a few short waits. One is logged when it has lasted longer than an
/// election, or when they have taken long together.
const QUIET_TIME: Duration = Duration::from_secs(2);
const TOTAL_QUIET_TIME: Duration = Duration::from_secs(10);

pub(crate) struct WaitStatus {
    log: Rc<Log>,
    /// `None` once the member votes and serves clients.
    reason: RefCell<Option<String>>,
    started: Instant,
    /// When the reason last changed in more than its details.
    changed: Cell<Instant>,
    throttle: LogThrottle,
}

impl WaitStatus {
    pub(crate) fn new(log: Rc<Log>) -> WaitStatus {
        let reason = RefCell::new(Some("opening the data directory".to_owned()));
        let (started, throttle) = (Instant::now(), LogThrottle::default());
        WaitStatus { log, reason, started, changed: started.into(), throttle }
    }

    /// Records why the member waits, and logs it unless it has just done so.
    pub(crate) fn set(&self, reason: impl Display) {
        let reason = reason.to_string();
        let topic = |text: &str| text.split([':', '(']).next().map(str::to_owned);
        if self.reason.borrow().as_deref().and_then(topic) != topic(&reason) {
            self.changed.set(Instant::now());
        }
        let is_long = self.changed.get().elapsed() >= QUIET_TIME
            || self.started.elapsed() >= TOTAL_QUIET_TIME;
        if is_long && self.throttle.count("", &reason).is_some() {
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

    /// A member without a status never waits.
    pub(crate) fn write_metrics(status: Option<&WaitStatus>, page: &mut MetricsPage) {
        let is_waiting = status.is_some_and(|status| status.reason.borrow().is_some());
        let help =
            "Whether this member waits to bootstrap, to join or for a quorum, or was removed.";
        page.gauge("norn_member_waiting", help, is_waiting.into());
    }
}
