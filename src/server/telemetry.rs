//! Telemetry for operators: metrics, request tracing, load by client, and the audit log.

pub(crate) mod activity;
pub(crate) mod audit;
pub mod metrics;
pub(crate) mod spans;
