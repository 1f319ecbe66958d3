//! API coverage: the requests that members received on this thread, and the errors that they
//! returned. They show which parts of the API are never exercised.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use norn_node::{Error, Method, NodeInput};

#[derive(Debug, Default)]
pub struct ApiCoverage {
    /// Requests with the names of their methods. `Watch` stands for requests on a watch stream.
    pub requests: BTreeSet<(String, Bytes)>,
    pub errors: BTreeSet<String>,
}

thread_local! {
    static COVERAGE: RefCell<Option<ApiCoverage>> = const { RefCell::new(None) };
}

/// Runs a function, and returns the requests and errors that members saw in the meantime.
pub fn collect(run: impl FnOnce()) -> ApiCoverage {
    COVERAGE.set(Some(ApiCoverage::default()));
    run();
    COVERAGE.take().unwrap_or_default()
}

pub(crate) fn record_inputs(inputs: &[NodeInput]) {
    COVERAGE.with_borrow_mut(|coverage| {
        let Some(coverage) = coverage else { return };
        for input in inputs {
            match input {
                NodeInput::Call { method: Method::Auth(call), body, .. } => {
                    coverage.requests.insert((format!("Auth{call:?}"), body.clone()));
                }
                NodeInput::Call { method, body, .. } => {
                    coverage.requests.insert((format!("{method:?}"), body.clone()));
                }
                NodeInput::WatchRequest { body, .. } => {
                    coverage.requests.insert(("Watch".to_owned(), body.clone()));
                }
                _ => {}
            }
        }
    });
}

pub(crate) fn record_reply(result: &Result<Bytes, Error>) {
    if let Err(error) = result {
        COVERAGE.with_borrow_mut(|coverage| {
            if let Some(coverage) = coverage {
                coverage.errors.insert(format!("{error:?}"));
            }
        });
    }
}
