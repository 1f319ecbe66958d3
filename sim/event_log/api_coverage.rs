//! Coverage: the requests whose clients got a response on this thread, the errors among those, the
//! allowances that they needed, and the overlaps that occurred. They show what is never exercised.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_node::Error;

use crate::run_plan::overlap::Overlap;

#[derive(Debug, Default)]
pub(crate) struct ApiCoverage {
    /// Requests, each with the name of its message without `Request`.
    pub(crate) requests: BTreeSet<(String, Bytes)>,
    pub errors: BTreeSet<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) api: ApiCoverage,
    pub(crate) overlaps: BTreeSet<Overlap>,
    /// The number of uses, by the allowance's name.
    pub(crate) allowances: BTreeMap<&'static str, u64>,
}

thread_local! {
    /// `None` unless coverage is being collected.
    static COVERAGE: RefCell<Option<Coverage>> = const { RefCell::new(None) };
}

pub(crate) fn collect_all(run: impl FnOnce()) -> Coverage {
    COVERAGE.set(Some(Coverage::default()));
    run();

    COVERAGE.take().unwrap_or_default()
}

/// Records a request whose client has got a response, or this error.
/// `message` is the name of the request's type.
pub(crate) fn record(message: &str, encode: impl FnOnce() -> Bytes, error: Option<&Error>) {
    update(|coverage| {
        let name = message.trim_end_matches("Request");
        coverage.api.requests.insert((name.to_owned(), encode()));

        if let Some(error) = error {
            coverage.api.errors.insert(format!("{error:?}"));
        }
    });
}

pub(crate) fn record_allowances(names: impl Iterator<Item = &'static str>) {
    update(|coverage| {
        for name in names {
            *coverage.allowances.entry(name).or_default() += 1;
        }
    });
}

pub(crate) fn record_overlap(overlap: Overlap) {
    update(|coverage| {
        coverage.overlaps.insert(overlap);
    });
}

fn update(change: impl FnOnce(&mut Coverage)) {
    COVERAGE.with_borrow_mut(|coverage| {
        if let Some(coverage) = coverage {
            change(coverage);
        }
    });
}
