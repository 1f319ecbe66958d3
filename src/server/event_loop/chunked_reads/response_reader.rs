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
use crate::platform::runtime::disk::Reader;
use crate::platform::runtime::sync::{Notify, OwnedSemaphorePermit};
use crate::platform::runtime::{self, task, time};

/// Number of unsent chunks of a response: the next is read while one is sent.
const UNSENT_CHUNKS_MAX: usize = 2;
/// What a response holds from its first chunk on. That limits how many have begun.
const BEGUN_BYTES: Knob<usize> = Knob::new(128 << 10, 20..=200);
/// Number of retries at the end of the next turn, before the backoff begins. On an idle member that
/// is the turn that the completed prefetch causes.
const PROMPT_RETRIES: u32 = 3;
/// Bounds of the backoff. The lower one is the resolution of timers.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(50);

/// Waits for values that are being prefetched.
#[derive(Default)]
pub(crate) struct PrefetchBackoff {
    retries: u32,
    waited: Duration,
}

impl PrefetchBackoff {
    pub(crate) async fn wait(&mut self, node: &SharedNode) {
        self.retries = self.retries.saturating_add(1);
        if self.retries <= PROMPT_RETRIES {
            return runtime::select! {
                () = node.next_turn_end() => {}
                () = time::sleep(BACKOFF_MIN) => {}
            };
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

pub(crate) struct ResponseReader {
    unsent: Arc<Unsent>,
    node: Arc<SharedNode>,
    account: Arc<Account>,
    backoff: PrefetchBackoff,
    would_block: bool,
    /// The memory of the chunk that is being read.
    reserved: Option<Charge>,
    begun: Option<Charge>,
    oldest: MaybeDone<BoxFuture<'static, OwnedSemaphorePermit>>,
}

impl ResponseReader {
    pub(crate) fn new(node: Arc<SharedNode>, account: Arc<Account>) -> ResponseReader {
        let (unsent, backoff) = Default::default();
        let oldest = maybe_done(Arc::clone(&account).become_oldest_response().boxed());
        ResponseReader {
            unsent,
            node,
            account,
            backoff,
            would_block: false,
            reserved: None,
            begun: None,
            oldest,
        }
    }

    /// Whether the client has read enough for the next chunk. If a compaction waits for it, it
    /// need not: the rest of the response then takes memory, as all of it does in etcd.
    fn may_read(&self) -> bool {
        let is_urgent = self.account.blocked_compactions.load(Relaxed) > 0;
        let is_urgent = is_urgent && self.account.budget().is_mostly_free();
        match self.unsent.count.load(Relaxed) {
            0 => true,
            count => (count < UNSENT_CHUNKS_MAX || is_urgent) && self.account.may_read_ahead(),
        }
    }

    /// Runs one step once the connection has memory for it. The responses of a connection take
    /// turns, so it gets no more time than one with a single response. `step` also returns whether
    /// it missed the page cache.
    pub(crate) async fn step<T>(
        &mut self,
        step: impl FnMut(&Node<Reader>) -> (Step<T>, bool),
    ) -> Step<T> {
        if self.would_block {
            self.backoff.wait(&self.node).await;
        } else {
            self.backoff = PrefetchBackoff::default();
        }
        let mut _turns = (None, None);
        if self.reserved.is_none() {
            while !self.may_read() {
                let _ = time::timeout(CHECK_INTERVAL, self.unsent.sent.notified()).await;
            }
            let account = &self.account;
            let oldest = &mut self.oldest;
            let begun = &self.begun;
            // The first poll takes the response's place in the order.
            let _ = poll_immediate(&mut *oldest).await;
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
        let result;
        (result, self.would_block) = self.node.read_between_turns(step).await;
        match (result, self.reserved.take()) {
            (Step::Chunk(chunk), Some(mut charge)) => {
                self.begun
                    .get_or_insert_with(|| self.account.charge(Use::Streaming, BEGUN_BYTES.get()));
                charge.resize(chunk.len());
                self.unsent.count.fetch_add(1, Relaxed);
                Step::Chunk(hold_with(
                    chunk,
                    ChunkGuard { unsent: Arc::clone(&self.unsent), _charge: charge },
                ))
            }
            (result, charge) => {
                self.reserved = charge.filter(|_| matches!(result, Step::Partial));
                result
            }
        }
    }
}
