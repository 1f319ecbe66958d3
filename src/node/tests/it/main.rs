//! Whole nodes on simulated disks, without a runtime: one process, one thread, time as a number.

mod auth;
mod cluster;
mod limits;
mod repair;
mod replacement;
mod single;
mod takeover;
mod world;
