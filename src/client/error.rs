//! Errors of calls. Each says whether the call may have happened.

use std::fmt;

use crate::etcd_error::EtcdError;
use crate::status::{Code, Status};

/// Reason why a call has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The server refused the call. It changed nothing.
    Refused(Status),
    /// No member took the call. It changed nothing.
    NotSent(Status),
    /// A member had the call, and no answer came. The call may have happened, or may still happen.
    Unanswered(Status),
    /// The revisions before `revision` are compacted: a watch cannot tell what happened in them.
    /// Read the keys, and watch again from there.
    Compacted { revision: i64 },
    /// The lease of a session is over or may be over: another client may hold its locks and
    /// elections.
    SessionLost,
    /// Options that cannot work: a certificate that cannot be read, for example.
    Setup(String),
}

impl Error {
    /// Whether the call may have changed something. `false` is certain.
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Error::Unanswered(_))
    }

    /// The server's status, or one that the client has made because there was none.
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
            Error::NotSent(status) => write!(f, "no member took the call: {}", status.message),
            Error::Unanswered(status) => {
                write!(f, "no answer, the call may have happened: {}", status.message)
            }
            Error::Compacted { revision } => {
                write!(f, "the revisions before {revision} are compacted")
            }
            Error::SessionLost => f.write_str("the lease of the session is over or may be over"),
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

/// The end of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// No server has begun the call, and none will.
    Untouched,
    /// A server ended the call with a status.
    Answered,
    /// The connection broke, or the member was silent.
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

    /// Whether the attempt certainly changed nothing.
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

    /// Whether the member refused the call because it has no leader. It checks this before it looks
    /// at a call.
    pub fn is_leaderless(&self) -> bool {
        self.status.etcd_error() == Some(EtcdError::NoLeader)
    }

    pub fn is_learner(&self) -> bool {
        self.status.etcd_error() == Some(EtcdError::NotSupportedForLearner)
    }

    /// Whether a new token helps. `has_password`: the client can get one.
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
        // A server sends these two only for streams that it has not looked at, and never will.
        let is_untouched = error.is_remote()
            && (error.reason() == Some(h2::Reason::REFUSED_STREAM)
                || error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR));
        let text = format!("error reading from server: {error}");
        if is_untouched { Failure::untouched(text) } else { Failure::lost(text) }
    }
}
