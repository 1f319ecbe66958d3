//! `recover`: creates a new cluster after quorum is permanently lost, from the surviving data that
//! loses the fewest writes.

mod candidate;
mod command;
mod error;
mod input;
mod replacement;

pub use candidate::{Candidate, DataLoss, choose};
pub use command::run;
pub use error::RecoveryError;
pub use replacement::replace_member;
