//! The layer of gRPC above HTTP/2: messages and their compression, deadlines, and the status with which a call ends.

pub mod compression;
pub mod message;
pub mod status;
pub mod timeout;

pub use compression::Compression;
pub use message::Messages;
pub use status::Refusal;
