//! `status`: whether the latest revision can be restored now, and is recent.

use norn_archive::ports::Host as _;
use norn_archive::{Error, Health, LeftOut, Point};
use norn_command::exit::{self, CommandResult};
use norn_membership::shell_word;
use serde_json::{Value, json};

use crate::arguments::Arguments;
use crate::store::Access;

pub(crate) async fn run(args: &Arguments) -> CommandResult {
    let is_json = args.is_json()?;
    let timeline = args.positive("timeline")?;
    let max_age = args.duration("max-age")?;

    let (archive, host) = match args.archive(Access::Read) {
        Err(error) if is_json => {
            println!("{}", json!({"healthy": false, "error": error.message}));
            return Err(error);
        }
        other => other?,
    };
    let start = host.now();
    let result = archive.check(timeline).await;
    host.end_progress();

    // The duration of the check is not part of the age, because a slow listing may miss what is
    // written meanwhile. A time in the future is from a wrong clock, and must not hide that the
    // follower has stopped. An old timeline has ended on purpose.
    let end = host.now();
    let age = |health: &Health| start.since(health.confirmed).max(health.confirmed.since(end));
    let mut is_stalled = result.as_ref().is_ok_and(|health| age(health) > max_age);
    if is_stalled && timeline.is_some() {
        let latest = archive.check(None).await;
        is_stalled = latest.is_ok_and(|latest| Some(latest.timeline) == timeline);
        host.end_progress();
    }

    let target = shell_word(args.target()?);
    let left_out = result.iter().flat_map(|health| &health.left_out);
    let notes: Vec<String> = left_out.map(|left_out| describe(left_out, &target)).collect();

    let warning = host.store_warning();
    if is_json {
        let mut status = to_json(&result, is_stalled);
        if let Some(warning) = warning {
            status["warning"] = warning.into();
        }
        if !notes.is_empty() {
            status["notes"] = notes.into();
        }
        println!("{status}");
    } else {
        println!("{}", to_text(&result, is_stalled));
        for note in notes {
            println!("Note: {note}.");
        }
        if let Some(warning) = warning {
            println!("Warning: {warning}.");
        }
    }

    if result.is_ok() && !is_stalled { Ok(()) } else { exit::failed("") }
}

fn explain_stall(health: &Health) -> String {
    format!(
        "the backup was last known to be complete at {}. Check that `nornbackup follow` runs, and \
         that the clocks agree",
        health.confirmed
    )
}

fn to_text(result: &Result<Health, Error>, is_stalled: bool) -> String {
    let health = match result {
        Ok(health) => health,
        Err(error) => return format!("Unhealthy: {error}"),
    };

    let Health { timeline, latest, snapshot, problems, .. } = health;

    let verdict = if is_stalled {
        format!("Stalled: {}.\nStill,", explain_stall(health))
    } else {
        "Healthy:".to_owned()
    };
    let mut text = format!(
        "{verdict} revision {} of timeline {timeline} can be restored. The log ends at {}.\n\
         Snapshot: {snapshot}",
        latest.revision, latest.time
    );
    text.extend(problems.iter().map(|problem| format!("\nUnusable, but not needed: {problem}")));
    text
}

fn describe(LeftOut { timeline, revisions }: &LeftOut, target: &str) -> String {
    format!(
        "the last recovery has left out revisions {} to {} of timeline {timeline}. `nornbackup diff \
         {target} --timeline {timeline} --from {}` shows them",
        revisions.start(),
        revisions.end(),
        revisions.start() - 1
    )
}

fn to_json(result: &Result<Health, Error>, is_stalled: bool) -> Value {
    let health = match result {
        Ok(health) => health,
        Err(error) => return json!({"healthy": false, "error": error.to_string()}),
    };

    let point = |point: &Point| json!({"revision": point.revision, "time": point.time.to_string()});
    let mut status = json!({
        "healthy": !is_stalled,
        "timeline": health.timeline,
        "latest": point(&health.latest),
        "snapshot": point(&health.snapshot),
        "unusable": health.problems.iter().map(ToString::to_string).collect::<Vec<_>>(),
    });

    if is_stalled {
        status["error"] = explain_stall(health).into();
    }
    status
}
