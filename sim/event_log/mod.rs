//! Tracing: every event of a run, its client history, and the HTML pages and files generated from
//! them.

pub(crate) mod api_coverage;
pub(crate) mod difference;
pub(crate) mod fault_log;
pub(crate) mod history;
pub(crate) mod page;
pub mod record;
pub mod recording;
pub(crate) mod report;
pub mod tally;
pub(crate) mod trace;
pub(crate) mod watch_history;
