//! Tests a [`Service`] in a simulated group: the members' real code, on simulated networks, disks
//! and clocks. A seed decides every fault, so a failure repeats.
//!
//! ```
//! use std::time::Duration;
//!
//! use norn_service_sim::{Service, Simulation};
//!
//! #[derive(Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl Service for Counter {
//!     type Command = u64;
//!     type Output = u64;
//!     type Query = ();
//!     type Answer = u64;
//!
//!     fn apply(&mut self, amount: u64, _now: Duration) -> u64 {
//!         self.0 = self.0.saturating_add(amount);
//!         self.0
//!     }
//!
//!     fn query(&self, (): ()) -> u64 {
//!         self.0
//!     }
//! }
//!
//! Simulation::<Counter>::new(|random, _state| 2 * random.below(10))
//!     .queries(|_random, _state| ())
//!     .invariant("The sum is even.", |counter| counter.0 % 2 == 0)
//!     .seeds(0..10)
//!     .run();
//! ```

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod difference;
mod model;
mod plan;
mod random;
mod report;
mod shrink;
mod simulation;
mod subject;
mod workload;
mod world;

pub use norn_replica::Service;
pub use random::Random;
pub use report::Report;
pub use simulation::Simulation;
pub use workload::{Testable, Transition};
