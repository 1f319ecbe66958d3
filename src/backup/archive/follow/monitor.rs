//! Checks periodically whether the store can restore its latest revision, in the writer and in a
//! standby alike. If it cannot, the writer takes a snapshot.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use super::context::{Conditions, Context, Followed};
use crate::archive::Snapshot;
use crate::catalog::Catalog;
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Name};
use crate::health::{Checked, Checker};
use crate::log::{Log, LogReader};
use crate::ports::Level;
use crate::sync::{Backoff, unless};

/// The number of checks after which the log is read again, to find objects that were replaced: an
/// hour's worth. A store that ignores conditions lets a second instance do that.
const CHECKS_PER_READ: u64 = 60;
const CHECKS_PER_READ_WITHOUT_CONDITIONS: u64 = 5;
/// The longest pause between two snapshots that fail to make the log restorable, as in a store that
/// loses every object.
const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The time after which a check in progress is accompanied by probes, and the time that each probe
/// has. A check may take much longer on a slow link, but a probe reads only a manifest.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

/// When a failed check may next cause a snapshot, and the pause after that.
#[derive(Default)]
struct Repairs {
    due: Duration,
    pause: Duration,
}

pub(super) async fn run(cx: &Context) -> Infallible {
    let host = cx.host();
    let mut checker = Checker::default();
    let mut checks = 0;
    let interval = cx.options.check_interval;
    let mut backoff = Backoff::up_to(interval);
    let mut repairs = Repairs::default();
    let requested = || cx.is_check_due.wait(|is_due| *is_due);
    // The first session asks for a check. Without a cluster, there may be none.
    unless(host.sleep(interval / 10), requested()).await;

    loop {
        cx.is_check_due.update(|is_due| *is_due = false);
        checks += 1;
        let period = match cx.conditions.get() {
            Conditions::Ignored => CHECKS_PER_READ_WITHOUT_CONDITIONS,
            Conditions::Unknown | Conditions::Honoured => CHECKS_PER_READ,
        };
        if checks % period == 0 {
            checker.forget();
        }

        let result = unless(probe(cx), check(cx, &mut checker, &mut repairs)).await;
        let result = result.expect("probing does not end");
        publish(cx, result.as_ref().err().map(Error::to_string));
        if matches!(result, Err(Error::Store { .. })) {
            cx.status.borrow_mut().store_failures += 1;
        }

        if result.is_ok() {
            backoff.reset();
            unless(host.sleep(interval), requested()).await;
        } else {
            unless(backoff.wait(host), requested()).await;
        }
        // Requests that come in quick succession share one listing.
        host.sleep(Duration::from_millis(100)).await;
    }
}

fn publish(cx: &Context, problem: Option<String>) {
    if let Some(problem) = problem.as_deref().filter(|_| cx.status().is_restorable) {
        let message = "the latest revision cannot be restored";
        cx.host().log(Level::Warning, message, &[("error", problem)]);
    }

    let mut status = cx.status.borrow_mut();
    status.is_restorable = problem.is_none();
    status.problem = problem;
}

/// Withdraws the last result while the store does not respond, as on a hung mount. Never returns.
async fn probe(cx: &Context) {
    loop {
        cx.host().sleep(PROBE_TIMEOUT).await;
        // The object must exist: a cache may know that a name does not.
        let manifest = cx.schedule.borrow().snapshot.as_ref().map(Snapshot::name);
        let Some(manifest) = manifest else { continue };

        let mut read = pin!(cx.archive.read_sealed(manifest));
        if unless(cx.host().sleep(PROBE_TIMEOUT), &mut read).await.is_none() {
            publish(cx, Some(format!("the target has not responded for {PROBE_TIMEOUT:?}")));
            // Another read would block another thread. The check reports the store's errors.
            let _ = read.await;
        }
    }
}

async fn check(cx: &Context, checker: &mut Checker, repairs: &mut Repairs) -> Result<(), Error> {
    let relied_on = || cx.schedule.borrow().snapshot.as_ref().map(Snapshot::name);
    let before = relied_on();
    let followed = cx.schedule.borrow().followed.clone();
    let result =
        checker.run(&cx.archive, followed.as_ref().map(|followed| followed.timeline)).await;

    if let Some(followed) = &followed {
        let is_replaced = match &result {
            Ok(checked) => is_replaced(cx, &checked.catalog, followed).await?,
            Err(Error::Store { .. }) => false,
            // A snapshot would not repair another log, but add stray objects to it.
            Err(_) => is_replaced(cx, &Catalog::load(&cx.archive).await?, followed).await?,
        };
        if is_replaced {
            // The checker remembers objects by name, and those names now belong to other objects.
            *checker = Checker::default();
            return Err(leave(cx, followed));
        }
    }

    match result {
        Ok(Checked { snapshot, catalog, .. }) => {
            let timeline = snapshot.timeline;
            *repairs = Repairs::default();
            if before == relied_on() {
                cx.adopt_snapshot(snapshot);
            }
            if let Some(followed) = followed {
                require_last_segment(cx, &catalog, &followed)?;
                contradict_successors(cx, &catalog, &followed);
            }

            if catalog.current_timelines() == [timeline] {
                Ok(())
            } else {
                Err(Error::AmbiguousTimeline(catalog.ranges()))
            }
        }
        Err(error @ Error::Store { .. }) => Err(error),
        Err(error) => {
            let now = cx.host().monotonic();
            if before.is_some() && before == relied_on() && now >= repairs.due {
                repairs.pause =
                    (2 * repairs.pause).max(cx.options.check_interval).min(REPAIR_PAUSE_MAX);
                repairs.due = now + repairs.pause;
                let message = "objects were lost, and the end of the log needs a new snapshot";
                cx.host().log(Level::Warning, message, &[("error", &error.to_string())]);
                cx.set_snapshot(None);
            }
            Err(error)
        }
    }
}

/// Whether the store has another log under the number of the followed one, as after a late mount.
/// A write does not show that, because merging and retention free the names of segments.
async fn is_replaced(cx: &Context, catalog: &Catalog, followed: &Followed) -> Result<bool, Error> {
    let sequence = followed.last_segment;
    let Some(timeline) = catalog.timelines.get(&followed.timeline).filter(|_| sequence > 0) else {
        return Ok(false);
    };
    if timeline.id != 0 && timeline.id != followed.timeline_id {
        return Ok(true);
    }
    if timeline.head.is_some() && is_cut_off(cx, &timeline.log) {
        return Ok(true);
    }
    if let Some(head) = timeline.head.as_ref().filter(|head| head.sequence == sequence) {
        return Ok(head.digest != followed.digest);
    }
    match LogReader::new(&cx.archive, &timeline.log).read(sequence).await {
        Ok((_, digest)) => Ok(digest != followed.digest),
        // A loss or damage is repaired within the log.
        Err(Error::Object(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether a hole separates the follower from the end of the log. It has then continued an old copy
/// of that log, under names that retention has freed.
fn is_cut_off(cx: &Context, log: &Log) -> bool {
    let schedule = cx.schedule.borrow();
    let followed = schedule.followed.as_ref().filter(|followed| followed.timeline == log.timeline);
    let stretches = log.stretches();
    let next = followed.map(|followed| followed.last_segment + 1);
    stretches.last().zip(next).is_some_and(|(last, next)| next < *last.start())
}

/// Makes the follower resume from the store, unless it has moved on since. Returns the reason.
fn leave(cx: &Context, followed: &Followed) -> Error {
    let current = cx.schedule.borrow().followed.as_ref().map(|current| current.timeline_id);
    if current == Some(followed.timeline_id) {
        cx.is_log_replaced.update(|is_replaced| *is_replaced = true);
    }
    let defect = Defect::Foreign("the target has another log now, from which `follow` resumes");
    ObjectError::new(Name::Segment(followed.timeline, followed.last_segment), defect).into()
}

/// A log that has lost its end looks complete, and only its follower knows better. The writer
/// repairs that with its next segment, which an idle cluster would not cause.
fn require_last_segment(cx: &Context, catalog: &Catalog, followed: &Followed) -> Result<(), Error> {
    let stored = catalog.timelines.get(&followed.timeline).and_then(|found| found.log.last());
    if stored.unwrap_or(0) >= followed.last_segment {
        return Ok(());
    }

    cx.schedule.borrow_mut().is_segment_due = true;
    let name = Name::Segment(followed.timeline, followed.last_segment);
    Err(ObjectError::new(name, Defect::Missing).into())
}

/// The timeline of a trial restore claims to have replaced an idle one. Any new segment shows that
/// the cluster of that one still runs.
fn contradict_successors(cx: &Context, catalog: &Catalog, followed: &Followed) {
    let mut entries = catalog.timelines.keys().flat_map(|number| catalog.predecessors(*number));
    cx.schedule.borrow_mut().is_segment_due =
        entries.any(|entry| entry.timeline == followed.timeline);
}
