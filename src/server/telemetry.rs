//! Telemetry for operators: metrics and request tracing.

pub mod metrics;
pub(crate) mod spans;
