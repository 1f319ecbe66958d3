//! Text formats: JSON, Prometheus metrics and JWTs.

pub mod json;
pub mod jwt;
pub mod prometheus;
