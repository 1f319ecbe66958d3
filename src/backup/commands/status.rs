//! `status`: whether the latest revision can be restored now.

use norn_archive::{Error, Health, Point};
use norn_command::exit::{self, CommandResult};
use serde_json::{Value, json};

use crate::arguments::Arguments;
use crate::store::Access;

pub async fn run(args: &Arguments) -> CommandResult {
    let is_json = match args.line.text("write-out") {
        "simple" => false,
        "json" => true,
        _ => return Err(args.invalid("write-out", "expected simple or json")),
    };
    let timeline = args.positive("timeline")?;
    let (archive, host) = match args.archive(Access::Read) {
        Err(error) if is_json => {
            println!("{}", json!({"healthy": false, "error": error.message}));
            return Err(error);
        }
        other => other?,
    };
    let result = archive.check(timeline).await;
    host.end_progress();
    println!("{}", if is_json { to_json(&result).to_string() } else { to_text(&result) });
    if result.is_ok() { Ok(()) } else { exit::failed("") }
}

fn to_text(result: &Result<Health, Error>) -> String {
    let Health { timeline, latest, snapshot, problems, .. } = match result {
        Ok(health) => health,
        Err(error) => return format!("Unhealthy: {error}"),
    };
    let mut text = format!(
        "Healthy: revision {} of timeline {timeline} can be restored. The log ends at {}.\n\
         Snapshot: {snapshot}",
        latest.revision, latest.time
    );
    text.extend(problems.iter().map(|problem| format!("\nUnusable, but not needed: {problem}")));
    text
}

fn to_json(result: &Result<Health, Error>) -> Value {
    let point = |point: &Point| json!({"revision": point.revision, "time": point.time.to_string()});
    match result {
        Ok(health) => json!({
            "healthy": true,
            "timeline": health.timeline,
            "latest": point(&health.latest),
            "snapshot": point(&health.snapshot),
            "unusable": health.problems.iter().map(ToString::to_string).collect::<Vec<_>>(),
        }),
        Err(error) => json!({"healthy": false, "error": error.to_string()}),
    }
}
