//! `nornbench`.

pub(crate) mod bench;
pub(crate) mod bench_availability;
pub(crate) mod bench_wide;
