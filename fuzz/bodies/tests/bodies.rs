//! Runs every body over its corpus and some over random bytes, and checks that the lists of targets
//! agree.

use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use norn_fuzz::{FuzzTarget, TARGETS};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

/// The `-max_len` that `fuzz/run` passes to libFuzzer, which would truncate a longer file.
const CORPUS_FILE_BYTES_MAX: usize = 4096;

/// The random inputs of a target.
struct RandomInputs {
    target: &'static str,
    bytes_max: usize,
    count: u32,
}

/// These targets take long to build with coverage guidance, so `.ci/fuzz` runs only the others.
const UNGUIDED: &[RandomInputs] = &[
    RandomInputs { target: "peer_stream", bytes_max: 300, count: 2000 },
    RandomInputs { target: "flags", bytes_max: 80, count: 2000 },
    RandomInputs { target: "gateway_json", bytes_max: 120, count: 2000 },
    RandomInputs { target: "config", bytes_max: 120, count: 1000 },
    RandomInputs { target: "x509", bytes_max: 40, count: 1000 },
    RandomInputs { target: "backup_object", bytes_max: 200, count: 2000 },
    RandomInputs { target: "service_frames", bytes_max: 60, count: 2000 },
];

fn fuzz_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("bodies is inside fuzz").to_owned()
}

fn sorted_file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    let mut names: Vec<_> = names.map(|name| name.into_string().expect("UTF-8")).collect();
    names.sort();
    names
}

/// Runs a body over random inputs, which are the same in every run. A failure prints the smallest
/// input that still fails.
fn run_random_inputs(target: &FuzzTarget) {
    let Some(random) = UNGUIDED.iter().find(|random| random.target == target.name) else { return };

    let config = Config { cases: random.count, failure_persistence: None, ..Config::default() };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let mut runner = TestRunner::new_with_rng(config, rng);

    let inputs = proptest::collection::vec(any::<u8>(), 0..random.bytes_max);
    let result = runner.run(&inputs, |bytes| {
        (target.body)(&bytes);
        Ok(())
    });
    result.unwrap_or_else(|error| panic!("{}: {error}", target.name));
}

fn run_corpus(target: &FuzzTarget) {
    let dir = fuzz_dir().join("corpus").join(target.name);
    let names = sorted_file_names(&dir);
    assert!(!names.is_empty(), "{}: an empty corpus", target.name);

    for name in names {
        let bytes = fs::read(dir.join(&name)).expect("a corpus file");
        let len = bytes.len();
        assert!(len <= CORPUS_FILE_BYTES_MAX, "{}/{name}: {len} bytes are too many", target.name);

        let result = catch_unwind(|| (target.body)(&bytes));
        assert!(result.is_ok(), "{}/{name} fails", target.name);
    }
}

macro_rules! targets {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            let target = TARGETS.iter().find(|target| target.name == stringify!($name));
            let target = target.expect("a target of this name");

            run_corpus(target);
            run_random_inputs(target);
        })*

        const TESTED: &[&str] = &[$(stringify!($name)),*];
    };
}

targets! {
    wal_frame
    wal_replay
    raft_log
    raft_cluster
    revision_log
    bbolt
    snapshot_file
    mvcc_ops
    peer_stream
    grpc_convert
    http2
    flags
    gateway_json
    config
    x509
    backup_object
    service_frames
}

#[test]
fn canary_fails_on_its_trigger() {
    let canary = &TARGETS[0];
    assert_eq!(canary.name, "canary");

    (canary.body)(b"another bird");
    assert!(catch_unwind(|| (canary.body)(b"norn")).is_err());
}

#[test]
fn every_target_gets_either_guided_or_random_inputs() {
    let script = fs::read_to_string(fuzz_dir().join("../.ci/fuzz")).expect(".ci/fuzz");

    for name in TESTED {
        let is_guided = script.contains(&format!(" {name}:"));
        let is_unguided = UNGUIDED.iter().any(|random| random.target == *name);
        assert_ne!(is_guided, is_unguided, "{name}");
    }
}

#[test]
fn every_target_is_tested_and_has_its_fuzzer() {
    let tested: Vec<_> = ["canary"].iter().chain(TESTED).copied().collect();
    let listed: Vec<_> = TARGETS.iter().map(|target| target.name).collect();
    assert_eq!(tested, listed);

    let mut files: Vec<_> = listed.iter().map(|name| format!("{name}.rs")).collect();
    files.sort();
    assert_eq!(sorted_file_names(&fuzz_dir().join("targets")), files);

    let manifest = fs::read_to_string(fuzz_dir().join("Cargo.toml")).expect("fuzz/Cargo.toml");
    for name in listed {
        assert!(manifest.contains(&format!("name = \"{name}\"")), "{name} is not in the manifest");
    }
}
