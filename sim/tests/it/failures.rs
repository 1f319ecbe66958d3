//! The lifecycle of a failure, through the CLI: found, saved, shrunk, replayed, and rendered as an
//! HTML report.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use norn_harness::failure_file::SavedFailure;
use norn_harness::fault::FaultKind;
use norn_harness::record::EventKind;
use norn_harness::recording::Recording;
use norn_harness::tally::EventCounts;
use norn_sim::cli::runner;
use norn_sim::run_plan::case::Case;
use norn_sim::run_plan::reductions::Reductions;
use norn_sim::{HarnessMutant, Profile};

fn run_sim(args: &[&str], dir: &Path) -> Output {
    let program = env!("CARGO_BIN_EXE_norn-sim");
    Command::new(program).args(args).current_dir(dir).output().expect("norn-sim")
}

fn combined_output(output: &Output) -> String {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    format!("{stdout}{stderr}")
}

fn last_line(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).lines().last().unwrap_or_default().to_owned()
}

fn assert_output(output: &Output, code: i32, words: &str) {
    let text = combined_output(output);
    assert!(output.status.code() == Some(code) && text.contains(words), "{text}");
}

/// An empty directory for one test.
fn test_dir(name: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).expect("a directory");
    dir
}

fn saved_case(file: &Path) -> Case {
    Case::from_flags(&SavedFailure::read(file).unwrap().flags).unwrap()
}

/// The violated invariant in the output of a run: the text after `FAILED seed N: `.
fn violated_invariant(output: &Output) -> String {
    let text = combined_output(output);
    let failed = text.lines().find_map(|line| line.strip_prefix("FAILED seed "));
    failed.and_then(|failed| failed.split_once(": ")).expect("a failure").1.to_owned()
}

/// The sweep starts with a seed that shrinks to a small run. Which seeds do depends on the order of
/// events.
#[test]
fn failure_is_saved_shrunk_replayed_and_reported() {
    let dir = test_dir("story");
    let sweep =
        ["sweep", "--seeds", "36..60", "--bug", "stale-read", "--quiet", "--keep", "failures"];
    let swept = run_sim(&sweep, &dir);

    // Which seed fails first changes with the generator. The sweep begins at one that shrinks
    // quickly.
    let kept = std::fs::read_dir(dir.join("failures")).unwrap().next().unwrap().unwrap().path();
    let seed = saved_case(&kept).seed;
    assert_output(&swept, 2, &format!("replay: cargo sim run --seed {seed} --bug stale-read"));
    assert_eq!(last_line(&swept), format!("passed {} of {}", seed - 36, seed - 35));
    assert_output(&swept, 2, "events that led there:");
    assert!(kept.ends_with(format!("core-swarm-{seed}-stale-read.case")));

    let kept = kept.to_str().unwrap();
    let shrunk = run_sim(&["shrink", kept, "--out", "small.case", "--quiet"], &dir);
    assert_output(&shrunk, 0, "replay: cargo sim replay small.case");
    assert_eq!(violated_invariant(&shrunk), violated_invariant(&swept));

    let case = saved_case(&dir.join("small.case"));
    let asks = case.less.asks.clone().unwrap();
    let faults = case.less.faults.clone().unwrap();
    assert!(asks.len() <= 20 && faults.len() <= 2, "{}", case.command_line());

    assert_output(&run_sim(&["replay", "small.case"], &dir), 2, "the same run as the saved one");
    let traces = ["once.txt", "again.txt"].map(|trace| {
        run_sim(&["replay", "small.case", "--trace", trace, "--quiet"], &dir);
        std::fs::read(dir.join(trace)).unwrap()
    });
    assert!(traces[0] == traces[1] && traces[0].len() > 10_000, "byte for byte");

    assert_output(&run_sim(&["report", "small.case", "--out", "small.html"], &dir), 0, "events");
    let page = std::fs::read_to_string(dir.join("small.html")).unwrap();
    assert!(page.contains(&violated_invariant(&swept)) && !page.contains("{{"));
    assert_eq!(page.matches("</script>").count(), 2, "data must not end its element");

    let rows = page.split("id=\"rows\">").nth(1).and_then(|rest| rest.split("</script>").next());
    let rows: serde_json::Value = serde_json::from_str(rows.unwrap()).unwrap();
    let count = |name: &str| rows[name].as_array().unwrap().len();
    assert!(count("ops") <= asks.len() && count("calls") > 0);
    assert!(count("messages") > 100 && count("places") > 10 && count("causes") > 2);

    let code = page.split("application/json").next().unwrap_or_default();
    for outside in ["http://", "https://", "src=", "@import"] {
        assert!(!code.contains(outside), "the page must stand alone: {outside}");
    }
}

#[test]
fn diverging_replay_is_reported() {
    let dir = test_dir("differs");
    let case = Case { seed: 0, bug: Some(HarnessMutant::StaleRead), ..Case::default() };
    let (mut ran, _) = runner::run_core(&case, false);
    ran.stats.hash ^= 1;
    SavedFailure::new(case.flags(), &ran, "abc").write(&dir.join("other.case")).unwrap();
    assert_output(&run_sim(&["replay", "other.case"], &dir), 5, "NOT THE SAME RUN");

    let sound = Case { bug: None, ..case };
    ran.invariant = Some("Water flows down.".to_owned());
    SavedFailure::new(sound.flags(), &ran, "abc").write(&dir.join("sound.case")).unwrap();
    assert_output(&run_sim(&["replay", "sound.case"], &dir), 0, "This case now passes.");
    assert_output(&run_sim(&["shrink", "sound.case"], &dir), 6, "nothing to shrink");

    std::fs::write(dir.join("noise.case"), [7; 300]).unwrap();
    assert_output(&run_sim(&["replay", "noise.case"], &dir), 6, "no case of norn-sim");
    assert_output(&run_sim(&["replay", "absent.case"], &dir), 6, "absent.case");
}

#[test]
fn sweep_reports_its_seed_counts() {
    let dir = test_dir("counts");
    let swept = run_sim(&["sweep", "--seeds", "0..9", "--shard", "2/4", "--quiet"], &dir);
    assert_output(&swept, 0, "run twice, in two processes, with the same trace: 1");
    assert_eq!(last_line(&swept), "passed 2 of 2");

    assert_output(&run_sim(&["sweep", "--seeds", "4..4"], &dir), 6, "no seeds to run");

    for format in ["text", "json"] {
        let empty = run_sim(&["sweep", "--time", "0", "--format", format], &dir);
        assert_output(&empty, 6, "before the first run");
    }
}

#[test]
fn results_for_ci_have_every_seed_and_its_command() {
    let dir = test_dir("formats");
    let sweep = "sweep --seeds 0..2 --members 3 --faults crash --duration 5s --keep-going";
    let formats = "--format json --junit results.xml";

    for (bug, exit) in [("", 0), ("--bug disk-forgotten", 2)] {
        let line = format!("{sweep} {formats} {bug}");
        let swept = run_sim(&line.split_whitespace().collect::<Vec<_>>(), &dir);
        assert_eq!(swept.status.success(), exit == 0, "{}", combined_output(&swept));

        let lines = serde_json::Deserializer::from_slice(&swept.stdout).into_iter();
        let results: Vec<serde_json::Value> = lines.map(Result::unwrap).collect();
        assert_eq!(results.len(), 2);

        let junit = std::fs::read_to_string(dir.join("results.xml")).unwrap();
        assert_eq!(junit.matches("<testcase ").count(), 2, "{junit}");
        assert_eq!(junit.contains("<failure "), exit != 0, "{junit}");

        for result in &results {
            let command = result["command"].as_str().unwrap();
            assert!(junit.contains(command), "{junit}");

            let words: Vec<_> = command.split(' ').skip(2).chain(["--quiet"]).collect();
            let repeated = run_sim(&words, &dir);
            assert_eq!(repeated.status.success(), result["result"] == "passed");
            assert!(combined_output(&repeated).contains(result["trace"].as_str().unwrap()));
        }
    }

    assert_output(&run_sim(&["sweep", "--junit", "absent/x.xml"], &dir), 6, "absent/x.xml");
}

#[test]
fn scenario_has_its_members_its_duration_and_only_its_faults() {
    let flags = "--seed 3 --members 5 --faults partition,clock-skew --duration 1m";
    let flags: Vec<String> = flags.split(' ').map(str::to_owned).collect();
    let case = Case::from_flags(&flags).unwrap();
    assert!(case.options().drift_ppm > 0);

    let (ran, recording) = runner::run_core(&case, true);
    assert_eq!(ran.invariant, None, "{}", ran.text);

    let mut started = 0;
    let mut last_fault_us = 0;
    for record in recording.unwrap().records {
        match record.what {
            EventKind::Start { .. } => started += 1,
            EventKind::Heal => assert_eq!(record.at, 60_000_000),
            EventKind::Fault { kind, .. } => {
                assert_eq!(kind, FaultKind::Partition);
                last_fault_us = record.at;
            }
            _ => {}
        }
    }
    assert_eq!(started, 5);
    assert!(last_fault_us > 45_000_000, "{last_fault_us}");
}

/// These are a Raft-only run, a run of the revision log, and one of the node's subsystems.
#[test]
fn small_simulation_has_a_trace_and_a_diagram() {
    let dir = test_dir("small");

    for (number, event) in [(0, "MsgApp"), (32, "write after entry"), (44, "MsgApp")] {
        let trace_of = |less: String| {
            let ran = run_sim(&["run", "--seed", "1", "--less", &less, "--trace", "trace"], &dir);
            assert_output(&ran, 0, &format!("small simulation {number} "));
            std::fs::read_to_string(dir.join("trace")).unwrap()
        };

        let whole = trace_of(format!("run={number}"));
        assert!(whole.contains(event), "{whole}");
        assert_ne!(trace_of(format!("run={number}:steps=")), whole);

        let less = format!("run={number}");
        run_sim(&["report", "--seed", "1", "--less", &less, "--out", "page.html"], &dir);
        let page = std::fs::read_to_string(dir.join("page.html")).unwrap();
        assert!(page.contains(r#""step""#) && page.contains("the small simulation of"));
    }
}

#[test]
fn cluster_binary_without_madsim_reports_it() {
    let ran = Command::new(env!("CARGO_BIN_EXE_norn-sim-cluster")).output().unwrap();
    assert_output(&ran, 6, "built without --cfg madsim");
}

#[test]
fn removing_parts_of_a_case_keeps_the_other_faults() {
    let faults = |less: Reductions| -> Vec<(u64, String)> {
        let case = Case { seed: 2, profile: Profile::Storm, less, ..Case::default() };
        let (ran, recording) = runner::run_core(&case, true);
        assert_eq!(ran.invariant, None, "{}", ran.text);

        let records = recording.unwrap().records.into_iter();
        // Damaged messages are left out: they depend on the messages that are sent.
        let is_listed =
            |what| matches!(what, EventKind::Fault { kind, .. } if kind != FaultKind::Garble);
        let faults = records.filter(|record| is_listed(record.what));
        faults.map(|record| (record.at, record.more)).collect()
    };

    let all = faults(Reductions::default());
    assert!(all.len() > 3, "a storm has faults");

    let quiet =
        Reductions { clients: Some(vec![]), watchers: Some(vec![]), ..Reductions::default() };
    assert_eq!(faults(quiet), all);

    let left = faults(Reductions { faults: Some(vec![0, 1]), ..Reductions::default() });
    assert_eq!(left.len(), 2);
    assert!(left.iter().all(|fault| all.contains(fault)), "{left:?}");

    let less = Reductions::parse("ops=5:off=inspector,non-root-users").unwrap();
    let case = Case { seed: 2, profile: Profile::Storm, less, ..Case::default() };
    assert_eq!(runner::run_core(&case, false).0.stats.drawn, 5);
}

#[test]
fn reduced_case_sends_only_the_listed_calls() {
    let calls = |less: &str| -> Vec<(u64, String)> {
        let less = Reductions::parse(&format!("off=components,drills:{less}")).unwrap();
        let case = Case { seed: 1, profile: Profile::Storm, less, ..Case::default() };
        let records = runner::run_core(&case, true).1.unwrap().records.into_iter();

        let fault_phase = records.take_while(|record| record.what != EventKind::Heal);
        let calls = fault_phase.filter(|record| record.more.starts_with("Call {"));
        calls.map(|record| (record.at, record.more)).collect()
    };

    // The numbers count attempts, and the earliest ones find no member that runs.
    let numbers: Vec<_> = (0..50).map(|number| number.to_string()).collect();
    let first = calls(&format!("calls={}", numbers.join(",")));
    let all = calls("");

    assert!((1..=50).contains(&first.len()) && all.len() > 100, "{first:?}");
    assert_eq!(first, all[..first.len()]);
    assert_eq!(calls("calls="), []);
}

#[test]
fn every_fault_and_every_message_occurs() {
    let mut tally = EventCounts::default();
    for seed in 0..60 {
        let mut case = Case { seed, profile: Profile::Storm, ..Case::default() };
        // The small simulations add nothing to the counts.
        case.less.off.push("components");
        tally.add(&runner::run_core(&case, false).0.tally);

        if tally.missing(false).is_empty() {
            return;
        }
    }
    panic!("never seen: {:?}", tally.missing(false));
}

#[test]
fn recording_file_round_trips() {
    let recording =
        norn_sim::cli::runner::run_core(&Case { seed: 3, ..Case::default() }, true).1.unwrap();
    let name = format!("norn-sim-test-{}.recording", std::process::id());
    let file = std::env::temp_dir().join(name);
    recording.write(&file).unwrap();
    let read = Recording::read(&file).unwrap();
    assert_eq!((read.hash, &read.records), (recording.hash, &recording.records));
    let whole = std::fs::read(&file).unwrap();
    for bytes in [&whole[..whole.len() - 1], &[whole.as_slice(), &[0]].concat()] {
        std::fs::write(&file, bytes).unwrap();
        assert!(Recording::read(&file).is_err());
    }
    std::fs::remove_file(&file).unwrap();
}
