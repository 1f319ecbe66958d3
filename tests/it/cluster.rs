//! Membership, elections and the peer protocol.

pub(crate) mod auto_membership;
pub(crate) mod bootstrap_check;
pub(crate) mod discovery;
pub(crate) mod failover;
pub(crate) mod gray_failures;
pub(crate) mod identity;
pub(crate) mod leaderless;
pub(crate) mod learner_reads;
pub(crate) mod member;
pub(crate) mod member_exits;
pub(crate) mod member_replace;
pub(crate) mod peers;
pub(crate) mod takeover;
