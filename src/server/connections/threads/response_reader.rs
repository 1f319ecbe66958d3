//! Reads a large response between the node's turns, as far as memory and the page cache allow.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Node;

use super::shared_node::SharedNode;
use crate::admission::budget::{Account, Charge, Use, hold_with};
use crate::platform::runtime::disk::Reader;
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::{self, task, time};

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
    charge: Charge,
    bytes: usize,
}

impl Drop for ChunkGuard {
    fn drop(&mut self) {
        self.charge.account().budget().chunk_bytes.fetch_sub(self.bytes, Relaxed);
        self.unsent.count.fetch_sub(1, Relaxed);
        self.unsent.sent.notify_one();
    }
}

pub(crate) struct ResponseReader {
    /// `None` until the response is admitted.
    admission: Option<Charge>,
    unsent: Arc<Unsent>,
    node: Arc<SharedNode>,
    account: Arc<Account>,
    backoff: PrefetchBackoff,
    would_block: bool,
}

impl ResponseReader {
    pub(crate) fn new(node: Arc<SharedNode>, account: Arc<Account>) -> ResponseReader {
        ResponseReader {
            admission: None,
            unsent: Arc::default(),
            node,
            account,
            backoff: PrefetchBackoff::default(),
            would_block: false,
        }
    }

    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub(crate) fn node(&self) -> &Arc<SharedNode> {
        &self.node
    }

    /// Runs one step once the connection has memory for it. The responses of a connection take
    /// turns, so it gets no more time than one with a single response. `step` also returns whether
    /// it missed the page cache, and passes what it has read through the function that it is given.
    pub(crate) async fn step<T>(
        &mut self,
        mut step: impl FnMut(&Node<Reader>, &dyn Fn(Bytes) -> Bytes) -> (T, bool),
    ) -> T {
        if self.would_block {
            self.backoff.wait(&self.node).await;
        } else {
            self.backoff = PrefetchBackoff::default();
        }
        let (account, unsent) = (&self.account, &self.unsent);
        if self.admission.is_none() {
            self.admission = Some(account.admit_stream().await);
        }
        let _permit = loop {
            while unsent.count.load(Relaxed) > 0 && !account.may_read_ahead() {
                unsent.sent.notified().await;
            }
            account.wait_to_continue_stream().await;
            let permit = account.reading.acquire().await;
            // Lets other tasks run first. They may take the memory.
            task::yield_now().await;
            if account.may_continue_stream() {
                break permit;
            }
        };
        let charge = |chunk: Bytes| {
            let bytes = chunk.len();
            unsent.count.fetch_add(1, Relaxed);
            account.budget().chunk_bytes.fetch_add(bytes, Relaxed);
            let charge = account.charge(Use::Streaming, bytes);
            hold_with(chunk, ChunkGuard { unsent: Arc::clone(unsent), charge, bytes })
        };
        let charged = |node: &Node<Reader>| step(node, &charge);
        let (result, would_block) = self.node.read_between_turns(charged).await;
        self.would_block = would_block;
        result
    }
}
