//! The memory that is held for one connection.
//!
//! For each [`Use`] a connection may hold half of what is free, its *share*. So the heaviest
//! connection waits first, and memory remains for the others. A connection that holds next to
//! nothing may also draw on a *reserve*, so that a message of any size can proceed, and no use can
//! block another.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use norn_knobs::Knob;

use super::budget::{Action, MemoryBudget, SHARE_MIN, Totals, USES, Use, queues};
use super::stall::StallDetector;
use crate::platform::runtime::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use crate::platform::runtime::{self, time};

/// What is reserved for one read of the store: the largest value of the default configuration.
pub(crate) const READ_BYTES: Knob<usize> = Knob::new(2 << 20, 100..=2_000);
/// The reserve of each use is this fraction of the budget.
const RESERVE_DIVISOR: usize = 6;
/// Size from which a buffer gets a charge of its own, which costs an allocation. The estimate for a
/// stream covers smaller buffers.
const CHARGED_BYTES_MIN: Knob<usize> = Knob::new(1 << 10, 1..=64);
/// Interval at which a connection that is over its share checks whether the share has grown. Waking
/// all such connections at each release would cost more than the requests that release the memory.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Account {
    pub(super) budget: Arc<MemoryBudget>,
    pub(crate) remote: Option<SocketAddr>,
    pub(super) held: Totals,
    /// Is notified when the connection releases memory.
    released: Notify,
    /// Number of the connection's tasks that wait for memory.
    pub(super) waiting: AtomicUsize,
    /// For each use, the order in which the connection's reservations are served.
    queues: [Semaphore; USES.len()],
    /// The same for further chunks of responses that have begun.
    next_chunk_queue: Semaphore,
    /// The connection's oldest large response holds the only permit.
    oldest_response: Arc<Semaphore>,
    /// The bytes of [`Use::Responses`] that are reserved for calls that have yet to run.
    promised: AtomicUsize,
    /// Number of requests that have their memory, and wait for the client's data.
    pub(super) uploads: AtomicUsize,
    /// Number of the connection's responses that a compaction waits for.
    pub(crate) blocked_compactions: AtomicUsize,
    /// The progress of the HTTP/2 connection, and the bytes that were counted as progress. Both are
    /// kept here so that they outlive a migration to another thread.
    pub(super) stall: Mutex<StallDetector>,
    pub(super) transferred: AtomicU64,
    pub(super) is_evicted: AtomicBool,
}

/// The first position in one of a connection's queues.
pub(crate) struct Turn<'a> {
    account: &'a Arc<Account>,
    what: Use,
    _permit: SemaphorePermit<'a>,
}

impl Account {
    pub(crate) fn open(budget: &Arc<MemoryBudget>, remote: Option<SocketAddr>) -> Arc<Account> {
        Arc::new(Account {
            budget: Arc::clone(budget),
            remote,
            held: Totals::default(),
            released: Notify::new(),
            waiting: AtomicUsize::new(0),
            queues: queues(),
            next_chunk_queue: Semaphore::new(1),
            oldest_response: Arc::new(Semaphore::new(1)),
            promised: AtomicUsize::new(0),
            uploads: AtomicUsize::new(0),
            blocked_compactions: AtomicUsize::new(0),
            stall: Mutex::default(),
            transferred: AtomicU64::new(0),
            is_evicted: AtomicBool::new(false),
        })
    }

    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    pub(super) fn report(&self, action: Action, what: Use) {
        self.budget.report(action, what, self.remote);
    }

    /// Whether the connection's responses are within its share, with this many more bytes.
    /// Responses that are only promised do not count, or a call would wait for its own response.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        let held = self.held.of(Use::Responses).saturating_sub(self.promised.load(Relaxed)) + bytes;
        held <= SHARE_MIN.get() || held <= self.budget.share()
    }

    /// Waits until the connection may start a call. The call's response is either small or has a
    /// reservation of its own.
    pub(crate) async fn wait_to_start_call(&self) {
        self.report(Action::Wait, Use::Responses);
        let _waiting = Counted::new(&self.waiting);
        wait_until(&self.released, || self.fits(0)).await;
    }

    /// Whether a large response may read a chunk while earlier ones are unsent.
    pub(crate) fn may_read_ahead(&self) -> bool {
        self.held.of(Use::Streaming) <= self.budget.share() / 2
    }

    /// Whether the connection may create a watcher. Watchers do not end by themselves, so a client
    /// cannot wait for their memory, and only the memory of other watchers counts. All watchers
    /// together get at most half of the budget.
    pub(crate) fn admits_watcher(&self) -> bool {
        let held = self.held.of(Use::Watchers);
        let used = self.budget.used.of(Use::Watchers);
        let admits = held < SHARE_MIN.production() || held + 2 * used < self.budget.limit();
        if !admits {
            self.report(Action::Reject, Use::Watchers);
        }
        admits
    }

    /// Waits for the connection's earlier reservations of this use.
    pub(crate) async fn turn(self: &Arc<Account>, what: Use) -> Turn<'_> {
        let _permit = self.queues[what as usize].acquire().await.expect("it is never closed");
        Turn { account: self, what, _permit }
    }

    /// Waits until the connection may take this memory, and charges it.
    pub(crate) async fn reserve(self: Arc<Account>, what: Use, bytes: usize) -> Charge {
        if self.held.of(what).saturating_add(bytes) <= SHARE_MIN.get() {
            return self.charge(what, bytes);
        }
        self.turn(what).await.reserve(bytes).await
    }

    /// Like [`reserve`](Self::reserve), for the response of a call that has yet to run.
    pub(crate) async fn promise_response(self: Arc<Account>, bytes: usize) -> PromisedResponse {
        let charge = self.reserve(Use::Responses, bytes).await;
        charge.account.promised.fetch_add(bytes, Relaxed);
        PromisedResponse(charge)
    }

    /// Resolves when the caller's large response is the connection's oldest. It stays the oldest
    /// until the permit is dropped.
    pub(crate) async fn become_oldest_response(self: Arc<Account>) -> OwnedSemaphorePermit {
        Arc::clone(&self.oldest_response).acquire_owned().await.expect("it is never closed")
    }

    /// Reserves a chunk of the oldest response, even beyond the share. A client may read its
    /// streams one after the other, while the chunks of its later streams fill the share.
    pub(crate) async fn reserve_for_oldest(self: &Arc<Account>) -> Charge {
        let _waiting = Counted::new(&self.waiting);
        wait_until(&self.released, || !self.budget.is_low()).await;
        self.charge(Use::Streaming, READ_BYTES.get())
    }

    /// Reserves another chunk of a response that has begun. The response must not queue behind the
    /// responses that wait for it to end, and it may exceed the share while half of the budget is
    /// free.
    pub(crate) async fn reserve_next_chunk(self: &Arc<Account>) -> (SemaphorePermit<'_>, Charge) {
        let budget = &self.budget;
        let bytes = READ_BYTES.get();
        let turn = self.next_chunk_queue.acquire().await.expect("it is never closed");

        let may_take = || {
            let needed = 2 * (self.held.of(Use::Streaming) + bytes);
            let has_enough_free = budget.free() > needed.min(budget.limit() / 2);
            let fits_reserve =
                budget.used.of(Use::Streaming) < budget.limit() / RESERVE_DIVISOR * 2;
            has_enough_free || fits_reserve
        };
        if !may_take() {
            self.report(Action::Wait, Use::Streaming);
            let _waiting = Counted::new(&self.waiting);
            wait_until(&self.released, may_take).await;
        }

        (turn, self.charge(Use::Streaming, bytes))
    }

    /// Charges memory without waiting, because it is already allocated.
    pub(crate) fn charge(self: &Arc<Account>, what: Use, bytes: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), what, bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// Charges memory that a response can do without, if half of the budget stays free. The calls
    /// that cannot do without memory therefore never wait for it.
    pub(crate) fn charge_if_spare(self: &Arc<Account>, bytes: usize) -> Option<Charge> {
        let is_spare = self.fits(bytes) && self.budget.free() > self.budget.limit() / 2 + bytes;

        is_spare.then(|| self.charge(Use::Responses, bytes))
    }

    /// Charges a buffer until its last slice is dropped.
    pub(crate) fn charge_buffer(self: &Arc<Account>, what: Use, buffer: Bytes) -> Bytes {
        if buffer.len() < CHARGED_BYTES_MIN.get() {
            return buffer;
        }
        self.charge(what, buffer.len()).attach(buffer)
    }
}

impl Turn<'_> {
    /// Waits until the connection may take this memory, and charges it. A connection that is over
    /// its share waits until it releases memory itself. Any other connection joins the budget's
    /// queue, so connections are served round robin.
    pub(crate) async fn reserve(&self, bytes: usize) -> Charge {
        let account = self.account;
        let what = self.what;
        let budget = &self.account.budget;

        let is_light = || account.held.of(what) < SHARE_MIN.get();
        let may_take = || {
            let total = account.held.of(what).saturating_add(bytes);
            total <= budget.share().min(budget.free() / 2)
                || (is_light() && budget.used.of(what) < budget.limit() / RESERVE_DIVISOR)
        };

        if budget.queued.of(what) == 0 && may_take() {
            return account.charge(what, bytes);
        }

        account.report(Action::Wait, what);
        let _waiting = Counted::new(&account.waiting);
        loop {
            wait_until(&account.released, || is_light() || may_take()).await;

            // The connection leaves the budget's queue again if it becomes heavy meanwhile, so that
            // it does not hold up the others.
            let _queued = Counted::new(&budget.queued.0[what as usize]);
            let _first = budget.queues[what as usize].acquire().await;
            wait_until(&budget.released, || !is_light() || may_take()).await;
            if may_take() {
                return account.charge(what, bytes);
            }
        }
    }
}

/// Waits until `is_done`, checking at each notification and at least every [`RECHECK_INTERVAL`].
async fn wait_until(released: &Notify, is_done: impl Fn() -> bool) {
    loop {
        // The wait is registered before the check, so that a release in between is not missed.
        let mut released = pin!(released.notified());
        released.as_mut().enable();
        if is_done() {
            return;
        }
        runtime::select! {
            () = released => {}
            () = time::sleep(RECHECK_INTERVAL) => {}
        }
    }
}

/// The reservation for the response of a call that has yet to run.
pub(crate) struct PromisedResponse(Charge);

impl Drop for PromisedResponse {
    fn drop(&mut self) {
        self.0.account.promised.fetch_sub(self.0.bytes, Relaxed);
    }
}

/// Increments a counter until it is dropped.
pub(crate) struct Counted<'a>(&'a AtomicUsize);

impl Counted<'_> {
    pub(crate) fn new(counter: &AtomicUsize) -> Counted<'_> {
        counter.fetch_add(1, Relaxed);
        Counted(counter)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Bytes that count against an account until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    pub(super) account: Arc<Account>,
    what: Use,
    bytes: usize,
}

impl Charge {
    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes == before {
            return;
        }

        let Account { budget, held, released, waiting, .. } = &*self.account;
        for totals in [held, &budget.used] {
            // The addition wraps around to a subtraction if the charge shrinks.
            totals.0[self.what as usize].fetch_add(bytes.wrapping_sub(before), Relaxed);
        }

        if bytes < before && waiting.load(Relaxed) > 0 {
            released.notify_waiters();
        }
        if bytes < before && budget.queued.sum() > 0 {
            budget.released.notify_waiters();
        }
    }

    /// Moves all bytes to a new charge.
    pub(super) fn split_off(&mut self) -> Charge {
        let bytes = std::mem::take(&mut self.bytes);
        Charge { account: Arc::clone(&self.account), what: self.what, bytes }
    }

    /// Makes the charge last as long as any slice of the buffer.
    pub(crate) fn attach(mut self, buffer: Bytes) -> Bytes {
        self.resize(buffer.len());
        hold_with(buffer, self)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Keeps `guard` until the last slice of the buffer is dropped.
pub(crate) fn hold_with(buffer: Bytes, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(GuardedBuffer { buffer, _guard: guard })
}

struct GuardedBuffer<G> {
    buffer: Bytes,
    _guard: G,
}

impl<G> AsRef<[u8]> for GuardedBuffer<G> {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

#[cfg(test)]
mod tests;
