//! The compression of a call, by its headers.

pub use norn_grpc::call::Compression;

use crate::connections::metadata::Metadata;
use crate::connections::reply::Status;

/// Determines a call's compression from its headers.
pub trait Named: Sized {
    /// # Errors
    /// The encoding is not supported.
    fn of(headers: &impl Metadata) -> Result<Self, Status>;
}

impl Named for Compression {
    fn of(headers: &impl Metadata) -> Result<Compression, Status> {
        Ok(Compression::named(headers.value("grpc-encoding"))?)
    }
}
