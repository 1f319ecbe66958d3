//! `norn-measure wide`, scaled down. Its rows must run and pass their checks; their figures say
//! nothing at this size.

use std::time::Duration;

use norn_tests::command::{run, server_path};

use crate::norn_measure;

/// A row of each interface, and of each way to measure.
const ROWS: [&str; 11] = [
    "ranges: RangeStream",
    "watches: cancel watches",
    "auth: change a role beside its watches",
    "gzip: list",
    "JSON: WebSocket replay",
    "grpc-proxy: cached get",
    "TCP gateway: list",
    "ctl: watch -w json",
    "utl: snapshot restore",
    "stop: after writes",
    "backup: restore",
];

fn wide(args: &[&str]) -> String {
    let mut command = norn_measure();
    command.args(["wide", "--shrink=100"]).args(args).arg("--norn").arg(server_path());

    run(&mut command, Duration::from_secs(300)).ok()
}

#[test]
fn each_interface_has_a_row_with_its_growth() {
    let report = wide(&["--rounds=1", "--only", &ROWS.join(",")]);
    assert!(report.contains("Operations: 11."), "{report}");

    for name in ROWS {
        let row = report.lines().find(|line| line.starts_with(&format!("| {name} |")));
        let cells: Vec<&str> = row.expect(name).split(" | ").collect();

        assert_eq!(cells[1..4], ["-"; 3], "without etcd, there are no ratios");
        assert!(cells[4].parse::<f64>().is_ok(), "{report}");
    }
}

#[test]
fn results_have_each_figure_of_each_round() {
    let results = wide(&["--rounds=2", "--only=kv: serializable get", "--json"]);
    let results: serde_json::Value = serde_json::from_str(&results).unwrap();

    let mut figures = Vec::new();
    for row in results["tables"][0]["rows"].as_array().unwrap() {
        assert_eq!(row["values"][0].as_array().unwrap().len(), 2, "{row}");
        figures.push(row["name"].as_str().unwrap().trim_start_matches("kv: serializable get: "));
    }

    let expected =
        ["CPU time", "peak memory", "CPU time, tenfold", "peak memory, tenfold", "longest wait"];
    assert_eq!(figures, expected);
}
