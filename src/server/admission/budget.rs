//! The memory budget: one limit on what the member holds for all of its clients.
//!
//! Each connection has an [`Account`]. For each [`Use`] it may hold up to half of what is free, its
//! *share*, so the heaviest connection reaches its share first, and memory always remains for the
//! others. Beyond its share a connection waits, except that it may always have one request and one
//! response in progress while others have not used up a reserve for that.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use norn_knobs::Knob;

use crate::platform::runtime::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use crate::platform::runtime::{self, time};

/// Bytes that a connection may always hold. Its small calls therefore never wait for memory.
pub(crate) const SHARE_MIN: Knob<usize> = Knob::new(128 << 10, 200..=2_000);
/// Upper limit of a share. More would not make a client faster, even at 10 Gbit/s and 200 ms.
const SHARE_MAX: Knob<usize> = Knob::new(256 << 20, 2_000..=20_000);
/// The reserve for each use is this fraction of the budget.
const RESERVE_DIVISOR: usize = 6;
/// A sort counts for at most this fraction, which leaves some of the reserve for requests. Larger
/// ones run one at a time.
const SORT_DIVISOR: usize = 16;
/// When the budget is exceeded by a quarter, a connection that holds this fraction of it gets
/// rejections.
const REJECTION_DIVISOR: usize = 16;
/// Streams that are read never hold this fraction of the budget together.
const STALLED_STREAMS_DIVISOR: usize = 16;
/// Size from which a buffer is charged by itself, which costs an allocation. The estimate for a
/// stream covers smaller ones.
const CHARGED_BYTES_MIN: Knob<usize> = Knob::new(1 << 10, 1..=64);
/// Backoff between two checks whether other connections have released memory. Waking all that wait
/// at each release would cost more than the requests that release it.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(100);

/// What memory is held for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// Open streams, with their headers and receive buffers.
    Streams,
    /// Request messages until their calls complete, and what is needed to serve them.
    Requests,
    /// Whole responses until they are sent.
    Responses,
    /// Chunks of long responses, and watch events. A client may leave these unread for long, so
    /// they must not keep it from making calls.
    Streaming,
}

impl Use {
    pub(crate) const ALL: [(Use, &'static str); 4] = [
        (Use::Streams, "streams"),
        (Use::Requests, "requests"),
        (Use::Responses, "responses"),
        (Use::Streaming, "streaming"),
    ];
}

#[derive(Debug, Default)]
struct Totals([AtomicUsize; Use::ALL.len()]);

impl Totals {
    fn of(&self, what: Use) -> usize {
        self.0[what as usize].load(Relaxed)
    }

    fn sum(&self) -> usize {
        self.0.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }
}

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    limit: usize,
    used: Totals,
    /// Number of connections that wait although they have nothing in progress.
    starved: AtomicUsize,
    large_sort: Arc<Semaphore>,
    /// Bytes that are charged for sorts.
    sort_bytes: AtomicUsize,
    /// Bytes of the unsent chunks of long responses.
    pub(crate) chunk_bytes: AtomicUsize,
    pub(crate) waits: AtomicU64,
    pub(crate) throttles: AtomicU64,
    pub(crate) evictions: AtomicU64,
}

impl MemoryBudget {
    pub(crate) fn new(limit: usize) -> Arc<MemoryBudget> {
        Arc::new(MemoryBudget {
            limit,
            used: Totals::default(),
            starved: AtomicUsize::new(0),
            chunk_bytes: AtomicUsize::new(0),
            sort_bytes: AtomicUsize::new(0),
            large_sort: Arc::new(Semaphore::new(1)),
            waits: AtomicU64::new(0),
            throttles: AtomicU64::new(0),
            evictions: AtomicU64::new(0),
        })
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    pub(crate) fn used(&self, what: Use) -> usize {
        self.used.of(what)
    }

    /// Whether memory must be taken from clients that make no progress.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used.sum() >= self.limit || self.starved.load(Relaxed) > 0
    }

    /// Whether so much streamed data is unsent that streams must buffer less.
    pub(crate) fn has_many_stalled_streams(&self) -> bool {
        self.used(Use::Streaming) > self.limit / STALLED_STREAMS_DIVISOR
    }

    fn free(&self) -> usize {
        self.limit.saturating_sub(self.used.sum())
    }

    fn share(&self) -> usize {
        (self.free() / 2).min(SHARE_MAX.get()).max(SHARE_MIN.get())
    }

    pub(crate) fn open_account(self: &Arc<MemoryBudget>) -> Arc<Account> {
        Arc::new(Account {
            budget: Arc::clone(self),
            held: Totals::default(),
            released: Notify::new(),
            waiting: AtomicUsize::new(0),
            request_queue: Semaphore::new(1),
            response_queue: Semaphore::new(1),
            stream_queue: Semaphore::new(1),
            sort_queue: Semaphore::new(1),
            reading: Semaphore::new(1),
            stalled_seconds: AtomicU32::new(0),
            uploads: AtomicUsize::new(0),
            is_evicted: AtomicBool::new(false),
        })
    }
}

/// The memory that is held for one connection.
#[derive(Debug)]
pub(crate) struct Account {
    budget: Arc<MemoryBudget>,
    held: Totals,
    released: Notify,
    /// Not 0 while a task waits for `released`.
    waiting: AtomicUsize,
    /// These queue the connection's requests and responses that need memory, oldest first.
    request_queue: Semaphore,
    response_queue: Semaphore,
    stream_queue: Semaphore,
    sort_queue: Semaphore,
    /// Lets one of its long responses be read at a time.
    pub(crate) reading: Semaphore,
    /// For how long the client has neither read nor sent what it should.
    pub(crate) stalled_seconds: AtomicU32,
    /// Number of requests that have their memory, and wait for the client's data.
    pub(crate) uploads: AtomicUsize,
    /// Whether the connection was closed to free its memory.
    pub(crate) is_evicted: AtomicBool,
}

impl Account {
    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    pub(crate) fn held(&self) -> usize {
        self.held.sum()
    }

    /// Whether one of the connection's calls waits for memory.
    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Whether the connection is within its share, with this many more bytes.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        let held = self.held().saturating_add(bytes);
        held <= SHARE_MIN.get() || held <= self.budget.share()
    }

    /// Like [`fits`](Self::fits), for one use.
    pub(crate) fn fits_as(&self, what: Use, bytes: usize) -> bool {
        let held = self.held.of(what).saturating_add(bytes);
        held <= SHARE_MIN.get() || held <= self.budget.share()
    }

    /// Whether the connection may start a call, whose response is small or waits for memory itself.
    pub(crate) fn may_start_call(&self) -> bool {
        self.fits_as(Use::Responses, 0)
    }

    /// Whether the connection may take this many bytes without waiting.
    fn may_take(&self, what: Use, bytes: usize) -> bool {
        let has_reserve = || self.budget.used(what) < self.budget.limit / RESERVE_DIVISOR;
        let fits = self.held.of(what).saturating_add(bytes) <= self.budget.free() / 2
            && self.fits_as(what, bytes);
        fits || (self.held.of(what) < SHARE_MIN.get() && has_reserve())
    }

    /// Whether backpressure has failed, so that more of this must be rejected.
    pub(crate) fn must_reject(&self, what: Use) -> bool {
        let (held, limit) = (self.held.of(what), self.budget.limit);
        held > limit / REJECTION_DIVISOR
            && self.budget.used.sum() >= limit.saturating_add(limit / 4)
    }

    /// Waits until the connection may start a call.
    pub(crate) async fn wait_to_start_call(&self) {
        self.wait_until(|| self.may_start_call(), || false).await;
    }

    /// Waits until the connection may read more of a response. Its other responses wait until the
    /// permit is dropped, by when what was read must be charged.
    pub(crate) async fn admit_response(&self) -> SemaphorePermit<'_> {
        let permit = self.response_queue.acquire().await.expect("it is never closed");
        self.wait_to_take(Use::Responses, SHARE_MIN.get()).await;
        permit
    }

    /// Whether [`admit_response`](Self::admit_response) would not wait for memory now.
    pub(crate) fn may_read_response(&self) -> bool {
        self.may_take(Use::Responses, SHARE_MIN.get())
    }

    /// Waits until the connection may begin a long response, and charges the memory that lets it
    /// continue one chunk at a time, however many others are stalled.
    pub(crate) async fn admit_stream(self: &Arc<Account>) -> Charge {
        let _permit = self.stream_queue.acquire().await.expect("it is never closed");
        self.wait_to_take(Use::Streaming, SHARE_MIN.get()).await;
        self.charge(Use::Streaming, SHARE_MIN.get() / 2)
    }

    /// Whether a long response may read a chunk while earlier ones are unsent.
    pub(crate) fn may_read_ahead(&self) -> bool {
        self.held.of(Use::Streaming) <= self.budget.share() / 4
    }

    /// Whether a long response that has sent all of its chunks may read another.
    pub(crate) fn may_continue_stream(&self) -> bool {
        let budget = &self.budget;
        // Only chunks count, or responses that wait for theirs could keep each other waiting.
        let is_light = self.held.of(Use::Streaming) <= SHARE_MIN.get() && budget.free() > 0;
        is_light || budget.chunk_bytes.load(Relaxed) < budget.limit / 3
    }

    pub(crate) async fn wait_to_continue_stream(&self) {
        self.wait_until(|| self.may_continue_stream(), || true).await;
    }

    /// Waits until the connection may sort this many bytes, and charges them.
    pub(crate) async fn reserve_sort(self: Arc<Account>, bytes: usize) -> SortMemory {
        let (budget, mut permit) = (&self.budget, None);
        let bytes_max = budget.limit / SORT_DIVISOR;
        if bytes > bytes_max {
            let _starved = Counted::new(&budget.starved);
            permit = Arc::clone(&budget.large_sort).acquire_owned().await.ok();
        }
        let (bytes, _turn) = (bytes.min(bytes_max), self.sort_queue.acquire().await);
        // The requests that wait here hold memory themselves, and may have used up the share. So
        // only other sorts, which will end, may keep one waiting.
        let may_sort =
            || self.may_take(Use::Requests, bytes) || budget.sort_bytes.load(Relaxed) < bytes_max;
        self.wait_until(may_sort, || true).await;
        budget.sort_bytes.fetch_add(bytes, Relaxed);
        SortMemory { charge: self.charge(Use::Requests, bytes), _permit: permit }
    }

    /// Waits until the connection may hold a whole response, and charges it.
    pub(crate) async fn reserve_response(self: Arc<Account>, bytes: usize) -> Charge {
        let _permit = self.response_queue.acquire().await.expect("it is never closed");
        self.wait_to_take(Use::Responses, bytes).await;
        self.charge(Use::Responses, bytes)
    }

    /// Waits until the connection may take memory for a request, and charges it.
    pub(crate) async fn reserve(self: Arc<Account>, bytes: usize) -> Charge {
        // It counts as waiting until it is charged, so that its connection is checked throughout.
        let _waiting = Counted::new(&self.waiting);
        let _permit = self.request_queue.acquire().await.expect("it is never closed");
        self.wait_to_take(Use::Requests, bytes).await;
        self.charge(Use::Requests, bytes)
    }

    async fn wait_to_take(&self, what: Use, bytes: usize) {
        self.wait_until(|| self.may_take(what, bytes), || self.held.of(what) < SHARE_MIN.get())
            .await;
    }

    async fn wait_until(&self, may_proceed: impl Fn() -> bool, is_starved: impl Fn() -> bool) {
        if may_proceed() {
            return;
        }
        self.budget.waits.fetch_add(1, Relaxed);
        let _waiting = Counted::new(&self.waiting);
        let mut backoff = POLL_MIN;
        loop {
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            if may_proceed() {
                return;
            }
            let _starved = is_starved().then(|| Counted::new(&self.budget.starved));
            runtime::select! {
                () = released => {}
                () = time::sleep(backoff) => backoff = POLL_MAX.min(backoff * 2),
            }
        }
    }

    /// Charges memory without waiting.
    pub(crate) fn charge(self: &Arc<Account>, what: Use, bytes: usize) -> Charge {
        let mut charge = Charge { account: Arc::clone(self), what, bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// Charges a buffer until its last slice is dropped.
    pub(crate) fn charge_buffer(self: &Arc<Account>, what: Use, buffer: Bytes) -> Bytes {
        if buffer.len() < CHARGED_BYTES_MIN.get() {
            return buffer;
        }
        self.charge(what, buffer.len()).attach(buffer)
    }
}

/// Memory for sorting a range, until this is dropped.
pub(crate) struct SortMemory {
    charge: Charge,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Drop for SortMemory {
    fn drop(&mut self) {
        self.charge.account.budget.sort_bytes.fetch_sub(self.charge.bytes, Relaxed);
    }
}

/// Increments a counter until it is dropped.
struct Counted<'a>(&'a AtomicUsize);

impl Counted<'_> {
    fn new(counter: &AtomicUsize) -> Counted<'_> {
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
    account: Arc<Account>,
    what: Use,
    bytes: usize,
}

impl Charge {
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes == before {
            return;
        }
        let Account { budget, held, released, waiting, .. } = &*self.account;
        for totals in [held, &budget.used] {
            totals.0[self.what as usize].fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
        if bytes < before && waiting.load(Relaxed) > 0 {
            released.notify_waiters();
        }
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
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn request_that_fills_its_share_can_be_sorted_and_answered() {
        let account = MemoryBudget::new(16 * MIB).open_account();
        let _request = account.charge(Use::Requests, 8 * MIB);
        let sort = Arc::clone(&account).reserve_sort(MIB).now_or_never();
        let response = Arc::clone(&account).reserve_response(8 * MIB).now_or_never();
        assert!(sort.is_some() && response.is_some());
        drop(sort);
        assert_eq!(account.budget.sort_bytes.load(Relaxed), 0);
    }

    /// Takes responses of a mebibyte for as long as that is allowed.
    fn fill(account: &Arc<Account>) -> Vec<Charge> {
        let take =
            || account.may_take(Use::Responses, MIB).then(|| account.charge(Use::Responses, MIB));
        std::iter::from_fn(take).collect()
    }

    #[test]
    fn heaviest_connection_waits_first() {
        let budget = MemoryBudget::new(300 * MIB);
        let (heavy, light) = (budget.open_account(), budget.open_account());
        let held = fill(&heavy);
        assert_eq!(held.len(), 100, "a third, which is half of the rest");
        let _some = light.charge(Use::Responses, 10 * MIB);
        assert!(!heavy.may_start_call() && light.may_start_call());
        assert!(light.may_take(Use::Responses, MIB) && !heavy.must_reject(Use::Responses));
    }

    #[test]
    fn any_number_of_connections_stays_within_the_budget() {
        let budget = MemoryBudget::new(256 * MIB);
        let accounts: Vec<_> = (0..5_000).map(|_| budget.open_account()).collect();
        let held: Vec<_> = accounts.iter().map(fill).collect();
        assert!(budget.used(Use::Responses) <= budget.limit());
        assert!(budget.open_account().may_start_call(), "small calls never wait");
        drop(held);
        assert_eq!(budget.used.sum(), 0);
    }

    #[test]
    fn request_larger_than_the_share_proceeds_alone() {
        let done = runtime::block_on(async {
            let account = MemoryBudget::new(16 * MIB).open_account();
            let first = Arc::clone(&account).reserve(12 * MIB).await;
            let mut second = Box::pin(Arc::clone(&account).reserve(12 * MIB));
            assert!(second.as_mut().now_or_never().is_none());
            assert!(!account.budget().is_exhausted(), "it waits only for itself");
            drop(first);
            second.await.bytes
        });
        assert_eq!(done.unwrap(), 12 * MIB);
    }

    #[test]
    fn slice_keeps_its_whole_buffer_charged() {
        let account = MemoryBudget::new(16 * MIB).open_account();
        let last = account.charge_buffer(Use::Responses, vec![0; MIB].into()).slice(MIB - 1..);
        assert_eq!(account.held(), MIB);
        drop(last);
        assert_eq!(account.held(), 0);
    }
}
