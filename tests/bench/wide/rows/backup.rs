//! The commands of `nornbackup`. etcd has no equivalent.

use std::time::Duration;

use norn_faults::port::Port;

use crate::error::BenchError;
use crate::process::metrics;
use crate::wide::dataset::{Dataset, Stored};
use crate::wide::meter::Cost;
use crate::wide::outcome::{Outcome, expect_count};
use crate::wide::row::{Group, Row, alone};
use crate::wide::tool::{Program, Tool};
use crate::wide::trial::{Setup, Trial};

/// The keys in the backup's snapshot.
const SAVED: Dataset = Dataset::new("/saved/", 3_000);
/// The keys that are written while the backup follows the cluster.
const CHANGED: Dataset = Dataset::new("/changed/", 3_000).with_puts_per_revision(10);
const REVISION_METRIC: &str = "norn_backup_revision ";
const SNAPSHOT_TIME_METRIC: &str = "norn_backup_snapshot_timestamp_seconds ";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn groups() -> Vec<Group> {
    let rows = vec![
        alone("follow", async |trial| follow(trial).await),
        command("status", |_| "status backup".to_owned()),
        command("list", |_| "list backup".to_owned()),
        command("verify", |_| "verify backup".to_owned()),
        command("restore", |_| "restore backup --to=latest --output=restored.db".to_owned()),
        command("diff", |revision| format!("diff backup --prefix=/ --from={revision} --values")),
        undo(),
    ];
    vec![Group::new("backup", Setup::OneMember, rows.into_iter().map(Row::norn_only).collect())]
}

/// Runs a backup until it has a snapshot and all later changes.
async fn follow(trial: &mut Trial) -> Outcome<Cost> {
    let saved = SAVED.ensure(trial).await?;

    let port = Port::reserve().map_err(BenchError::NoFreePort)?;
    let address = port.address().to_string();

    let mut changed = None;
    let write = async {
        // The backup stores changes while it is still saving its first snapshot.
        wait_for_metric(&address, SNAPSHOT_TIME_METRIC, 1).await;
        wait_for_metric(&address, REVISION_METRIC, saved.last_revision).await;

        let stored = changed.insert(CHANGED.write(trial).await?);
        wait_for_metric(&address, REVISION_METRIC, stored.last_revision).await;
        Ok(())
    };
    let line = format!(
        "follow backup --interval=100ms --listen-metrics={address} --endpoints={}",
        trial.address
    );
    let cost = Tool::new(trial, Program::Backup, &line).run_until(write).await?;

    trial.stored.extend(changed.map(|stored| (CHANGED.prefix.to_owned(), stored)));
    Ok(cost)
}

/// Waits until a metric of the backup has reached `minimum`.
async fn wait_for_metric(metrics_address: &str, metric: &str, minimum: i64) {
    let has_reached = |line: &str| {
        let value = line.strip_prefix(metric).and_then(|text| text.trim().parse().ok());
        value.is_some_and(|value: f64| value >= minimum as f64)
    };

    // The page is unavailable until the backup has started.
    while !metrics(metrics_address).is_ok_and(|page| page.lines().any(has_reached)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes the backup, unless an earlier row has done so. Returns the keys that it has followed.
async fn ensure_backup(trial: &mut Trial) -> Outcome<Stored> {
    if !trial.stored.contains_key(CHANGED.prefix) {
        follow(trial).await?;
    }
    CHANGED.ensure(trial).await
}

/// `line` gets the revision before the changes.
fn command(name: &str, line: fn(i64) -> String) -> Row {
    alone(name, async move |trial| {
        let changed = ensure_backup(trial).await?;
        Tool::new(trial, Program::Backup, &line(changed.first_revision - 1)).run().await
    })
}

fn undo() -> Row {
    alone("undo", async |trial| {
        let revision = ensure_backup(trial).await?.first_revision - 1;

        let line = format!(
            "undo backup --prefix={} --to={revision} --yes --endpoints={}",
            CHANGED.prefix, trial.address
        );
        let cost = Tool::new(trial, Program::Backup, &line).run().await?;

        expect_count("remaining keys", CHANGED.count_keys(trial).await?, 0)?;
        Ok(cost)
    })
}
