//! The gRPC layer above HTTP/2: message framing, compression, deadlines and status codes.

pub(crate) mod compression;
pub mod message;
pub mod status;
pub mod timeout;

pub use compression::Compression;
pub use message::MessageDecoder;
pub use status::ErrorStatus;
