//! The client identifies the server's errors.

use std::error::Error as _;

use norn_client::{Code, EtcdError, Status};
use norn_node::Error;

#[test]
fn the_client_identifies_each_error_by_the_servers_message() {
    for (error, expected) in [
        (Error::NoLeader, EtcdError::NoLeader),
        (Error::NotSupportedForLearner, EtcdError::NotSupportedForLearner),
        (Error::TimeoutWaitAppliedIndex, EtcdError::NotApplied),
        (Error::TooManyLearners, EtcdError::TooManyLearners),
        (Error::Compacted, EtcdError::Compacted),
        (Error::LeaseNotFound, EtcdError::LeaseNotFound),
        (Error::NoSpace, EtcdError::NoSpace),
        (Error::PermissionDenied, EtcdError::PermissionDenied),
        (Error::AuthFailed, EtcdError::AuthFailed),
        (Error::InvalidAuthToken, EtcdError::InvalidAuthToken),
        (Error::AuthOldRevision, EtcdError::AuthOldRevision),
        (Error::UserEmpty, EtcdError::UserEmpty),
        (Error::NotEnabledAuth, EtcdError::AuthNotEnabled),
        (Error::RootRoleNotExist, EtcdError::RootRoleNotGranted),
        (Error::RoleAlreadyExist, EtcdError::RoleAlreadyExists),
    ] {
        let status = Status::new(Code::from_number(error.code() as usize), error.to_string());
        let error = norn_client::Error::Refused(status.clone());
        assert_eq!(error.etcd_error(), Some(expected), "{status}");
        assert_eq!(error.source().and_then(|source| source.downcast_ref()), Some(&status));
    }
    assert_eq!(Status::new(Code::Unavailable, "no leader").etcd_error(), None);
}
