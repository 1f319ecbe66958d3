//! This member's dealings with the others, beyond Raft: whether they are connected and healthy, who
//! may lead, whose messages count, and the pace of replication.

pub(crate) mod acks;
pub(crate) mod catch_up;
pub(crate) mod failover;
pub(crate) mod filter;
pub(crate) mod health;
pub(crate) mod liveness;
pub(crate) mod outbox;
