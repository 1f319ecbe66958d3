//! The compression of a call, by its headers.

pub use norn_grpc::call::Compression;

use crate::connections::metadata::Metadata;
use crate::connections::reply::Status;

/// Determines a call's compression from its headers.
pub(crate) trait FromHeaders: Sized {
    /// # Errors
    /// The encoding is not supported.
    fn from_headers(headers: &impl Metadata) -> Result<Self, Status>;
}

impl FromHeaders for Compression {
    fn from_headers(headers: &impl Metadata) -> Result<Compression, Status> {
        Ok(Compression::from_header(headers.value("grpc-encoding"))?)
    }
}
