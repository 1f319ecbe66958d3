//! The memory for all remote clients' requests and responses, including unfinished frames.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use norn_replica::member::Refusal;

const BYTES_MAX: usize = 128 << 20;
/// Requests beyond this size get less of the budget, so that they cannot keep small ones out.
const SMALL_REQUEST_BYTES: usize = 4 << 10;
/// No request gets the last part, so that there is always room for answers.
const SMALL_REQUESTS_UNTIL: usize = BYTES_MAX / 8 * 7;
const LARGE_REQUESTS_UNTIL: usize = BYTES_MAX / 4 * 3;
/// About what a request takes beside its frame.
const REQUEST_OVERHEAD_BYTES: usize = 512;
/// A connection's queries wait while it has this many bytes of responses that are not sent.
const UNSENT_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Default)]
pub(crate) struct Budget(Arc<AtomicUsize>);

/// One connection's part of the budget.
pub(crate) struct Account {
    budget: Budget,
    unsent_bytes: AtomicUsize,
}

/// The bytes of one request and of its response. They count until this is dropped.
pub(crate) struct Charge {
    account: Arc<Account>,
    request_bytes: usize,
    response_bytes: usize,
}

impl Budget {
    pub(crate) fn used(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(crate) fn open_account(&self) -> Arc<Account> {
        Arc::new(Account { budget: self.clone(), unsent_bytes: AtomicUsize::new(0) })
    }
}

impl Account {
    /// Charges a request before its frame is read.
    pub(crate) fn charge(self: &Arc<Self>, frame_bytes: usize) -> Result<Charge, Refusal> {
        let is_small = frame_bytes <= SMALL_REQUEST_BYTES;
        let limit = if is_small { SMALL_REQUESTS_UNTIL } else { LARGE_REQUESTS_UNTIL };

        let request_bytes = frame_bytes + REQUEST_OVERHEAD_BYTES;
        let add = |used: usize| Some(used + request_bytes).filter(|sum| *sum <= limit);

        if self.budget.0.try_update(Relaxed, Relaxed, add).is_err() {
            let mebibytes = BYTES_MAX >> 20;
            return Err(Refusal::Overloaded(format!("{mebibytes} MiB for requests and responses")));
        }
        Ok(Charge { account: self.clone(), request_bytes, response_bytes: 0 })
    }
}

impl Charge {
    /// Whether an answer may be built now.
    pub(crate) fn has_room(&self) -> bool {
        self.account.budget.used() < BYTES_MAX
            && self.account.unsent_bytes.load(Relaxed) < UNSENT_BYTES_MAX
    }

    /// Adds a response, which exists already and so may exceed the budget.
    pub(crate) fn add_response(&mut self, bytes: usize) {
        self.response_bytes += bytes;
        self.account.budget.0.fetch_add(bytes, Relaxed);
        self.account.unsent_bytes.fetch_add(bytes, Relaxed);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.budget.0.fetch_sub(self.request_bytes + self.response_bytes, Relaxed);
        self.account.unsent_bytes.fetch_sub(self.response_bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_leave_room_for_small_ones_and_for_answers() {
        let budget = Budget::default();
        let account = budget.open_account();

        let large: Vec<Charge> = std::iter::from_fn(|| account.charge(1 << 20).ok()).collect();
        let small: Vec<Charge> = std::iter::from_fn(|| account.charge(1 << 10).ok()).collect();
        assert!(!large.is_empty() && small[0].has_room());

        drop((large, small));
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn client_that_does_not_read_holds_up_only_its_own_queries() {
        let budget = Budget::default();
        let [mut slow, other] = [(); 2].map(|()| budget.open_account().charge(10).unwrap());

        slow.add_response(UNSENT_BYTES_MAX);
        assert!(!slow.has_room() && other.has_room());
    }
}
