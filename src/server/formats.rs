//! Text formats: JSON, Prometheus metrics and JWTs.

pub mod json;
pub mod prometheus;
pub mod signed_tokens;
