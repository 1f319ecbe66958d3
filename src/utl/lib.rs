//! Offline tools: inspect and restore snapshots, and repair, convert and compare data directories.
//!
//! All commands operate on a bbolt database. A snapshot already is one. For a data directory, one
//! is exported by opening the member without clients, peers or a real clock.

pub mod bbolt;
pub mod cli;
pub mod commands;
pub mod data_dir;
mod files;
mod log;
pub mod recovery;
pub mod salvage;
pub mod snapshot;
