//! The memory budget: one limit on what the member holds for all of its clients, and the metrics
//! and log lines that show when the budget slows a client down.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use norn_knobs::Knob;

use crate::log::Log;
use crate::platform::runtime::sync::{Notify, Semaphore};
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{task, time};
use crate::prometheus::MetricsPage;

/// Bytes that a connection may always hold. Its small calls therefore never wait for memory.
pub(super) const SHARE_MIN: Knob<usize> = Knob::new(128 << 10, 200..=2_000);
/// Upper limit of a share. More memory would not make a client faster, even on a link with 10
/// Gbit/s and a round trip of 200 ms.
const SHARE_MAX: Knob<usize> = Knob::new(256 << 20, 2_000..=20_000);
/// Interval at which each [`Action`] is logged, except the closing of a connection.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the default budget is derived again. Kubernetes can resize a running pod.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(10);

/// What memory is held for. Each use has its own share and queue, so a client that leaves a stream
/// unread can still make calls, and a request never waits for its own response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// Open streams, with their headers.
    Streams,
    /// Data that flow control has let in, and that no handler has read.
    Unread,
    /// Request messages that are arriving, for as long as their clients take.
    Uploads,
    /// Complete request messages until their calls complete.
    Requests,
    /// Whole responses until they are sent.
    Responses,
    /// Chunks of large responses.
    Streaming,
    Sorts,
    Watchers,
    /// Responses of watches, which the node limits, and of observers of an election.
    Events,
}

pub(super) const USES: [&str; 9] = [
    "streams",
    "unread",
    "uploads",
    "requests",
    "responses",
    "streaming",
    "sorts",
    "watchers",
    "events",
];

/// What the budget does to a connection, from the mildest to the harshest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Wait,
    Throttle,
    LimitStreams,
    Reject,
    Close,
}

/// The metric label and the log message of each action.
const ACTIONS: [(&str, &str); 5] = [
    ("wait", "a call waits, because its connection has used its share of --memory-budget"),
    ("throttle", "throttled a connection that has used its share of --memory-budget"),
    ("limit_streams", "a connection cannot open more streams within its share of --memory-budget"),
    ("reject", "rejected a stream or a watch because --memory-budget is exhausted"),
    ("close", "closed a stalled connection because --memory-budget is exhausted"),
];

/// One counter for each use.
#[derive(Debug, Default)]
pub(super) struct Totals(pub(super) [AtomicUsize; USES.len()]);

impl Totals {
    pub(super) fn of(&self, what: Use) -> usize {
        self.0[what as usize].load(Relaxed)
    }

    pub(super) fn sum(&self) -> usize {
        self.0.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }
}

/// One lock for each use. A lock is granted in the order in which it was requested.
pub(super) fn queues() -> [Semaphore; USES.len()] {
    std::array::from_fn(|_| Semaphore::new(1))
}

/// How often an action was taken, and when it was last logged.
#[derive(Debug, Default)]
struct ActionRecord {
    count: AtomicU64,
    logged_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    limit: AtomicUsize,
    /// `--max-concurrent-streams`.
    pub(super) streams_max: u32,
    pub(super) used: Totals,
    /// The queues of the connections that wait for the memory of others.
    pub(super) queues: [Semaphore; USES.len()],
    /// The number of connections in each queue.
    pub(super) queued: Totals,
    pub(super) released: Notify,
    pub(super) log: Option<Log>,
    actions: [ActionRecord; ACTIONS.len()],
}

impl MemoryBudget {
    pub(crate) fn new(limit: usize, streams_max: u32, log: Option<Log>) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            limit: AtomicUsize::new(limit),
            streams_max,
            used: Totals::default(),
            queues: queues(),
            queued: Totals::default(),
            released: Notify::new(),
            log,
            actions: Default::default(),
        })
    }

    pub(super) fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// Keeps the limit at what `current_limit` returns, for as long as the budget exists.
    pub(crate) fn follow(self: &Arc<Self>, current_limit: impl Fn() -> usize + 'static) {
        let budget = Arc::downgrade(self);

        task::spawn_local(async move {
            loop {
                time::sleep(FOLLOW_INTERVAL).await;
                let Some(budget) = budget.upgrade() else { return };
                budget.set_limit(current_limit());
            }
        });
    }

    /// Changes the limit. Memory that is held beyond a lower one makes new reservations wait.
    pub(super) fn set_limit(&self, bytes: usize) {
        if self.limit.swap(bytes, Relaxed) == bytes {
            return;
        }

        if let Some(log) = &self.log {
            let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
            log.info("the memory budget follows a new memory limit", &[("bytes", bytes.into())]);
        }
    }

    pub(crate) fn free(&self) -> usize {
        self.limit().saturating_sub(self.used.sum())
    }

    /// What one connection may hold for one use.
    pub(super) fn share(&self) -> usize {
        (self.free() / 2).min(SHARE_MAX.get()).max(SHARE_MIN.get())
    }

    /// Whether so little is free that even a connection's oldest response waits.
    pub(super) fn is_low(&self) -> bool {
        self.free() < self.limit() / 4
    }

    /// Whether memory can be spent on work that no client waits for.
    pub(crate) fn is_mostly_free(&self) -> bool {
        self.free() > self.limit() / 2
    }

    /// Whether other clients need what one client holds: little is free, or they wait for memory of
    /// the same use.
    pub(super) fn needs(&self, held: &Totals) -> bool {
        let mut uses = self.queued.0.iter().zip(&held.0);
        self.is_low()
            || uses.any(|(queued, held)| queued.load(Relaxed) > 0 && held.load(Relaxed) > 0)
    }

    /// Whether so much streamed data is unsent that streams must buffer less. One stream alone
    /// never holds an eighth of the budget.
    pub(crate) fn has_many_stalled_streams(&self) -> bool {
        self.used.of(Use::Streaming) + self.used.of(Use::Events) > self.limit() / 8
    }

    pub(super) fn count(&self, action: Action) {
        self.actions[action as usize].count.fetch_add(1, Relaxed);
    }

    /// Counts an action, and logs it unless the same action was logged recently.
    pub(super) fn report(&self, action: Action, what: Use, remote: Option<SocketAddr>) {
        self.count(action);

        let Some(log) = &self.log else { return };
        let record = &self.actions[action as usize];
        let mut logged_at = record.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if action != Action::Close && logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }
        *logged_at = Some(Instant::now());

        let remote = remote.map(|remote| remote.to_string()).unwrap_or_default();
        let used = format!("{} of {}", self.used.sum(), self.limit());
        let fields = [
            ("remote", (&remote).into()),
            ("use", USES[what as usize].into()),
            ("used-bytes", (&used).into()),
        ];
        let (_, message) = ACTIONS[action as usize];
        log.warn(message, &fields);
    }

    pub(crate) fn write_metrics(&self, page: &mut MetricsPage) {
        let help = "The limit on memory that is held for clients.";
        page.gauge("norn_memory_budget_bytes", help, self.limit() as f64);

        let help = "Memory that is held for clients.";
        let mut family = page.gauges("norn_memory_budget_used_bytes", help);
        for (name, bytes) in USES.iter().zip(&self.used.0) {
            family.sample(&[("use", name)], bytes.load(Relaxed) as f64);
        }
        drop(family);

        let help = "Times that a connection was slowed down, rejected or closed for its memory.";
        let mut family = page.counters("norn_memory_budget_backpressure_total", help);
        for ((name, _), record) in ACTIONS.iter().zip(&self.actions) {
            family.sample(&[("action", name)], record.count.load(Relaxed) as f64);
        }
    }
}
