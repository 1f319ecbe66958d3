//! Tracing: every event of a run, its client history, and the HTML pages and files generated from
//! them.

pub mod api_coverage;
pub(crate) mod difference;
pub(crate) mod fault_log;
pub mod history;
pub mod page;
pub mod record;
pub mod recording;
pub mod report;
pub mod tally;
pub mod trace;
pub mod watch_history;
