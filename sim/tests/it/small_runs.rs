//! Small simulations of both tiers: each kind has a trace, and steps that can be left out.
//!
//! Any panic counts as a violation of a small simulation's invariant. So a run must pass whichever
//! steps are left out, or shrinking would exchange a real failure for one of the simulator.

use std::ops::Range;
use std::path::Path;
use std::process::{Command, Output};

use norn_harness::record::{EventKind, TraceRecord};
use norn_harness::recording::Recording;
use norn_sim::run_plan::case::Tier;

/// The program of this build's tier, with the arguments that make it run one case.
const PROGRAM: (&str, &[&str]) = if cfg!(madsim) {
    (env!("CARGO_BIN_EXE_norn-sim-cluster"), &["--tier", "cluster"])
} else {
    (env!("CARGO_BIN_EXE_norn-sim"), &["one"])
};

/// For each kind: its number, seeds in which that number is this kind, and whether its members
/// exchange messages.
const KINDS: &[(&str, usize, Range<u64>, bool)] = if cfg!(madsim) {
    &[
        ("HTTP/2", 0, 0..4, false),
        ("gRPC messages", 48, 0..4, false),
        ("JSON", 60, 0..4, false),
        ("norn-client", 84, 0..16, false),
        ("locks", 124, 5..6, false),
        ("the proxy", 124, 6..7, true),
        ("snapshots", 125, 1..2, true),
        ("one-way links", 126, 1..2, true),
        ("imports", 127, 1..2, true),
        ("added again", 128, 1..2, true),
        ("encodings", 129, 1..2, false),
        ("controller", 130, 6..7, true),
        ("accidents", 131, 1..2, true),
    ]
} else {
    &[
        ("histories", 36, 0..8, true),
        ("proposals", 44, 0..4, true),
        ("watchers", 52, 0..8, false),
        ("transfers", 62, 0..8, false),
        ("survivors", 78, 0..8, false),
    ]
};

fn run(seed: u64, less: &str, recording: &Path) -> Output {
    let (program, arguments) = PROGRAM;

    let mut command = Command::new(program);
    command.args(arguments).args(["--seed", &seed.to_string(), "--less", less]);
    command.arg("--recording").arg(recording).output().unwrap()
}

/// Runs a case that must pass.
fn record(seed: u64, less: &str) -> Recording {
    let file = tempfile::NamedTempFile::new().unwrap();
    let output = run(seed, less, file.path());
    assert!(output.status.success(), "seed {seed}, {less}: {output:?}");

    Recording::read(file.path()).unwrap()
}

fn has_delivered_message(records: &[TraceRecord]) -> bool {
    records.iter().any(|record| matches!(record.what, EventKind::Arrive { .. }))
}

#[test]
fn each_kind_has_a_trace_and_passes_without_some_of_its_steps() {
    let odd_steps: Vec<_> = (1..300).step_by(2).map(|step| step.to_string()).collect();
    let odd_steps = odd_steps.join(",");

    for (name, number, seeds, has_messages) in KINDS {
        let mut has_shrunk = false;
        let mut has_arrival = false;

        for seed in seeds.clone() {
            let whole = record(seed, &format!("run={number}"));
            assert_eq!(whole.setup.options, format!("the small simulation of {name}"));
            assert!(whole.records.is_sorted_by_key(|record| record.at), "{name}, seed {seed}");

            for steps in ["", &odd_steps] {
                let reduced = record(seed, &format!("run={number}:steps={steps}"));
                has_shrunk |= reduced.records.len() < whole.records.len();
            }

            has_arrival |= has_delivered_message(&whole.records);
        }

        assert!(has_shrunk, "{name} has no step to leave out");
        assert!(has_arrival || !has_messages, "{name} has no messages");
    }
}

#[test]
fn run_that_is_asked_for_takes_place_although_its_part_is_off() {
    let (_, number, ..) = &KINDS[0];

    let asked = record(1, &format!("run={number}"));
    let turned_off = record(1, &format!("run={number}:off=components"));

    assert!(!asked.records.is_empty());
    assert_eq!(turned_off.records, asked.records);
}

#[test]
fn command_line_knows_the_number_of_small_simulations() {
    let tier = if cfg!(madsim) { Tier::Cluster } else { Tier::Core };
    let count = tier.small_run_count();

    // These programs trust their parent's check, so they count for themselves.
    let file = tempfile::NamedTempFile::new().unwrap();
    let output = run(1, &format!("run={count}"), file.path());

    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert!(text.contains(&format!("have the numbers 0 to {}\n", count - 1)), "{text}");
}
