//! Retries, by the rules of etcd's Go client, which hides many failures from its caller.
//!
//! The server is checked under these rules. If an error makes this client retry a write that took
//! effect, or still may, an invariant is violated.

use norn_node::{Code, Error};

use crate::tracing::history::{Ask, Outcome};

/// Maximum number of attempts per call.
pub const ATTEMPTS_MAX: usize = 100;
/// Backoff after a quorum of the members has been tried, in microseconds.
pub const PAUSE_US: u64 = 25_000;

/// Failure of an attempt.
#[derive(Clone, Debug)]
pub enum Failed {
    /// The server returned an error.
    Said(Error),
    /// The connection broke.
    Broken,
}

/// Whether the client retries an operation after this failure, provided that the caller's deadline
/// has not passed.
pub fn repeats(ask: &Ask, failed: &Failed) -> bool {
    // Renewals use a stream, which has other rules.
    if matches!(ask, Ask::KeepAlive { .. }) {
        return false;
    }
    let code = match failed {
        Failed::Said(Error::NotSupportedForLearner) => return true,
        Failed::Said(error) => error.code(),
        Failed::Broken => Code::Unavailable,
    };
    match code {
        // The client treats these as the end of the attempt, not of the call.
        Code::DeadlineExceeded | Code::Canceled => true,
        Code::Unavailable => is_repeatable(ask),
        _ => false,
    }
}

/// Whether the client considers it harmless to do this operation twice.
fn is_repeatable(ask: &Ask) -> bool {
    !ask.is_write() || matches!(ask, Ask::Grant { .. } | Ask::Revoke { .. })
}

/// Backoff before the next attempt, in microseconds. `attempts` is the number of attempts so far.
pub fn pause_us(made: usize, members: usize) -> u64 {
    let quorum = members / 2 + 1;
    if made.is_multiple_of(quorum) { PAUSE_US } else { 0 }
}

/// Outcome of a call after its last attempt. If a write is rejected, an earlier attempt may still
/// have taken effect.
pub fn after(made: usize, ask: &Ask, outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Refused(_) if made > 1 && ask.is_write() => Outcome::Unknown,
        outcome => outcome,
    }
}
