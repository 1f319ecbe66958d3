//! `nornbench availability`, scaled down. Its scenarios must run; whether they meet their goals
//! says nothing at this size.

use std::process::Command;
use std::time::Duration;

use norn_tests::command::{nornbench_path, run, server_path};

/// Runs scenarios on Norn, and returns Norn's cell of each row.
fn cells(only: &str) -> Vec<String> {
    let mut command = Command::new(nornbench_path());
    command.args(["availability", "--shrink=50", "--duration=300ms", "--rounds=1", "--only", only]);
    let table = run(command.arg("--norn").arg(server_path()), Duration::from_secs(180)).ok();
    let rows = table.lines().filter(|line| line.starts_with("| ")).skip(1);
    rows.map(|row| row.split(" | ").nth(1).unwrap().to_owned()).collect()
}

#[test]
fn leader_faults_are_measured() {
    let cells = cells("killed,packets");
    assert!(cells[0].contains(" ms (") && cells[1].ends_with("leases expired"), "{cells:?}");
}

#[test]
fn top_names_the_client_of_each_flood() {
    let cells = cells("flood");
    assert_eq!(cells.len(), 8);
    for pair in cells.chunks(2) {
        assert!(pair[0].starts_with("p99 ") && pair[1].ends_with(" s"), "{cells:?}");
    }
}

#[test]
fn memory_growth_is_measured() {
    let cells = cells("1x: 1800,1x: 30 stalled");
    assert_eq!(cells.len(), 2);
    assert!(
        cells.iter().all(|cell| cell.starts_with('+') && !cell.contains("failed")),
        "{cells:?}"
    );
}
