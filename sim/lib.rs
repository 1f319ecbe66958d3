//! A deterministic simulator: whole clusters of `norn-node` in one thread, driven by one event
//! queue. A 64-bit seed decides everything.
//!
//! ```text
//!   seed ──> options ──> faults, clients, watchers ──> world ──> history, log, hashes ──> checks
//!                                                        │
//!              members: Host<Node, SimDisk>, own clocks ─┴─ network: delay, loss, cuts
//! ```
//!
//! No fault exceeds what a cluster must survive: a crash keeps all synced writes, a majority of
//! disks stays intact, and links heal. So every invariant violation is a bug, in the node or in the
//! simulator.

#[cfg(madsim)]
pub mod application;
pub mod checking;
#[cfg(madsim)]
pub mod cluster;
mod compat;
mod driving;
#[cfg(not(target_family = "wasm"))]
pub mod flight;
#[cfg(not(target_family = "wasm"))]
pub mod hunting;
pub mod planning;
pub mod playground;
mod rng;
pub mod running;
pub mod tracing;
mod workload;

pub use planning::options::{BUGS, HarnessMutant, Options};
pub use planning::profile::Profile;
pub use running::run::{Report, run};

// Earlier paths of these modules, kept for programs that still use them.
#[cfg(not(target_family = "wasm"))]
#[doc(hidden)]
pub use hunting::{args, command, failure_file as kept, launch, mutants, runner, shrink};
#[doc(hidden)]
pub use {
    checking::model,
    planning::{case, fault},
    tracing::{history, page, record, recording, report, tally},
};

#[doc(hidden)]
pub use compat::*;
#[doc(hidden)]
pub mod check {
    pub use crate::checking::invariants::*;
    pub mod lease {
        #[deprecated(note = "renamed to `LeaseLifetime`")]
        pub type Life = crate::check::lease::LeaseLifetime;
        pub use crate::checking::invariants::lease::*;
        pub use crate::checking::model::LeaseLifetime;
    }
    pub mod watch {
        #[deprecated(note = "renamed to `WatchHistory`")]
        pub type Span = crate::check::watch::WatchHistory;
        pub use crate::checking::invariants::watch::*;
        pub use crate::tracing::watch_history::WatchHistory;
    }
}
#[doc(hidden)]
pub mod options {
    pub use crate::planning::options::*;
    pub use crate::planning::profile::Profile;
}
#[doc(hidden)]
pub mod less {
    #[deprecated(note = "renamed to `Reductions`")]
    pub type Less = crate::less::Reductions;
    pub use crate::planning::reduction_syntax::RATES;
    pub use crate::planning::reductions::Reductions;
}
