//! Errors whose cause is not in the log: timeouts, elections, limits and the disk. Most are always
//! allowed: the monitors check a few, and liveness checks that they end with the faults.

use norn_node::{Credentials, Error};

use super::{Exchange, Path, ResponseCheck};
use crate::checkers::model::Model;
use crate::checkers::model::validation::{Consistency, consistency, needs_space};
use crate::workload::rpc::Request;

/// A request's entry is at most this much longer than the request.
const ENTRY_OVERHEAD_BYTES: usize = 200;

impl ResponseCheck {
    pub(super) fn is_circumstantial(
        &self,
        model: &Model,
        exchange: &Exchange,
        error: &Error,
    ) -> bool {
        let request = &exchange.request;
        let first = model.state(exchange.first_local_index());
        let last = model.state(model.applied);
        let was_auth_enabled_meanwhile = || {
            let mut states = model.table_changes(first.index);
            states.any(|it| !it.tables.auth.is_enabled)
                && states.any(|it| it.tables.auth.is_enabled)
        };
        match error {
            Error::Timeout
            | Error::DeadlineExceeded
            | Error::Stopped
            | Error::Storage(_)
            | Error::NoLeader
            | Error::TooManyRequests => true,
            Error::LeaderChanged
            | Error::ProposalDropped
            | Error::TimeoutWaitAppliedIndex
            | Error::TimeoutDueToLeaderFail
            | Error::TimeoutDueToConnectionLost => {
                consistency(request) != Consistency::Local || exchange.path != Path::Node
            }
            // The quota and the disk are each member's own.
            Error::NoSpace => needs_space(request) && !self.deployment.has_ample_space,
            Error::RequestTooLarge => {
                let limit = self.deployment.request_limits.first();
                limit.is_some_and(|limit| request.encode().len() + ENTRY_OVERHEAD_BYTES > *limit)
            }
            Error::NotPrimaryLessor => exchange.is_lease_call() && exchange.path == Path::Node,
            Error::NotLeader => {
                matches!(request, Request::MoveLeader(_) | Request::MemberPromote(_))
            }
            Error::TransferTimeout => matches!(request, Request::MoveLeader(_)),
            Error::Unhealthy | Error::MemberNotEnoughStarted => request.is_membership_change(),
            Error::LearnerNotReady => matches!(request, Request::MemberPromote(_)),
            Error::TooManyLearners => {
                let mut states = model.table_changes(exchange.newest);
                matches!(request, Request::MemberAdd(r) if r.is_learner)
                    && states.any(|state| state.tables.members.values().any(|it| it.is_learner))
            }
            Error::NotSupportedForLearner => exchange.member.is_none(),
            // A compaction may overtake a response that is read in chunks.
            Error::Compacted => match request {
                Request::Range(r) | Request::RangeStream(r) if r.revision <= 0 => {
                    first.revision < last.compacted
                }
                Request::Txn(_) => {
                    consistency(request) != Consistency::Logged && first.revision < last.compacted
                }
                _ => false,
            },
            Error::InvalidAuthToken | Error::UserEmpty | Error::AuthOldRevision
                if exchange.path == Path::Library =>
            {
                true
            }
            // A server discards the credentials of a call that arrives before authentication is
            // enabled.
            Error::UserEmpty if exchange.path != Path::Node && was_auth_enabled_meanwhile() => true,
            // A follower can forward a token to the leader, but not a certificate.
            Error::UserEmpty if matches!(request, Request::MemberPromote(_)) => {
                let is_forwardable = matches!(&exchange.credentials, Credentials::Token(_));
                let mut states = model.table_changes(first.index);
                exchange.path != Path::Node
                    && !is_forwardable
                    && states.any(|state| state.tables.auth.is_enabled)
            }
            // Only the core tier passes a client's token on with its login.
            Error::InvalidAuthToken if matches!(request, Request::Authenticate(_)) => {
                exchange.path == Path::Node && matches!(exchange.credentials, Credentials::Token(_))
            }
            Error::InvalidAuthToken => {
                let mut states = model.table_changes(first.index);
                self.may_lack_token(exchange) && states.any(|state| state.tables.auth.is_enabled)
            }
            // A server compares the auth revision again after a read.
            Error::AuthOldRevision => {
                exchange.path != Path::Node
                    && consistency(request) != Consistency::Logged
                    && first.tables.auth.revision != last.tables.auth.revision
            }
            _ => false,
        }
    }

    /// Tokens expire in the cluster tier, and a member knows only those of entries that it applied.
    fn may_lack_token(&self, exchange: &Exchange) -> bool {
        let Credentials::Token(token) = &exchange.credentials else { return false };
        let base = exchange.member.and_then(|id| self.deployment.bases.get(&id));
        let is_applied = |(_, issued): &(String, u64)| base.is_some_and(|base| issued > base);
        exchange.path != Path::Node || !self.tokens.get(&**token).is_some_and(is_applied)
    }
}
