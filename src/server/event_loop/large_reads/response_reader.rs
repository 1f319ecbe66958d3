//! Reads a large response between the node's turns, as far as memory and the page cache allow.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt as _, MaybeDone, maybe_done, poll_immediate};
use norn_knobs::Knob;
use norn_node::Node;

use crate::admission::account::{Account, Charge, READ_BYTES, hold_with};
use crate::admission::budget::Use;
use crate::admission::stall::CHECK_INTERVAL;
use crate::connections::threads::shared_node::SharedNode;
use crate::platform::runtime::sync::{Notify, OwnedSemaphorePermit};
use crate::platform::runtime::{self, task, time};

/// Number of unsent chunks of a response: the next chunk is read while one is being sent.
const UNSENT_CHUNKS_MAX: usize = 2;
/// The memory that is charged for a response from its first chunk on. The charge limits how many
/// responses can have begun.
const BEGUN_BYTES: Knob<usize> = Knob::new(128 << 10, 20..=200);
/// Number of retries that wait only for the end of the next turn, before the backoff begins. On an
/// idle member, the completed prefetch causes that turn.
const PROMPT_RETRIES: u32 = 3;
/// Bounds of the backoff. The lower bound is the resolution of timers.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Waits for values that are being prefetched.
#[derive(Default)]
pub(crate) struct PrefetchBackoff {
    retries: u32,
    waited: Duration,
}

impl PrefetchBackoff {
    /// Waits before the next attempt to read: at first until the next turn ends, and later for a
    /// quarter of the time waited so far.
    pub(crate) async fn wait(&mut self, node: &SharedNode) {
        self.retries = self.retries.saturating_add(1);
        if self.retries <= PROMPT_RETRIES {
            runtime::select! {
                () = node.next_turn_end() => {}
                () = time::sleep(BACKOFF_MIN) => {}
            }
            return;
        }

        let backoff = (self.waited / 4).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.waited += backoff;
        time::sleep(backoff).await;
    }
}

/// The chunks of one response that are not sent yet.
#[derive(Default)]
struct Unsent {
    count: AtomicUsize,
    sent: Notify,
}

/// Counts a chunk as unsent until it is dropped.
struct ChunkGuard {
    unsent: Arc<Unsent>,
    _charge: Charge,
}

impl Drop for ChunkGuard {
    fn drop(&mut self) {
        self.unsent.count.fetch_sub(1, Relaxed);
        self.unsent.sent.notify_one();
    }
}

/// The result of one step of a response.
pub(crate) enum Step<T> {
    Chunk(Bytes),
    /// A chunk is partly read, and keeps its memory.
    Partial,
    Other(T),
}

/// Paces the steps of one response.
pub(crate) struct ResponseReader {
    unsent: Arc<Unsent>,
    node: Arc<SharedNode>,
    account: Arc<Account>,
    backoff: PrefetchBackoff,
    /// Whether the last step has missed the page cache.
    would_block: bool,
    /// The memory of the chunk that is being read.
    reserved: Option<Charge>,
    /// The charge of [`BEGUN_BYTES`], from the first chunk on.
    begun: Option<Charge>,
    /// Completes when this response is the oldest of its connection.
    oldest: MaybeDone<BoxFuture<'static, OwnedSemaphorePermit>>,
}

impl ResponseReader {
    pub(crate) fn new(node: Arc<SharedNode>, account: Arc<Account>) -> ResponseReader {
        let oldest = maybe_done(Arc::clone(&account).become_oldest_response().boxed());
        ResponseReader {
            unsent: Arc::default(),
            node,
            account,
            backoff: PrefetchBackoff::default(),
            would_block: false,
            reserved: None,
            begun: None,
            oldest,
        }
    }

    /// Whether the client has consumed enough for the next chunk to be read. If a compaction waits
    /// for this connection and most memory is free, the limit on unsent chunks is lifted. The rest
    /// of the response may then be held in memory, as the whole response is in etcd.
    fn may_read(&self) -> bool {
        let is_urgent = self.account.blocked_compactions.load(Relaxed) > 0;
        let is_urgent = is_urgent && self.account.budget().is_mostly_free();
        match self.unsent.count.load(Relaxed) {
            0 => true,
            count => (count < UNSENT_CHUNKS_MAX || is_urgent) && self.account.may_read_ahead(),
        }
    }

    /// Runs one step once the connection has memory for it. The responses of a connection take
    /// turns, so the connection gets no more time than one with a single response. The closure
    /// `step` also returns whether it has missed the page cache.
    pub(crate) async fn step<T>(&mut self, step: impl FnMut(&Node) -> (Step<T>, bool)) -> Step<T> {
        if self.would_block {
            self.backoff.wait(&self.node).await;
        } else {
            self.backoff = PrefetchBackoff::default();
        }

        // The response keeps its place at the front of its connection's queue until the step ends.
        let mut _turns = (None, None);
        if self.reserved.is_none() {
            while !self.may_read() {
                let _ = time::timeout(CHECK_INTERVAL, self.unsent.sent.notified()).await;
            }

            let account = &self.account;
            let oldest = &mut self.oldest;
            let begun = &self.begun;
            // The first poll gives the response its position among those of its connection.
            let _ = poll_immediate(&mut *oldest).await;

            // The memory comes from the connection's share, or from beyond the share once this
            // response is the oldest, whichever is first.
            let in_turn = async {
                if begun.is_some() {
                    let (turn, charge) = account.reserve_next_chunk().await;
                    return (charge, (Some(turn), None));
                }
                let turn = account.turn(Use::Streaming).await;
                (turn.reserve(READ_BYTES.get()).await, (None, Some(turn)))
            };
            let as_oldest = async {
                oldest.await;
                (account.reserve_for_oldest().await, (None, None))
            };
            let charge;
            (charge, _turns) = runtime::select! {
                reserved = in_turn => reserved,
                reserved = as_oldest => reserved,
            };
            self.reserved = Some(charge);
        }

        task::yield_now().await;
        let (result, would_block) = self.node.read_between_turns(step).await;
        self.would_block = would_block;

        match (result, self.reserved.take()) {
            (Step::Chunk(chunk), Some(mut charge)) => {
                if self.begun.is_none() {
                    self.begun = Some(self.account.charge(Use::Streaming, BEGUN_BYTES.get()));
                }

                charge.resize(chunk.len());
                self.unsent.count.fetch_add(1, Relaxed);
                let guard = ChunkGuard { unsent: Arc::clone(&self.unsent), _charge: charge };
                Step::Chunk(hold_with(chunk, guard))
            }
            (Step::Partial, charge) => {
                self.reserved = charge;
                Step::Partial
            }
            (result, _) => result,
        }
    }
}
