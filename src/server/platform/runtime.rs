//! The runtime: time, tasks, connections, the disk, signals. The rest of the crate uses this module
//! instead of tokio. So the same code runs on real machines and, if built with `--cfg madsim`, in
//! the simulation.
//!
//! Only this module differs between the two builds. [`real`](self) re-exports tokio, threads and
//! files at no cost. `simulated` runs a cluster of machines in one thread, driven by a seed.

pub(crate) mod either;
#[cfg(any(madsim, not(feature = "pprof")))]
#[path = "runtime/no_profile.rs"]
pub mod profile;
pub(crate) mod profile_file;
pub(crate) mod write_buffer;

#[cfg(not(madsim))]
mod real;
#[cfg(not(madsim))]
pub use real::*;

#[cfg(madsim)]
pub mod simulated;
#[cfg(madsim)]
pub use simulated::*;

#[cfg(all(target_os = "linux", not(madsim)))]
mod splice;
#[cfg(all(target_os = "linux", not(madsim)))]
pub(crate) use splice::copy_bidirectional;
#[cfg(any(not(target_os = "linux"), madsim))]
pub(crate) use tokio::io::copy_bidirectional;

// These parts need no runtime, so they are the same in both builds.
pub use tokio::{io, sync};
