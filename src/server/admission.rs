//! Admission control: how many connections are accepted, how much memory clients may hold, and in
//! which order their requests are served. `docs/overload.md` describes it for operators.

pub(crate) mod budget;
pub mod connection_limiter;
pub(crate) mod fair_queue;
pub(crate) mod upload;
pub(crate) mod weak_map;
