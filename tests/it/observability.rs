//! Metrics, logs, traces and recordings.

pub mod audit_log;
pub mod flight;
pub mod log_lines;
pub mod metrics;
pub mod tracing;
