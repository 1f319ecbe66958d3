//! Monitors check each decision of a member in the turn that makes it, from what the member has
//! received and sent until then. The other checkers wait until a client sees harm.
//!
//! Each file has one rule, and names its source. Those that need only a `RawNode` are in
//! `norn_harness::monitors`, because they also watch the Raft-only runs and the services.

pub(crate) mod node;
