//! Membership, elections and the peer protocol.

pub mod auto_membership;
pub mod discovery;
pub mod failover;
pub mod gray_failures;
pub mod identity;
pub mod leaderless;
pub mod learner_reads;
pub mod member;
pub mod member_exits;
pub mod member_replace;
pub mod peers;
pub mod takeover;
