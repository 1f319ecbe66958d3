//! The follower, retention and restores against a simulated cluster and object store. Every run is
//! a function of its seed.

mod auth;
mod clocks;
mod cluster;
mod damage;
mod database;
mod executor;
mod identity;
mod scenarios;
mod seeds;
mod store;
mod stores;
mod timelines;
mod world;
