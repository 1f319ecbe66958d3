//! Retries, by the rules of etcd's Go client, which hides many failures from its caller.
//!
//! The server is checked under these rules. If an error makes this client retry a write that took
//! effect, or still may, an invariant is violated.

use norn_node::{Code, Error};

use crate::event_log::history::{OpRequest, Outcome};

/// Maximum number of attempts per call.
pub(crate) const ATTEMPTS_MAX: usize = 100;
/// Backoff after a quorum of the members has been tried, in microseconds.
pub(crate) const BACKOFF_US: u64 = 25_000;

/// Failure of an attempt.
#[derive(Clone, Debug)]
pub(crate) enum AttemptError {
    /// The server returned an error.
    Said(Error),
    /// The connection broke.
    Broken,
}

/// Whether the client retries an operation after this failure, provided that the caller's deadline
/// has not passed.
pub(crate) fn should_retry(request: &OpRequest, failure: &AttemptError) -> bool {
    // Renewals use a stream, which has other rules.
    if matches!(request, OpRequest::KeepAlive { .. }) {
        return false;
    }
    let code = match failure {
        AttemptError::Said(Error::NotSupportedForLearner) => return true,
        AttemptError::Said(error) => error.code(),
        AttemptError::Broken => Code::Unavailable,
    };
    match code {
        // The client treats these as the end of the attempt, not of the call.
        Code::DeadlineExceeded | Code::Canceled => true,
        Code::Unavailable => is_idempotent(request),
        _ => false,
    }
}

/// Whether the client considers it harmless to do this operation twice.
fn is_idempotent(request: &OpRequest) -> bool {
    !request.is_write() || matches!(request, OpRequest::Grant { .. } | OpRequest::Revoke { .. })
}

/// Backoff before the next attempt, in microseconds. `attempts` is the number of attempts so far.
pub(crate) fn backoff_us(attempts: usize, members: usize) -> u64 {
    let quorum = members / 2 + 1;
    if attempts.is_multiple_of(quorum) { BACKOFF_US } else { 0 }
}

/// Outcome of a call after its last attempt. If a write is rejected, an earlier attempt may still
/// have taken effect.
pub(crate) fn final_outcome(attempts: usize, request: &OpRequest, outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Refused(_) if attempts > 1 && request.is_write() => Outcome::Unknown,
        outcome => outcome,
    }
}
