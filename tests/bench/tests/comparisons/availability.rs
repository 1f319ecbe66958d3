//! `norn-measure availability` and `large-store`, scaled down. Their scenarios must run; whether
//! they meet their goals says nothing at this size.

use std::time::Duration;

use norn_tests::command::{run, server_path};

use crate::norn_measure;

/// Runs scenarios of `availability` on Norn, and returns Norn's cell of each row.
fn cells(only: &str) -> Vec<String> {
    cells_of(&["availability", "--shrink=50", "--duration=300ms", "--rounds=1", "--only", only])
}

fn cells_of(args: &[&str]) -> Vec<String> {
    let mut command = norn_measure();
    command.args(args);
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
fn results_are_written_as_json_beside_the_report() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = norn_measure();
    command.args(["availability", "--only=killed", "--duration=300ms", "--rounds=1"]);
    command.arg("--norn").arg(server_path()).arg("--report").arg(dir.path());
    run(&mut command, Duration::from_secs(180)).ok();

    let json = std::fs::read_to_string(dir.path().join("AVAILABILITY.json")).unwrap();
    let results: serde_json::Value = serde_json::from_str(&json).unwrap();
    let row = &results["tables"][0]["rows"][0];
    assert_eq!(row["name"], "leader killed: median time without writes");
    assert_eq!(row["unit"], "ms");
    assert!(row["values"][0][0].as_f64() > Some(0.0), "{row}");
    assert!(dir.path().join("AVAILABILITY.md").exists());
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

#[test]
fn interrupted_transfers_and_compaction_latency_are_measured() {
    let only = "--only=halfway,p99";
    let cells = cells_of(&["large-store", "--shrink=2000", "--duration=2s", "--warmup=0s", only]);

    let [cut, killed, latency, ratio] = &cells[..] else { panic!("{cells:?}") };
    assert!(cut.contains(" MB of ") && killed.contains(" MB of "), "{cells:?}");
    assert!(latency.ends_with("puts a second") && ratio.contains(" to "), "{cells:?}");
}

#[test]
fn bytes_that_reach_the_disk_are_measured() {
    let cells = cells_of(&["large-store", "--duration=20ms", "--only=256 B at 5000"]);

    let [cell] = &cells[..] else { panic!("{cells:?}") };
    assert!(cell.ends_with(" kB per put") || cell.contains("no block device"), "{cell}");
}

#[test]
fn costs_of_a_large_store_are_measured() {
    let only = "--only=replace,large values,page";
    let cells = cells_of(&["large-store", "--shrink=2000", only]);

    let [_time, transfers, growth, disks, compaction, start, page, list] = &cells[..] else {
        panic!("{cells:?}");
    };
    assert_eq!(transfers, "1");
    assert!(growth.starts_with('+') && disks.starts_with("leader "), "{cells:?}");
    assert!(page.contains("the gets: "), "{page}");
    for cost in [compaction, start, list] {
        assert!(cost.contains("a tenth: "), "{cost}");
    }
}
