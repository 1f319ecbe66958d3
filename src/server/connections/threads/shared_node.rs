//! The node behind a lock, so that other threads can read it between turns.

use std::future::pending;
use std::hint::spin_loop;
use std::pin::pin;
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use norn_node::Node;

use super::slow_reads::SlowReads;
use crate::platform::runtime::sync::Notify;

/// Number of times that a reader waits for the end of a turn before it blocks on the lock. Under
/// load the gap between turns is short, and a thread that is merely woken would keep missing it.
const WAITS_MAX: usize = 2;
/// Number of spins before each wait. They take a few microseconds, like a turn of a lightly loaded
/// server, and a wakeup takes longer.
const SPINS_MAX: usize = 100;

pub struct SharedNode {
    node: RwLock<Node>,
    /// Wakes tasks that wait for the end of a turn.
    turn_ended: Notify,
    pub(crate) slow_reads: SlowReads,
}

impl SharedNode {
    pub fn new(node: Node) -> SharedNode {
        SharedNode::with_slow_reads(node, SlowReads::new(Duration::MAX))
    }

    pub(crate) fn with_slow_reads(node: Node, slow_reads: SlowReads) -> SharedNode {
        SharedNode { node: RwLock::new(node), turn_ended: Notify::new(), slow_reads }
    }

    /// Reads the node from its own thread. That is the only writer, so this never waits.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Node) -> T) -> T {
        read(&self.node.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Reads the node from another thread, whose other tasks keep running during a turn. If a turn
    /// has panicked, the state may be inconsistent: this then never resolves, and the process
    /// exits.
    pub(crate) async fn read_between_turns<T>(&self, mut read: impl FnMut(&Node) -> T) -> T {
        for _ in 0..WAITS_MAX {
            let mut turn_ended = pin!(self.turn_ended.notified());
            // From here on, the end of a turn cannot be missed.
            turn_ended.as_mut().enable();
            for _ in 0..SPINS_MAX {
                if let Ok(node) = self.node.try_read() {
                    return read(&node);
                }
                spin_loop();
            }
            turn_ended.await;
        }

        if let Ok(node) = self.node.read() {
            return read(&node);
        }
        pending().await
    }

    /// Locks the node for its next turn, waiting until no other thread reads it.
    pub(crate) fn lock_for_turn(&self) -> RwLockWriteGuard<'_, Node> {
        self.node.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes all tasks that wait for the end of a turn.
    pub(crate) fn notify_turn_end(&self) {
        self.turn_ended.notify_waiters();
    }

    /// Resolves at the end of the next turn.
    pub(crate) fn next_turn_end(&self) -> impl Future<Output = ()> + '_ {
        self.turn_ended.notified()
    }
}
