//! Waits while another instance writes the log. It needs no lock: whoever creates the next segment
//! is the writer.

use std::time::Duration;

use super::context::{Context, Position};
use crate::error::{Error, ObjectError};
use crate::format::Defect;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The standby takes over when the log lacks a revision and has not grown for this long, plus the
/// writer's interval.
const STALL_MAX: Duration = Duration::from_secs(4);
/// It also stops waiting when the log grows, but lacks a revision for this long. The writer may be
/// following another history.
const LAG_MAX: Duration = Duration::from_secs(60);
/// An idle cluster does not show whether the writer is alive, and snapshots and retention must go
/// on.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// Reads the log from the segment `next` on. Returns when this instance should try to write.
pub(super) async fn stand_by(cx: &Context, timeline: u32, mut next: u64) {
    let host = cx.host();
    let stall_max = STALL_MAX.saturating_add(cx.options.interval);
    let (mut log, mut grown) = (None, host.monotonic());
    // A revision that the log lacked, and since when.
    let mut awaited: Option<(Position, Duration)> = None;
    while host.monotonic() - grown < IDLE_MAX.max(stall_max) {
        match cx.archive.read_segment(timeline, next).await {
            Ok((segment, _)) => {
                (log, next, grown) = (Some(segment.header), next + 1, host.monotonic());
                continue;
            }
            Err(Error::Object(ObjectError { defect: Defect::Missing, .. })) => {}
            Err(Error::Object(_)) => return,
            Err(error) => {
                cx.report("cannot read the log", &error);
                host.sleep(POLL_INTERVAL).await;
                continue;
            }
        }
        let Some(log) = &log else { return };
        match cx.position().await {
            Ok(position) => {
                if position.cluster_id != log.cluster_id || position.revision < log.last_revision {
                    return;
                }
                let is_saved = |position: &Position| position.revision <= log.last_revision;
                let reached = awaited.take_if(|(position, _)| is_saved(position));
                if !is_saved(&position) {
                    awaited.get_or_insert((position, host.monotonic()));
                }
                let mut status = cx.status.borrow_mut();
                (status.timeline, status.revision) = (timeline, log.last_revision);
                let saved =
                    Some(position).filter(is_saved).or(reached.map(|(position, _)| position));
                status.confirmed = saved.map_or(status.confirmed, |position| position.time);
            }
            Err(error) => cx.report("cannot read the cluster's revision", &error.into()),
        }
        if let Some((_, since)) = awaited {
            let now = host.monotonic();
            if now - since.max(grown) > stall_max || now - since > LAG_MAX.max(stall_max) {
                return;
            }
        }
        host.sleep(POLL_INTERVAL).await;
    }
}
