//! What a member is waiting for and what its operator should do, for its log, its probes, its
//! metrics and `nornctl diagnose`.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use norn_membership::{Advice, Remedy};

use crate::log::Log;
use crate::log::throttle::LogThrottle;
use crate::platform::runtime::time::{self, Instant};
use crate::prometheus::MetricsPage;

/// Every start passes through a few short waits. One is logged when it has lasted longer than an
/// election, or when they have taken long together.
const QUIET_TIME: Duration = Duration::from_secs(2);
const TOTAL_QUIET_TIME: Duration = Duration::from_secs(10);

pub(crate) struct WaitStatus {
    log: Rc<Log>,
    name: String,
    /// Why a member with `auto` or `join` serves no clients. `None` once it votes and serves them.
    reason: RefCell<Option<Advice>>,
    /// What is wrong with the cluster of a running member.
    finding: RefCell<Option<Advice>>,
    /// Whether `--initial-root-password-file` has yet to take effect.
    pub(crate) awaits_authentication: Cell<bool>,
    /// The number of entries in `--initial-cluster` that the cluster has never had as members.
    pub(crate) missing_members: Cell<usize>,
    /// The number of other clusters that may have clients of this one.
    pub(crate) other_clusters: Cell<usize>,
    started: Instant,
    /// When the reason last changed in more than its details.
    changed: Cell<Instant>,
    throttle: LogThrottle,
}

impl WaitStatus {
    /// The status of the member `name`, which does not wait yet.
    pub(crate) fn new(log: Rc<Log>, name: &str) -> WaitStatus {
        let started = Instant::now();

        WaitStatus {
            log,
            name: name.to_owned(),
            reason: RefCell::new(None),
            finding: RefCell::new(None),
            awaits_authentication: Cell::new(false),
            missing_members: Cell::new(0),
            other_clusters: Cell::new(0),
            started,
            changed: Cell::new(started),
            throttle: LogThrottle::default(),
        }
    }

    /// Records a wait that needs no operator, or whose reason says all that is known.
    pub(crate) fn set(&self, reason: impl Display) {
        self.advise(Advice::wait(&self.name, reason));
    }

    /// Records why the member waits, and logs it unless it has just done so.
    pub(crate) fn advise(&self, advice: Advice) {
        let topic = |advice: &Advice| advice.finding.split([':', '(']).next().map(str::to_owned);
        if self.reason.borrow().as_ref().and_then(topic) != topic(&advice) {
            self.changed.set(Instant::now());
        }

        let is_long = self.changed.get().elapsed() >= QUIET_TIME
            || self.started.elapsed() >= TOTAL_QUIET_TIME;
        let reason = advice.to_string();
        if is_long && self.throttle.count("", &reason).is_some() {
            self.log.warn("waiting to serve", &[("reason", (&reason).into())]);
        }

        self.reason.replace(Some(advice));
    }

    /// Records that the member waits for a leader, with the finding on that if there is one.
    pub(crate) fn wait_for_leader(&self) {
        let finding = self.finding.borrow().clone();
        self.advise(finding.unwrap_or_else(|| Advice::wait(&self.name, "looking for a leader")));
    }

    pub(crate) fn clear(&self) {
        self.reason.take();
    }

    /// Records what is wrong with the cluster, and logs it unless it has just done so.
    pub(crate) fn set_finding(&self, finding: Option<Advice>) {
        // A member that waits logs the finding as its reason.
        let is_waiting = self.reason.borrow().is_some();

        if let Some(advice) = finding.as_ref().filter(|_| !is_waiting)
            && self.throttle.count(advice.remedy.code(), &advice.finding).is_some()
        {
            let fields =
                [("reason", (&advice.finding).into()), ("remedy", (&advice.instruction).into())];
            match advice.remedy {
                Remedy::ChooseCluster => self.log.error("two clusters have met", &fields),
                Remedy::CorrectFlags => self.log.warn("cannot ask a peer", &fields),
                _ => self.log.warn("this member has no leader", &fields),
            }
        }

        self.finding.replace(finding);
    }

    /// What the member waits for, without the remedy.
    pub(crate) fn reason(&self) -> String {
        self.reason.borrow().as_ref().map(|advice| advice.finding.clone()).unwrap_or_default()
    }

    /// The body of `/norn/advice`.
    pub(crate) fn advice_json(&self) -> String {
        let advice = self.reason.borrow().clone().or_else(|| self.finding.borrow().clone());
        serde_json::to_string(&advice).expect("plain data has a JSON form") + "\n"
    }

    /// The line of a failed check in `/readyz`, if the member must not get clients yet.
    pub(crate) fn probe_line(&self) -> Option<String> {
        if let Some(reason) = &*self.reason.borrow() {
            return Some(format!("[-]membership failed: {reason}\n"));
        }

        let line = "[-]authentication failed: it is not enabled yet\n";
        self.awaits_authentication.get().then(|| line.to_owned())
    }

    /// The line with which `/readyz` explains that another check has failed.
    pub(crate) fn finding_line(&self) -> Option<String> {
        self.finding.borrow().as_ref().map(|finding| format!("[-]cluster failed: {finding}\n"))
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        let is_waiting = self.reason.borrow().is_some();
        let help =
            "Whether this member waits to bootstrap, to join or for a quorum, or was removed.";
        page.gauge("norn_member_waiting", help, is_waiting.into());

        let help = "Other clusters that this member has just met, and that may have its clients.";
        page.gauge("norn_other_clusters", help, self.other_clusters.get() as f64);

        let help = "Entries of --initial-cluster that the cluster has never had as members.";
        page.gauge("norn_listed_members_missing", help, self.missing_members.get() as f64);

        let help = "The Unix time by this member's clock.";
        page.gauge("norn_time_seconds", help, time::unix().as_secs_f64());
    }
}
