//! `recover`: makes a new cluster from the copy of the data that loses the fewest writes.
//!
//! ```text
//!   arguments ──> input ──> selection ──> plan ──> next_steps
//!                   │           │
//!        location, backup    history
//! ```

mod arguments;
mod backup;
mod candidate;
mod command;
mod copies;
mod error;
mod history;
mod identity;
mod input;
mod location;
mod next_steps;
mod plan;
mod rehearsal;
mod replacement;
mod report;
mod selection;
mod users;
mod users_choice;

pub use candidate::Candidate;
pub use command::run;
pub use error::RecoveryError;
