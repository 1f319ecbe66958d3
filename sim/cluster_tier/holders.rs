//! Tracks the clients that believe they hold a lock. Two at a time violate mutual exclusion.

use std::collections::BTreeMap;

use norn_harness::failure::Failure;

/// Lock holders and elected leaders that have not been notified of a loss.
#[derive(Default)]
pub(crate) struct LockHolders {
    /// Per lock: the holder's machine and fencing token.
    held: BTreeMap<u64, (usize, i64)>,
    highest: BTreeMap<u64, i64>,
    pub taken: u64,
}

impl LockHolders {
    pub(crate) fn acquire(&mut self, lock: u64, holder: usize, fence: i64) -> Result<(), Failure> {
        self.taken += 1;
        let highest = self.highest.insert(lock, fence).unwrap_or(0);
        if fence <= highest {
            let detail = format!("lock {lock}: {fence} after {highest}");
            return Err(Failure::new("A lock's fencing tokens strictly increase.", detail));
        }
        if let Some((other, since)) = self.held.insert(lock, (holder, fence)) {
            let detail = format!(
                "lock {lock}: machine {other} has it since revision {since} and believes that it still holds it, machine {holder} got it at {fence}"
            );
            return Err(Failure::new("At most one client believes that it holds a lock.", detail));
        }
        Ok(())
    }

    pub(crate) fn release(&mut self, lock: u64, holder: usize) {
        if self.held.get(&lock).is_some_and(|(there, _)| *there == holder) {
            self.held.remove(&lock);
        }
    }
}
