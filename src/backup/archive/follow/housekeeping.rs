//! The periodic passes over the store: retention and merging. They do not wait for the writer,
//! which on a full disk waits for them.

use std::convert::Infallible;
use std::time::Duration;

use super::context::{Context, Followed};
use crate::catalog::Catalog;
use crate::error::{Error, ObjectError};
use crate::merge::Merger;
use crate::ports::Level;
use crate::retention::Retention;

/// Bounds of the time between two passes of retention. Each lists the store, which S3 charges for.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The first pass comes early, so that a follower that is often restarted still deletes.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of unusable objects that are remembered.
const UNUSABLE_MAX: usize = 1000;

#[derive(Default)]
struct Housekeeper {
    /// The random ID of the timeline that the other fields are for. Its number may be reused.
    timeline_id: u64,
    merger: Merger,
    /// Objects that a pass found unusable.
    unusable: Vec<ObjectError>,
}

pub(super) async fn run(cx: &Context) -> Infallible {
    let host = cx.host();
    let mut housekeeper = Housekeeper::default();
    let interval = (cx.options.retention / 4).clamp(INTERVAL_MIN, INTERVAL_MAX);
    let first_passes = || {
        let now = host.monotonic();
        (now + interval.min(FIRST_DELAY_MAX), now + cx.options.check_interval)
    };
    let (mut retention_due, mut merge_due) = first_passes();

    loop {
        let due = retention_due.min(merge_due);
        host.sleep(due.saturating_sub(host.monotonic()).max(INTERVAL_MIN)).await;
        let followed = cx.schedule.borrow().followed.clone();
        let Some(followed) = followed else { continue };
        if cx.status.borrow().is_standby {
            // Overdue passes would compete with a takeover.
            (retention_due, merge_due) = first_passes();
            continue;
        }
        if housekeeper.timeline_id != followed.timeline_id {
            housekeeper = Housekeeper { timeline_id: followed.timeline_id, ..Default::default() };
        }

        if host.monotonic() >= retention_due {
            retention_due = host.monotonic() + interval;
            if let Err(error) = housekeeper.prune(cx, &followed).await {
                cx.status.borrow_mut().retention_failures += 1;
                housekeeper.fail(cx, "cannot delete expired objects", error);
            }
        }

        if host.monotonic() >= merge_due {
            if housekeeper.merger.has_work(followed.last_segment)
                && let Err(error) = housekeeper.merge(cx, &followed).await
            {
                housekeeper.fail(cx, "cannot merge segments", error);
            }
            merge_due = host.monotonic() + cx.options.check_interval;
        }
    }
}

impl Housekeeper {
    async fn prune(&self, cx: &Context, followed: &Followed) -> Result<(), Error> {
        if cx.mixed_endpoints.borrow().is_some() {
            return Ok(());
        }

        // Read these two values before the listing, during which the follower may leave `followed`.
        let steady_ms = cx.clock.steady_ms(cx.host());
        let id = cx.schedule.borrow().own_timeline_id;
        let archive = &cx.archive;
        let period = cx.options.retention;
        let catalog = Catalog::load_without(archive, &self.unusable).await?;
        let own = catalog.timelines.get(&followed.timeline).filter(|found| Some(found.id) == id);
        let Some(timeline) = own else { return Ok(()) };

        // Only the writer deletes, because instances may differ in their retention. A full store is
        // the exception: no instance can become the writer until there is space.
        let is_writer = cx.schedule.borrow().has_saved_data
            && timeline.head.as_ref().is_some_and(|head| head.header.writer_id == cx.writer_id);
        if !is_writer && !cx.has_upload_failed.get() {
            return Ok(());
        }

        let mut retention = Retention { archive, timeline, period, steady_ms, deleted: 0 };
        let result = retention.run().await;
        if retention.deleted > 0 {
            cx.status.borrow_mut().deleted_objects += retention.deleted;
            let count = retention.deleted.to_string();
            let fields = [("count", &*count), ("retention", &*norn_go::format_duration(period))];
            cx.host().log(Level::Info, "deleted expired objects", &fields);
        }
        result
    }

    async fn merge(&mut self, cx: &Context, followed: &Followed) -> Result<(), Error> {
        let catalog = Catalog::load_without(&cx.archive, &self.unusable).await?;
        let Some(timeline) = catalog.timelines.get(&followed.timeline) else { return Ok(()) };

        // Deleting and packing each run even if the other fails: a disk may be full, or a bucket
        // locked.
        let deleted =
            self.merger.delete_parts(&cx.archive, timeline, cx.options.check_interval).await;
        let packs = self.merger.pack(&cx.archive, timeline).await?;
        cx.status.borrow_mut().packs += packs;
        deleted
    }

    fn fail(&mut self, cx: &Context, message: &str, error: Error) {
        cx.report(message, &error);
        if let Error::Object(error) = error
            && self.unusable.len() < UNUSABLE_MAX
            && !self.unusable.contains(&error)
        {
            self.unusable.push(error);
        }
    }
}
