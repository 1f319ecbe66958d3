//! The error of a failed node startup.

use std::fmt;

use norn_storage::DiskError;
use norn_storage::bbolt::BoltError;
use norn_storage::revlog::RevLogError;
use norn_storage::wal::WalError;

/// Reason why a node could not be opened, for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootError(pub String);

impl fmt::Display for BootError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for BootError {}

impl From<DiskError> for BootError {
    fn from(error: DiskError) -> BootError {
        BootError(error.to_string())
    }
}

impl From<WalError> for BootError {
    fn from(error: WalError) -> BootError {
        BootError(error.to_string())
    }
}

impl From<RevLogError> for BootError {
    fn from(error: RevLogError) -> BootError {
        BootError(error.to_string())
    }
}

impl From<BoltError> for BootError {
    fn from(error: BoltError) -> BootError {
        BootError(format!("database: {error}"))
    }
}
