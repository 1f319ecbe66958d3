//! Tests of whole nodes on simulated disks, without a runtime: one thread and a virtual clock.

mod acks;
mod auth;
mod catch_up;
mod cluster;
mod export_parts;
mod export_pauses;
mod failover;
mod health;
mod identity;
mod key_limits;
mod large_responses;
mod large_store;
mod limits;
mod log_id;
mod repair;
mod replacement;
mod replay;
mod reused_lease_ids;
mod revoked_watches;
mod single;
mod snapshot_records;
mod takeover;
mod world;
