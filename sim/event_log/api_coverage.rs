//! Coverage: the requests whose clients got a response on this thread, the errors among those, and
//! the overlaps that occurred. They show what is never exercised.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use norn_node::Error;

use crate::run_plan::overlap::Overlap;

#[derive(Debug, Default)]
pub struct ApiCoverage {
    /// Requests, each with the name of its message without `Request`.
    pub requests: BTreeSet<(String, Bytes)>,
    pub errors: BTreeSet<String>,
}

thread_local! {
    static COVERAGE: RefCell<Option<(ApiCoverage, BTreeSet<Overlap>)>> = const { RefCell::new(None) };
}

/// Runs a function, and returns the requests and errors that clients had in the meantime.
pub fn collect(run: impl FnOnce()) -> ApiCoverage {
    collect_with_overlaps(run).0
}

pub(crate) fn collect_with_overlaps(run: impl FnOnce()) -> (ApiCoverage, BTreeSet<Overlap>) {
    COVERAGE.set(Some(Default::default()));
    run();
    COVERAGE.take().unwrap_or_default()
}

/// Records a request whose client has got a response, or this error.
/// `message` is the name of the request's type.
pub(crate) fn record(message: &str, encode: impl FnOnce() -> Bytes, error: Option<&Error>) {
    COVERAGE.with_borrow_mut(|coverage| {
        let Some((coverage, _)) = coverage else { return };
        let name = message.trim_end_matches("Request");
        coverage.requests.insert((name.to_owned(), encode()));
        coverage.errors.extend(error.map(|error| format!("{error:?}")));
    });
}

pub(crate) fn record_overlap(overlap: Overlap) {
    COVERAGE.with_borrow_mut(|all| all.iter_mut().for_each(|(_, it)| it.extend([overlap])));
}
