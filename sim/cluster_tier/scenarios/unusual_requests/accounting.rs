//! Checks a member's metrics on a recovered cluster. Whatever the faults have interrupted, each
//! call must have ended and released its memory.

use super::requests::{LIST, Request};
use crate::cluster_tier::scenarios::metrics::Metrics;
use crate::cluster_tier::state::state;

/// Streams of one method that other clients may keep open, besides those of the watchers.
const OPEN_STREAMS_MAX: usize = 3;
/// Size of the requests, and of the responses, on those streams.
const IN_FLIGHT_BYTES_MAX: usize = 256 << 10;
const STARTED: &str = "grpc_server_started_total";
const HANDLED: &str = "grpc_server_handled_total";

/// `requests` were sent between the two scrapes.
pub(super) fn check(before: &Metrics, after: &Metrics, requests: &[Request]) -> Result<(), String> {
    check_counters(before, after, requests)?;
    check_open_calls(after)?;
    check_memory(after)
}

fn check_counters(before: &Metrics, after: &Metrics, requests: &[Request]) -> Result<(), String> {
    let lists = || requests.iter().filter(|request| request.path == LIST);
    let succeeded = lists().filter(|request| request.code == Some(0)).count();

    for (family, code, expected) in [
        (STARTED, "", lists().count()),
        (HANDLED, "", lists().count()),
        (HANDLED, "grpc_code=\"OK\",", succeeded),
        ("grpc_server_msg_received_total", "", succeeded),
        ("grpc_server_msg_sent_total", "", succeeded),
    ] {
        let labels = format!("{code}grpc_method=\"List\"");
        let counted = after.sum(family, &labels) - before.sum(family, &labels);
        if counted != expected as f64 {
            return Err(format!("{family}{{{labels}}} grew by {counted}, not by {expected}"));
        }
    }
    Ok(())
}

fn check_open_calls(metrics: &Metrics) -> Result<(), String> {
    for (labels, started) in metrics.series(STARTED) {
        let open = started - metrics.sum(HANDLED, labels);
        // A member does not notice that a watcher has vanished, until it has an event for it.
        let watches = if labels.contains("\"Watch\"") { state().spans.borrow().len() } else { 0 };
        let open_max = if labels.contains("\"unary\"") { 0 } else { OPEN_STREAMS_MAX + watches };

        if !(0.0..=open_max as f64).contains(&open) {
            return Err(format!("{open} calls are started and not handled: {{{labels}"));
        }
    }
    Ok(())
}

fn check_memory(metrics: &Metrics) -> Result<(), String> {
    match ["requests", "responses"].map(|what| metrics.budget_used(what)) {
        [..IN_FLIGHT_BYTES_MAX, ..IN_FLIGHT_BYTES_MAX] => Ok(()),
        held => Err(format!("an idle member holds {held:?} bytes of requests and responses")),
    }
}
