//! A run of the core tier, in one thread: members with disks, clocks and links of their own, under
//! one queue of events.

#[cfg(not(target_family = "wasm"))]
pub mod damaged_copies;
pub(crate) mod disaster_recovery;
pub(crate) mod member;
#[cfg(not(target_family = "wasm"))]
pub mod restored;
pub mod run;
pub(crate) mod world;
