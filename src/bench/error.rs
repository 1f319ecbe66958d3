//! The reasons why a load cannot be completed.

use std::io;

use crate::status::CallFailure;

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Call(#[from] CallFailure),
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    #[error(transparent)]
    Task(tokio::task::JoinError),
    #[error("connection: {0}")]
    Connection(#[source] io::Error),
    #[error("{count} leases take longer to grant than their {ttl} s")]
    SlowGrants { count: u64, ttl: i64 },
}
