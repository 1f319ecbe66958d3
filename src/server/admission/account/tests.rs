use futures_util::FutureExt as _;

use super::*;

const MIB: usize = 1 << 20;

/// Runs a test with accounts of one budget. A reservation that waits needs a timer.
fn with_accounts(limit: usize, count: usize, test: impl FnOnce(&[Arc<Account>])) {
    let budget = MemoryBudget::new(limit, u32::MAX, None);
    let accounts: Vec<_> = (0..count).map(|_| Account::open(&budget, None)).collect();
    runtime::block_on(async { test(&accounts) }).unwrap();
    assert_eq!((budget.used.sum(), budget.queued.sum()), (0, 0));
}

fn try_reserve(account: &Arc<Account>, what: Use, bytes: usize) -> Option<Charge> {
    let reserving = Arc::clone(account).reserve(what, bytes);
    tokio::task::unconstrained(reserving).now_or_never()
}

/// Takes responses of a mebibyte for as long as that is allowed.
fn fill(account: &Arc<Account>) -> Vec<Charge> {
    std::iter::from_fn(|| try_reserve(account, Use::Responses, MIB)).collect()
}

#[test]
fn request_that_fills_the_budget_can_be_sorted_and_answered() {
    with_accounts(16 * MIB, 1, |accounts| {
        let uses = [Use::Requests, Use::Sorts, Use::Streaming, Use::Responses];
        let held = uses.map(|what| try_reserve(&accounts[0], what, 16 * MIB));
        assert!(held.iter().all(Option::is_some));
    });
}

#[test]
fn heaviest_connection_waits_first() {
    with_accounts(300 * MIB, 2, |accounts| {
        let held = fill(&accounts[0]);
        assert_eq!(held.len(), 100, "a third, which is half of the rest");
        let _some = try_reserve(&accounts[1], Use::Responses, 10 * MIB).unwrap();
        assert!(!accounts[0].fits(0) && accounts[1].fits(0));
    });
}

#[test]
fn any_number_of_connections_stays_within_the_budget() {
    with_accounts(256 * MIB, 5_000, |accounts| {
        let held: Vec<_> = accounts.iter().map(fill).collect();
        assert!(accounts[0].budget.used.sum() <= 256 * MIB);
        assert!(held[4_999].is_empty() && accounts[4_999].fits(0), "small calls never wait");
    });
}

#[test]
fn request_larger_than_the_share_proceeds_alone() {
    with_accounts(16 * MIB, 1, |accounts| {
        let first = try_reserve(&accounts[0], Use::Requests, 12 * MIB).unwrap();
        let mut second = Box::pin(Arc::clone(&accounts[0]).reserve(Use::Requests, 12 * MIB));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(!accounts[0].budget.needs(&accounts[0].held), "it waits only for itself");

        drop(first);
        assert!(second.now_or_never().is_some());
    });
}

#[test]
fn waiter_needs_only_the_memory_of_its_own_use() {
    with_accounts(64 * MIB, 3, |accounts| {
        let _sorted = try_reserve(&accounts[0], Use::Sorts, 28 * MIB).unwrap();
        let _events = accounts[1].charge(Use::Events, MIB);
        let mut waiter = Box::pin(Arc::clone(&accounts[2]).reserve(Use::Sorts, 28 * MIB));

        assert!(waiter.as_mut().now_or_never().is_none());
        let needs = |account: &Account| account.budget.needs(&account.held);
        assert!(needs(&accounts[0]) && !needs(&accounts[1]));
    });
}

#[test]
fn connections_get_memory_in_the_order_in_which_they_asked() {
    with_accounts(16 * MIB, 3, |accounts| {
        let held = try_reserve(&accounts[0], Use::Requests, 8 * MIB).unwrap();
        let mut large = Box::pin(Arc::clone(&accounts[1]).reserve(Use::Requests, 6 * MIB));
        assert!(large.as_mut().now_or_never().is_none());

        let mut later = Box::pin(Arc::clone(&accounts[2]).reserve(Use::Requests, MIB));
        assert!(later.as_mut().now_or_never().is_none(), "it would fit");

        drop(held);
        assert!(later.as_mut().now_or_never().is_none());
        assert!(large.now_or_never().is_some() && later.now_or_never().is_some());
    });
}

#[test]
fn slice_keeps_its_whole_buffer_charged() {
    with_accounts(16 * MIB, 1, |accounts| {
        let buffer = accounts[0].charge_buffer(Use::Responses, vec![0; MIB].into());
        let _last = buffer.slice(MIB - 1..);
        drop(buffer);
        assert_eq!(accounts[0].held.sum(), MIB);
    });
}

#[test]
fn call_does_not_wait_for_its_own_response() {
    with_accounts(16 * MIB, 1, |accounts| {
        let promised = Arc::clone(&accounts[0]).promise_response(20 * MIB).now_or_never();
        assert!(promised.is_some() && accounts[0].fits(0));
    });
}

#[test]
fn reservations_follow_a_changed_limit() {
    with_accounts(300 * MIB, 1, |accounts| {
        accounts[0].budget.set_limit(30 * MIB);
        assert_eq!(fill(&accounts[0]).len(), 10);

        accounts[0].budget.set_limit(60 * MIB);
        assert_eq!(fill(&accounts[0]).len(), 20);
    });
}
