//! The commands of `norn-measure`, on the programs of the same build.

mod availability;
mod wide;

use std::process::Command;
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{Output, nornbench_path, nornctl_path, run, server_path};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

fn norn_measure() -> Command {
    Command::new(env!("CARGO_BIN_EXE_norn-measure"))
}

fn run_against(server: &Server, mut program: Command, args: &[&str]) -> Output {
    program.args(args).args(["--endpoints", &server.client_url()]);
    run(&mut program, TIMEOUT)
}

#[test]
fn operations_on_a_whole_store_print_a_summary() {
    let server = Server::start();
    run_against(&server, Command::new(nornbench_path()), &["fill", "--keys=500"]).ok();

    let summaries = [
        ("read-all", "all keys in "),
        ("snapshot", " MB in "),
        ("defrag", " puts meanwhile: p50 "),
    ];
    for (command, expected) in summaries {
        let summary = run_against(&server, norn_measure(), &[command]).ok();
        assert!(summary.contains(expected), "{summary}");
    }
}

#[test]
fn store_with_other_keys_is_only_read() {
    let server = Server::start();
    run_against(&server, Command::new(nornctl_path()), &["put", "/registry/a", "v"]).ok();

    let refused = run_against(&server, norn_measure(), &["defrag"]);
    assert!(!refused.status.success() && refused.stderr.contains("--disposable"), "{refused:?}");

    run_against(&server, norn_measure(), &["read-all"]).ok();
}

#[test]
fn chart_draws_the_ratios_of_results() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let chart = |results: Value| {
        std::fs::write(&file, results.to_string()).unwrap();
        run(norn_measure().args(["chart", "--results"]).arg(file.path()), TIMEOUT)
    };

    let row = serde_json::json!({"name": "put", "unit": "us", "values": [[40, 50], [10, null]]});
    let table = serde_json::json!({"title": "Costs", "servers": ["etcd", "Norn"], "rows": [row]});
    let svg = chart(serde_json::json!({"tables": [table]})).ok();
    assert!(svg.contains(">put<") && svg.contains(">4.5×<"), "{svg}");

    let refused = chart(serde_json::json!({"tables": [{}]}));
    assert!(refused.stderr.contains("not the results of a comparison"), "{refused:?}");
}

#[test]
fn started_servers_do_not_inherit_the_variables_of_a_real_member() {
    let dir = tempfile::tempdir().unwrap();
    let wal = dir.path().join("wal");
    let mut command = norn_measure();
    command.args([
        "beside",
        "--only=scrub",
        "--rounds=1",
        "--keys=100",
        "--duration=1s",
        "--warmup=100ms",
        "--norn",
    ]);
    run(command.arg(server_path()).env("ETCD_WAL_DIR", &wal), TIMEOUT).ok();
    assert!(!wal.exists());
}
