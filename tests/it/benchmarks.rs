//! `nornbench`.

pub(crate) mod bench;
pub(crate) mod bench_availability;
