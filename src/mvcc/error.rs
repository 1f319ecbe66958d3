//! Errors of reads and compactions of the key space.

use std::fmt;

/// Why a read or compaction failed. `V` is the error type of the [`crate::Values`] implementation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error<V> {
    /// The requested revision is below the compacted one, or, for a compaction, not above it.
    Compacted,
    /// The requested revision does not exist yet.
    Future,
    /// The value could not be read.
    Values(V),
    /// The value was read but is not a `KeyValue`.
    Corrupt(crate::CodecError),
}

impl<V: fmt::Display> fmt::Display for Error<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Compacted => f.write_str("mvcc: required revision has been compacted"),
            Error::Future => f.write_str("mvcc: required revision is a future revision"),
            Error::Values(error) => write!(f, "{error}"),
            Error::Corrupt(error) => write!(f, "stored value: {error}"),
        }
    }
}

impl<V: fmt::Debug + fmt::Display> std::error::Error for Error<V> {}
