//! Text formats: JSON, Prometheus metrics and JWTs.

pub mod json;
pub mod jwt;
pub mod prometheus;

#[doc(hidden)]
pub use crate::compat::in_formats::*;
pub(crate) mod protobuf;
pub(crate) mod response_count;
