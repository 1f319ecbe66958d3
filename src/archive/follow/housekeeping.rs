//! The periodic pass over the store: it applies retention, and notices when the end of the log can
//! no longer be restored.

use std::convert::Infallible;
use std::time::Duration;

use super::context::{Context, Session};
use super::sync::Shared;
use crate::archive::Snapshot;
use crate::catalog::Catalog;
use crate::error::Error;
use crate::ports::Level;
use crate::retention::prune;

/// Bounds of the time between two passes. Each lists the store, which S3 charges for.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The first pass comes early, so that a follower that is often restarted still deletes.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(60);
/// Maximum number of unusable objects that are remembered.
const UNUSABLE_MAX: usize = 1000;

fn interval(cx: &Context) -> Duration {
    (cx.options.retention / 4).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

pub(super) fn first_delay(cx: &Context) -> Duration {
    interval(cx).min(FIRST_DELAY_MAX)
}

pub(super) async fn run(cx: &Context, session: &Shared<Session>) -> Infallible {
    let host = cx.host();
    session.wait(|session| session.durable.is_some()).await;
    loop {
        let due = cx.schedule.borrow().retention_due;
        host.sleep(due.saturating_sub(host.monotonic())).await;
        cx.schedule.borrow_mut().retention_due = host.monotonic() + interval(cx);
        if let Err(error) = pass(cx, session).await {
            fail(cx, error);
        }
    }
}

async fn pass(cx: &Context, session: &Shared<Session>) -> Result<(), Error> {
    let head = session.read().durable.clone().expect("the run has a segment");
    let snapshot = || cx.schedule.borrow().snapshot.as_ref().map(Snapshot::name);
    let (relied_on, unusable) = (snapshot(), cx.schedule.borrow().unusable.clone());
    let catalog = Catalog::load_without(&cx.archive, &unusable).await?;
    let mut chains = catalog.chains().filter(|chain| chain.range.timeline == head.timeline);
    let is_restorable = chains.any(|chain| chain.last_segment >= head.sequence);
    if !is_restorable && relied_on.is_some() && relied_on == snapshot() {
        let message = "objects were lost, and the end of the log needs a new snapshot";
        cx.host().log(Level::Warning, message, &[]);
        cx.set_snapshot(None);
    }
    // Another timeline may have its own follower, with a longer retention period.
    let Some(timeline) = catalog.timelines.get(&head.timeline) else { return Ok(()) };
    let deleted = prune(&cx.archive, timeline, cx.options.retention).await?;
    if deleted > 0 {
        cx.status.borrow_mut().deleted_objects += deleted;
        cx.host().log(Level::Info, "deleted expired objects", &[("count", &deleted.to_string())]);
    }
    Ok(())
}

fn fail(cx: &Context, error: Error) {
    cx.status.borrow_mut().retention_failures += 1;
    cx.report("cannot delete expired objects", &error);
    let unusable = &mut cx.schedule.borrow_mut().unusable;
    if let Error::Object(error) = error
        && unusable.len() < UNUSABLE_MAX
        && !unusable.contains(&error)
    {
        unusable.push(error);
    }
}
