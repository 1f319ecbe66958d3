//! Integration tests of the crate's public API. Everything runs on `MemDisk`.

mod bolt;
mod interop;
mod large_values;
mod revlog;
mod revlog_workload;
mod support;
mod transfer;
mod wal;
mod wal_crashes;
mod wal_damage;
mod wal_segments;
mod wal_workload;
