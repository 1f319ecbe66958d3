//! Client errors. Each tells whether the request may have taken effect.

use std::fmt;

use crate::etcd_error::EtcdError;
use crate::status::{Code, Status};

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The server rejected the request. It had no effect.
    Refused(Status),
    /// No member accepted the request. It had no effect.
    NotSent(Status),
    /// The request was sent, but the outcome is indeterminate: it may have taken effect, or may
    /// still do so.
    Unanswered(Status),
    /// The revisions before `revision` are compacted, so a watch cannot deliver their events. Read
    /// the keys again, and watch from the revision of that read. A watch also ends so if the
    /// cluster was restored or replaced.
    Compacted {
        /// The oldest revision that can still be watched.
        revision: i64,
    },
    /// The session's lease has expired or may have: another client may hold its locks and
    /// elections.
    SessionLost,
    /// Invalid configuration, such as an unreadable certificate.
    Setup(String),
}

impl Error {
    /// Whether the request may have taken effect. If `false`, it certainly did not.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Error::Unanswered(_))
    }

    /// The gRPC status: the server's, or one that the client made up if it received none.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Error::Refused(status) | Error::NotSent(status) | Error::Unanswered(status) => {
                Some(status)
            }
            _ => None,
        }
    }

    /// Identifies a well-known error of the etcd API, so that callers need not compare messages.
    pub fn etcd_error(&self) -> Option<EtcdError> {
        match self {
            Error::Compacted { .. } => Some(EtcdError::Compacted),
            _ => self.status()?.etcd_error(),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(status) => f.write_str(&status.message),
            Error::NotSent(status) => {
                write!(f, "no member accepted the request: {}", status.message)
            }
            Error::Unanswered(status) if may_follow_apply(status) => {
                write!(f, "{} (the request may have taken effect)", status.message)
            }
            Error::Unanswered(status) => {
                write!(f, "no response, the request may have taken effect: {}", status.message)
            }
            Error::Compacted { revision } => {
                write!(f, "the revisions before {revision} are compacted")
            }
            Error::SessionLost => {
                f.write_str("the session's lease has expired or may have expired")
            }
            Error::Setup(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.status().map(|status| status as _)
    }
}

/// One attempt that failed.
#[derive(Clone, Debug)]
pub(crate) struct AttemptError {
    pub status: Status,
    pub outcome: AttemptOutcome,
}

/// How far a failed attempt got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptOutcome {
    /// No server has started to process the request, and none will.
    NotSent,
    /// A server ended the call with a status.
    Responded,
    /// The connection broke, or the member stopped responding.
    Lost,
}

impl AttemptError {
    pub(crate) fn not_sent(message: impl Into<String>) -> AttemptError {
        AttemptError {
            status: Status::new(Code::Unavailable, message),
            outcome: AttemptOutcome::NotSent,
        }
    }

    pub(crate) fn responded(status: Status) -> AttemptError {
        AttemptError { status, outcome: AttemptOutcome::Responded }
    }

    pub(crate) fn lost(message: impl Into<String>) -> AttemptError {
        AttemptError {
            status: Status::new(Code::Unavailable, message),
            outcome: AttemptOutcome::Lost,
        }
    }

    /// Whether the attempt certainly had no effect.
    pub(crate) fn had_no_effect(&self) -> bool {
        match self.outcome {
            AttemptOutcome::NotSent => true,
            AttemptOutcome::Lost => false,
            AttemptOutcome::Responded if may_follow_apply(&self.status) => false,
            AttemptOutcome::Responded => {
                use Code::{
                    Aborted, Canceled, DataLoss, DeadlineExceeded, Internal, Unavailable, Unknown,
                };
                let may_have_applied = matches!(
                    self.status.code,
                    Aborted
                        | Canceled
                        | DataLoss
                        | DeadlineExceeded
                        | Internal
                        | Unavailable
                        | Unknown
                );
                !may_have_applied
                    || self.is_leaderless()
                    || self.is_not_applying()
                    || self.is_learner()
                    || self.is_auth_rejection()
            }
        }
    }

    /// Whether the member rejected the call for lack of a leader. It checks this before processing
    /// the request.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.status.etcd_error() == Some(EtcdError::NoLeader)
    }

    /// Whether the member rejected the call because it lags. It checks this before proposing.
    fn is_not_applying(&self) -> bool {
        self.is_transient() && self.status.etcd_error() == Some(EtcdError::NotApplied)
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.status.etcd_error() == Some(EtcdError::NotSupportedForLearner)
    }

    /// Whether the member did not accept the caller's identity, so that a new auth token may help.
    pub(crate) fn is_token_rejection(&self) -> bool {
        use EtcdError::{AuthOldRevision, InvalidAuthToken, UserEmpty};
        matches!(self.status.etcd_error(), Some(InvalidAuthToken | AuthOldRevision | UserEmpty))
    }

    fn is_auth_rejection(&self) -> bool {
        self.is_token_rejection() || self.status.etcd_error() == Some(EtcdError::PermissionDenied)
    }

    /// Whether the status code means that the same request may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.status.code, Code::Unavailable | Code::Canceled | Code::DeadlineExceeded)
    }
}

/// Whether a server may send this error after it has applied the request, although its code
/// otherwise means a rejection. etcd applies the write that exceeds the quota and then reports it
/// as failed, and the size of a response is known only after the apply.
fn may_follow_apply(status: &Status) -> bool {
    status.etcd_error() == Some(EtcdError::NoSpace)
        || status.code == Code::ResourceExhausted
            && status.message.contains("trying to send message larger than max")
}

impl From<AttemptError> for Error {
    fn from(failure: AttemptError) -> Error {
        match (failure.outcome, failure.had_no_effect()) {
            (AttemptOutcome::NotSent, _) | (AttemptOutcome::Lost, true) => {
                Error::NotSent(failure.status)
            }
            (AttemptOutcome::Responded, true) => Error::Refused(failure.status),
            _ => Error::Unanswered(failure.status),
        }
    }
}

impl From<h2::Error> for AttemptError {
    fn from(error: h2::Error) -> AttemptError {
        // A server sends these two only for streams that it has not processed and never will.
        let is_untouched = error.is_remote()
            && (error.reason() == Some(h2::Reason::REFUSED_STREAM)
                || error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR));
        let text = format!("error reading from server: {error}");
        if is_untouched { AttemptError::not_sent(text) } else { AttemptError::lost(text) }
    }
}
