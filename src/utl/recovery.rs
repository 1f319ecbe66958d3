//! `recover`: makes a new cluster from the copy that has all writes.
//!
//! ```text
//!   arguments ──> input ──> selection ──> plan ──> next_steps
//!                   │           │
//!        location, backup    contents ──> history
//! ```

mod arguments;
mod backup;
mod candidate;
mod command;
mod contents;
mod copies;
mod error;
mod history;
mod identity;
mod input;
mod location;
#[cfg(test)]
mod model_tests;
mod next_steps;
mod plan;
mod rehearsal;
mod replacement;
mod report;
mod selection;
mod users;
mod users_choice;
mod wal_dir;

pub use command::{run, run_silently};
