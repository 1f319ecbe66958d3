//! The commands of `nornutl` and `etcdutl`, and the starts and the stop of a member.

use crate::wide::dataset::{Dataset, Order, Stored};
use crate::wide::meter::Cost;
use crate::wide::outcome::{Outcome, expect_count};
use crate::wide::row::{Group, Row, alone};
use crate::wide::tool::{Program, Tool};
use crate::wide::trial::{Setup, Trial};

const KEYS: Dataset = Dataset { order: Order::Random, ..Dataset::new("/keys/", 10_000) };
const SNAPSHOT: &str = "snapshot.db";
/// The data directory of the only member.
const DATA_DIR: &str = "n0";

pub(super) fn groups() -> Vec<Group> {
    let mut commands = Vec::new();
    for format in ["simple", "json", "table", "fields"] {
        let line = format!("snapshot status {SNAPSHOT} -w {format}");
        commands.push(command(&format!("snapshot status -w {format}"), line));
    }
    commands.extend([
        command("snapshot restore", format!("snapshot restore {SNAPSHOT} --data-dir=output")),
        command("hashkv", format!("hashkv {SNAPSHOT}")),
        command("defrag", format!("defrag --data-dir={DATA_DIR}")),
        command("export", format!("export --data-dir={DATA_DIR} --to=output")).norn_only(),
        command("salvage", format!("salvage {DATA_DIR} --output=output")).norn_only(),
        command("recover a snapshot", recover(SNAPSHOT)).norn_only(),
        command("recover a directory", recover(DATA_DIR)).norn_only(),
    ]);
    let starts = vec![restart(), start_on_etcd_directory(), start_after_restore()];

    vec![
        Group::new("utl", Setup::OneMember, commands),
        Group::new("start", Setup::OneMember, starts),
        Group::new("stop", Setup::OneMember, vec![stop()]),
    ]
}

fn recover(source: &str) -> String {
    format!("recover {source} --rehearsal --yes --data-dir=output")
}

/// Fills the store, saves a snapshot, and stops the member.
async fn prepare(trial: &mut Trial) -> Outcome<Stored> {
    let stored = KEYS.ensure(trial).await?;
    if !trial.dir.join(SNAPSHOT).exists() {
        Tool::new(trial, Program::Ctl, &format!("snapshot save {SNAPSHOT}")).run().await?;
    }

    trial.stop().await?;
    Ok(stored)
}

/// The command may create a file or a directory `output`.
fn command(name: &str, line: String) -> Row {
    alone(name, async move |trial| {
        prepare(trial).await?;
        let cost = Tool::new(trial, Program::Utl, &line).run().await?;

        let output = trial.dir.join("output");
        if output.is_dir() {
            std::fs::remove_dir_all(output)?;
        } else if output.exists() {
            std::fs::remove_file(output)?;
        }
        Ok(cost)
    })
}

async fn measure_start(trial: &mut Trial, stored: Stored) -> Outcome<Cost> {
    let cost = trial.measure_start().await?;
    expect_count("keys", KEYS.count_keys(trial).await?, stored.count)?;
    Ok(cost)
}

fn restart() -> Row {
    alone("restart", async |trial| {
        let stored = prepare(trial).await?;
        measure_start(trial, stored).await
    })
}

fn start_on_etcd_directory() -> Row {
    alone("on etcd's directory", async |trial| {
        let stored = prepare(trial).await?;

        if trial.pass.is_norn {
            let line = format!("export --data-dir={DATA_DIR} --to=exported");
            Tool::new(trial, Program::Utl, &line).run().await?;

            std::fs::remove_dir_all(trial.cluster.data_dir(0))?;
            std::fs::rename(trial.dir.join("exported"), trial.cluster.data_dir(0))?;
        }
        measure_start(trial, stored).await
    })
}

fn start_after_restore() -> Row {
    alone("after a restore", async |trial| {
        let stored = prepare(trial).await?;
        std::fs::remove_dir_all(trial.cluster.data_dir(0))?;

        let peer = trial.cluster.peer_url(0);
        let member = format!("--name={DATA_DIR} --initial-advertise-peer-urls={peer}");
        let line = format!(
            "snapshot restore {SNAPSHOT} --data-dir={DATA_DIR} {member} --initial-cluster={DATA_DIR}={peer}"
        );
        Tool::new(trial, Program::Utl, &line).run().await?;

        measure_start(trial, stored).await
    })
}

fn stop() -> Row {
    alone("after writes", async |trial| {
        let stored = KEYS.ensure(trial).await?;
        let cost = trial.measure_stop().await?;

        measure_start(trial, stored).await?;
        Ok(cost)
    })
}
