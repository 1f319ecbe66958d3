//! The operating system: disk and files, threads, clocks, sockets and signals. `runtime` has a
//! simulated twin of each.

pub mod disk;
#[allow(dead_code, reason = "the simulated runtime has its own, and so has macOS")]
mod memory;
pub mod open_files;
#[allow(dead_code, unused_imports, reason = "the simulated runtime needs only a part")]
pub(crate) mod os;
pub(crate) mod received_file;
pub mod runtime;
#[allow(dead_code, reason = "the simulated runtime has no use for it: there a panic ends the run")]
pub(crate) mod supervisor;
