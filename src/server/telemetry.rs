//! Telemetry for operators: metrics, request tracing, load by client, and the slow and audit
//! logs.

pub(crate) mod activity;
pub(crate) mod attribution;
pub(crate) mod audit;
pub(crate) mod metrics;
mod protobuf;
pub(crate) mod slow_log;
pub(crate) mod spans;
pub(crate) mod summary;
pub(crate) mod wait_status;
