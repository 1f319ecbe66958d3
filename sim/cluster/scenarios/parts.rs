//! Scenarios that are a straight program with conditions.

use std::time::Duration;

use norn_server::platform::runtime::time::timeout;

use super::fail_if_all_run;
use crate::cluster::channel::CallError;

/// Time for one part. It waits for at most one renewal.
pub(super) const PART_TIMEOUT: Duration = Duration::from_secs(60);

/// Why a part ends early.
#[derive(Debug)]
pub(super) enum Stop {
    /// A request has timed out. A connection between members may still be broken from the fault
    /// phase.
    Unanswered,
    Rejected(String),
    /// The source text of a condition that does not hold.
    Wrong(&'static str),
}

impl From<norn_client::Error> for Stop {
    fn from(error: norn_client::Error) -> Stop {
        if error.may_have_happened() { Stop::Unanswered } else { Stop::Rejected(error.to_string()) }
    }
}

impl From<CallError> for Stop {
    fn from(error: CallError) -> Stop {
        match error {
            CallError::Status(ref text) if error.error().code() != norn_node::Code::Unavailable => {
                Stop::Rejected(text.clone())
            }
            _ => Stop::Unanswered,
        }
    }
}

macro_rules! require {
    ($condition:expr) => {
        match $condition {
            true => {}
            false => return Err(Stop::Wrong(stringify!($condition))),
        }
    };
}

pub(super) async fn check_part(
    invariant: &'static str,
    part: impl Future<Output = Result<(), Stop>>,
) {
    let detail = match timeout(PART_TIMEOUT, part).await {
        Ok(Ok(()) | Err(Stop::Unanswered)) => return,
        Ok(Err(Stop::Rejected(text))) => text,
        Ok(Err(Stop::Wrong(condition))) => format!("false: {condition}"),
        Err(_) => format!("no result within {PART_TIMEOUT:?}"),
    };
    fail_if_all_run(invariant, detail);
}
