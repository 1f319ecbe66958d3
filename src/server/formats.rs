//! Text formats: JSON, Prometheus metrics and JWTs.

pub mod json;
pub mod jwt;
pub mod prometheus;

pub(crate) mod protobuf;
pub(crate) mod response_count;
