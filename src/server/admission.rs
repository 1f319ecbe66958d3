//! Admission control: how many connections are accepted, how much memory clients may hold, and in
//! which order their requests are served. `docs/internals/overload.md` has the rules.
//!
//! ```text
//!   socket ──> meter ──> upload ──> fair_queue ──> node ──> response ──> socket
//!                │         │                                   │
//!                └─────────┴─> account: reserve, or charge <───┘
//!                                 │           │
//!                               budget      eviction: of a stalled client that others wait for
//! ```

pub(crate) mod account;
pub(crate) mod budget;
pub(crate) mod connection_limiter;
mod eviction;
pub(crate) mod fair_queue;
pub(crate) mod meter;
pub(crate) mod stall;
pub(crate) mod upload;
pub(crate) mod weak_map;
