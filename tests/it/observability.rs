//! Metrics, logs, traces and recordings.

pub(crate) mod audit_log;
pub(crate) mod flight;
pub(crate) mod log_lines;
pub(crate) mod metrics;
pub(crate) mod tracing;
