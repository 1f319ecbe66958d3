//! API coverage: the requests that members received on this thread, and the errors that they
//! returned. They show which parts of the API are never exercised.

use std::cell::RefCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use norn_node::{Error, Input, Method};

#[derive(Debug, Default)]
pub struct Heard {
    /// Requests with the names of their methods. `Watch` stands for requests on a watch stream.
    pub requests: BTreeSet<(String, Bytes)>,
    pub errors: BTreeSet<String>,
}

thread_local! {
    static HEARD: RefCell<Option<Heard>> = const { RefCell::new(None) };
}

/// Runs a function, and returns the requests and errors that members saw in the meantime.
pub fn listen(run: impl FnOnce()) -> Heard {
    HEARD.set(Some(Heard::default()));
    run();
    HEARD.take().unwrap_or_default()
}

pub(crate) fn inputs(inputs: &[Input]) {
    HEARD.with_borrow_mut(|heard| {
        let Some(heard) = heard else { return };
        for input in inputs {
            match input {
                Input::Call { method: Method::Auth(call), body, .. } => {
                    heard.requests.insert((format!("Auth{call:?}"), body.clone()));
                }
                Input::Call { method, body, .. } => {
                    heard.requests.insert((format!("{method:?}"), body.clone()));
                }
                Input::WatchRequest { body, .. } => {
                    heard.requests.insert(("Watch".to_owned(), body.clone()));
                }
                _ => {}
            }
        }
    });
}

pub(crate) fn answer(result: &Result<Bytes, Error>) {
    if let Err(error) = result {
        HEARD.with_borrow_mut(|heard| {
            if let Some(heard) = heard {
                heard.errors.insert(format!("{error:?}"));
            }
        });
    }
}
