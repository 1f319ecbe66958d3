//! File operations that never destroy existing data, and keep files readable for the server.

mod error;
pub(crate) mod ownership;
pub(crate) mod replace;

pub(crate) use error::FileError;
