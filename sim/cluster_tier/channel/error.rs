//! Why a call failed, and which failures a correct client must never see.

use h2::Reason;
use norn_harness::failure::Failure;
use norn_node::{Code, Error};

use crate::checkers::responses::CallFailure;
use crate::cluster_tier::state::try_state;
use crate::driver::client::AttemptEnd;
use crate::workload::retries::AttemptError;

/// HTTP/2 errors that blame the peer.
const PROTOCOL_ERRORS: [Reason; 4] = [
    Reason::PROTOCOL_ERROR,
    Reason::FLOW_CONTROL_ERROR,
    Reason::FRAME_SIZE_ERROR,
    Reason::COMPRESSION_ERROR,
];

#[derive(Clone, Debug)]
pub(crate) enum CallError {
    /// The server returned an error status with this message.
    Status(String),
    /// The server reset the stream without a status.
    Canceled,
    /// The server guarantees that it did not process the request.
    Untouched,
    /// The connection broke, or the call timed out.
    Silence,
}

/// Fails the run.
pub(super) fn violation(invariant: &'static str, detail: String) -> CallError {
    if let Some(state) = try_state() {
        state.fail(Failure::new(invariant, detail));
    }
    CallError::Silence
}

impl From<h2::Error> for CallError {
    /// As in grpc-go: a stream that is refused, or that a `GOAWAY` excludes, was not processed.
    fn from(error: h2::Error) -> CallError {
        let is_theirs = error.is_remote();
        match error.reason() {
            Some(reason)
                if PROTOCOL_ERRORS.contains(&reason)
                    || (is_theirs && reason == Reason::ENHANCE_YOUR_CALM) =>
            {
                violation("A member and a correct client agree on HTTP/2.", format!("{error:?}"))
            }
            Some(Reason::REFUSED_STREAM) if is_theirs => CallError::Untouched,
            Some(Reason::CANCEL) if is_theirs && error.is_reset() => CallError::Canceled,
            Some(Reason::NO_ERROR) if is_theirs && error.is_go_away() => CallError::Untouched,
            _ => CallError::Silence,
        }
    }
}

impl CallError {
    /// An error status. Its code must be etcd's, and must not blame the request's encoding.
    pub(super) fn from_status(code: u64, message: String) -> CallError {
        let is = |other: Code| code == other as u64;
        let is_valid = match Error::FIXED.iter().find(|error| error.to_string() == message) {
            // Locks and elections lose the code.
            Some(error) => is(error.code()) || is(Code::Unknown),
            // Storage errors name their file, unless an installation has ended a download.
            None if is(Code::Internal) => {
                message.contains("member/") || message.ends_with("request the snapshot again")
            }
            None => {
                !(is(Code::InvalidArgument)
                    || is(Code::NotFound)
                    || is(Code::Unimplemented)
                    || message.starts_with("grpc: "))
            }
        };
        if !is_valid {
            let detail = format!("code {code}: {message}");
            return violation("A well-formed request gets one of etcd's errors.", detail);
        }
        CallError::Status(message)
    }

    /// The node's error, if the status carries one. Otherwise a timeout.
    pub(crate) fn error(&self) -> Error {
        let CallError::Status(text) = self else { return Error::Timeout };
        let known = Error::FIXED.iter().find(|error| error.to_string() == *text);
        known.cloned().unwrap_or(Error::Timeout)
    }

    /// The failure as the model sees it. Unlike [`CallError::error`], it loses nothing.
    pub(crate) fn into_failure(self) -> CallFailure {
        match self {
            CallError::Status(message) => CallFailure::from_message(message),
            CallError::Canceled | CallError::Silence => CallFailure::Broken,
            CallError::Untouched => CallFailure::Unprocessed,
        }
    }

    /// Whether the server timed the request out, so that its outcome is unknown.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, CallError::Status(text) if text.contains("request timed out"))
    }

    /// Whether the request was rejected because of its token, and so had no effect.
    pub(crate) fn needs_new_token(&self) -> bool {
        [Error::InvalidAuthToken, Error::UserEmpty, Error::AuthOldRevision].contains(&self.error())
    }

    /// Classifies the error for the client's retry rules.
    pub(crate) fn to_attempt_end(&self) -> AttemptEnd {
        match self {
            CallError::Status(_) => AttemptEnd::Failed(AttemptError::Said(self.error())),
            // The only error with this code.
            CallError::Canceled => AttemptEnd::Failed(AttemptError::Said(Error::WatchCanceled)),
            CallError::Untouched => AttemptEnd::Unprocessed,
            CallError::Silence => AttemptEnd::Failed(AttemptError::Broken),
        }
    }
}
