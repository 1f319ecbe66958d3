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
    /// the keys again, and watch from the revision of that read.
    Compacted { revision: i64 },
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
pub(crate) struct Failure {
    pub status: Status,
    pub fate: Fate,
}

/// How far a failed attempt got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// No server has started to process the request, and none will.
    Untouched,
    /// A server ended the call with a status.
    Answered,
    /// The connection broke, or the member stopped responding.
    Lost,
}

impl Failure {
    pub fn untouched(message: impl Into<String>) -> Failure {
        Failure { status: Status::new(Code::Unavailable, message), fate: Fate::Untouched }
    }

    pub fn answered(status: Status) -> Failure {
        Failure { status, fate: Fate::Answered }
    }

    pub fn lost(message: impl Into<String>) -> Failure {
        Failure { status: Status::new(Code::Unavailable, message), fate: Fate::Lost }
    }

    /// Whether the attempt certainly had no effect.
    pub fn is_certain(&self) -> bool {
        match self.fate {
            Fate::Untouched => true,
            Fate::Lost => false,
            Fate::Answered => {
                use Code::{
                    Aborted, Canceled, DataLoss, DeadlineExceeded, Internal, Unavailable, Unknown,
                };
                let may = matches!(
                    self.status.code,
                    Aborted
                        | Canceled
                        | DataLoss
                        | DeadlineExceeded
                        | Internal
                        | Unavailable
                        | Unknown
                );
                !may || self.is_leaderless() || self.is_learner()
            }
        }
    }

    /// Whether the member rejected the call for lack of a leader. It checks this before processing
    /// the request.
    pub fn is_leaderless(&self) -> bool {
        self.status.etcd_error() == Some(EtcdError::NoLeader)
    }

    pub fn is_learner(&self) -> bool {
        self.status.etcd_error() == Some(EtcdError::NotSupportedForLearner)
    }

    /// Whether a new auth token would help. `has_password`: the client can fetch one.
    pub fn wants_token(&self, has_password: bool) -> bool {
        use EtcdError::{AuthOldRevision, InvalidAuthToken, UserEmpty};
        has_password
            && matches!(
                self.status.etcd_error(),
                Some(InvalidAuthToken | AuthOldRevision | UserEmpty)
            )
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        match (failure.fate, failure.is_certain()) {
            (Fate::Untouched, _) | (Fate::Lost, true) => Error::NotSent(failure.status),
            (Fate::Answered, true) => Error::Refused(failure.status),
            _ => Error::Unanswered(failure.status),
        }
    }
}

impl From<h2::Error> for Failure {
    fn from(error: h2::Error) -> Failure {
        // A server sends these two only for streams that it has not processed and never will.
        let is_untouched = error.is_remote()
            && (error.reason() == Some(h2::Reason::REFUSED_STREAM)
                || error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR));
        let text = format!("error reading from server: {error}");
        if is_untouched { Failure::untouched(text) } else { Failure::lost(text) }
    }
}
