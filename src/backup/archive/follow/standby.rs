//! Waits while another instance writes the log. No lock is needed: the instance that creates the
//! next segment is the writer.

use std::time::Duration;

use super::context::{Context, Position};
use super::resume::LogEnd;
use crate::catalog::Head;
use crate::error::{Error, ObjectError};
use crate::format::Defect;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The standby takes over when the log lacks a revision and has not grown for this long, plus the
/// writer's interval.
const STALL_MAX: Duration = Duration::from_secs(4);
/// It also stops waiting when the log grows, but lacks a revision for this long. The writer may be
/// following another history.
const LAG_MAX: Duration = Duration::from_secs(60);
/// Heartbeat intervals without a segment after which the standby takes over from the writer of an
/// idle cluster. Snapshots and retention must go on.
const MISSED_HEARTBEATS_MAX: u32 = 2;
/// The longest time without a segment before a takeover, whatever the heartbeat interval.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// Reads the log from the segment `next` on. Returns when this instance should try to write:
/// with the end of the log, unless only a listing can tell it.
pub(super) async fn stand_by(cx: &Context, timeline: u32, mut next: u64) -> Option<LogEnd> {
    let host = cx.host();
    let stall_max = STALL_MAX.saturating_add(cx.options.interval);
    let mut end = None;
    let mut grown = host.monotonic();
    // A revision that the log lacked, and since when.
    let mut awaited: Option<(Position, Duration)> = None;
    let idle_max =
        cx.options.heartbeat_interval.saturating_mul(MISSED_HEARTBEATS_MAX).min(IDLE_MAX);

    while host.monotonic() - grown < idle_max.max(stall_max) {
        match cx.archive.read_segment(timeline, next).await {
            Ok((segment, digest)) => {
                let head = Head { timeline, sequence: next, digest, header: segment.header };
                cx.clock.set_steady(host, cx.steady_time_of(&head.header));
                cx.follow(&head, &head.header);
                end = Some(LogEnd::found(cx, head));
                next += 1;
                grown = host.monotonic();
                continue;
            }
            Err(Error::Object(ObjectError { defect: Defect::Missing, .. })) => {}
            Err(Error::Object(_)) => return None,
            Err(error) => {
                cx.report("cannot read the log", &error);
                host.sleep(POLL_INTERVAL).await;
                continue;
            }
        }

        // The log has no further segment. Compare its end with the cluster.
        let log = &end.as_ref()?.head.header;
        match cx.position().await {
            Ok(position) => {
                if position.cluster_id != log.cluster_id || position.revision < log.last_revision {
                    return None;
                }

                let is_saved = |position: &Position| position.revision <= log.last_revision;
                let reached = awaited.take_if(|(position, _)| is_saved(position));
                if !is_saved(&position) {
                    awaited.get_or_insert((position, host.monotonic()));
                }

                let mut status = cx.status.borrow_mut();
                status.timeline = timeline;
                status.revision = log.last_revision;
                if is_saved(&position) {
                    status.confirmed = position.now.time;
                } else if let Some((earlier, _)) = reached {
                    status.confirmed = earlier.now.time;
                }
            }
            Err(error) => cx.report("cannot read the cluster's revision", &error.into()),
        }

        if let Some((_, since)) = awaited {
            let now = host.monotonic();
            if now - since.max(grown) > stall_max {
                break;
            }
            if now - since > LAG_MAX.max(stall_max) {
                return None;
            }
        }
        host.sleep(POLL_INTERVAL).await;
    }
    end
}
