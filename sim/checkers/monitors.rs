//! Monitors check each decision of a member in the turn that makes it, from what the member has
//! received and sent until then. The other checkers wait until a client sees harm.
//!
//! Each file has one rule, and names its source. Those in `raft` need only a `RawNode`, so they
//! also watch the Raft-only runs.

/// Fails with `rule` unless the condition holds.
macro_rules! demand {
    ($condition:expr, $rule:expr, $($detail:tt)*) => {
        let holds: bool = $condition;
        if !holds {
            let detail = format!($($detail)*);
            return Err(norn_harness::failure::Failure::new($rule, detail));
        }
    };
}

pub(crate) mod node;
pub(crate) mod raft;
