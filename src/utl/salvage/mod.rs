//! `salvage`: recovers everything that is readable from a damaged data directory, without changing
//! it, and reports what is lost.
//!
//! The damaged files are only ever read by the scanners of `norn_storage`. No node is opened on
//! them, because a node rejects data that it cannot verify.

mod command;
mod entries;
mod error;
mod rebuild;
mod replay;
mod report;
mod salvaged;
mod store;

pub(crate) use command::run;
pub use error::SalvageError;
pub use report::Report;
pub use salvaged::{AuthLossPolicy, SalvagedData};
