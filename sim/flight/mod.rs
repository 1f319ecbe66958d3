//! Replay of real members: recordings by `nornd --flight-recorder` are repeated with the checks of
//! the simulator.
//!
//! ```text
//!   recordings ──> members, each with its own files and turns ──> replay, in the order of time ──> checks, page
//! ```
//!
//! A member gets exactly the inputs that were recorded. Its messages are not delivered, because the
//! other members have them in their own recordings.

mod client_history;
mod digest_check;
pub mod disk;
pub(crate) mod member;
mod replay;

pub use replay::{Summary, TimeWindow, replay};
