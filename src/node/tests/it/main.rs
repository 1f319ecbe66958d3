//! Tests of whole nodes on simulated disks, without a runtime: one thread and a virtual clock.

mod auth;
mod cluster;
mod failover;
mod large_responses;
mod limits;
mod repair;
mod replacement;
mod single;
mod takeover;
mod world;
