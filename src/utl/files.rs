//! File operations that never destroy existing data, and keep files readable for the server.

pub(crate) mod ownership;
pub(crate) mod replace;
