//! Snapshots: their files, the work of encoding them, and their transfer between members.

pub(crate) mod file_reader;
pub(crate) mod file_writer;
pub(crate) mod job;
pub(crate) mod receiver;
pub(crate) mod sender;
mod wire;
