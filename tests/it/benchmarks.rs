//! `nornbench`.

pub mod bench;
pub mod bench_availability;
