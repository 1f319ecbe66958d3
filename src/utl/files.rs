//! File operations that never destroy existing data, and keep files readable for the server.

pub(crate) mod directories;
mod error;
pub(crate) mod ownership;
pub(crate) mod replace;

pub(crate) use error::FileError;
