//! Why a scenario ends early.

use norn_harness::failure::Failure;

use crate::cluster_tier::channel::CallError;

#[derive(Debug)]
pub(super) enum Stop {
    /// Nothing can be concluded: a precondition is missing, or a request has timed out on a peer
    /// connection that may still be broken from the fault phase.
    Inconclusive,
    /// Violates the scenario's invariant, unless there are faults.
    Failed(String),
    /// Violates another invariant, unless there are faults.
    Unmet(Failure),
    /// No fault justifies it.
    Wrong(Failure),
}

impl Stop {
    /// For an error that is never inconclusive.
    pub(super) fn failed(error: impl std::fmt::Debug) -> Stop {
        Stop::Failed(format!("{error:?}"))
    }
}

impl From<norn_client::Error> for Stop {
    fn from(error: norn_client::Error) -> Stop {
        if error.may_have_happened() { Stop::Inconclusive } else { Stop::Failed(error.to_string()) }
    }
}

impl From<CallError> for Stop {
    fn from(error: CallError) -> Stop {
        match error {
            CallError::Status(ref text) if error.error().code() != norn_node::Code::Unavailable => {
                Stop::Failed(text.clone())
            }
            _ => Stop::Inconclusive,
        }
    }
}

macro_rules! require {
    ($condition:expr) => {
        match $condition {
            true => {}
            false => return Err(Stop::Failed(concat!("false: ", stringify!($condition)).into())),
        }
    };
}
