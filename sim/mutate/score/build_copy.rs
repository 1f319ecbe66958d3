//! Builds both tiers from a copy of the workspace that has a switch for every mutant of a sample.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail};
use serde_json::Value;
use tempfile::TempDir;

use crate::sample::Mutant;

/// Lists the mutants that do not compile, so that they are tried only once.
const REJECTED_FILE: &str = "rejected.txt";
const SWITCH_HOST: &str = "sim/planted/lib.rs";

/// The first line of each mutant in the mutated files, and its index in the sample.
type Positions = BTreeMap<PathBuf, Vec<(usize, usize)>>;

/// Builds in `dir`, and removes the mutants that do not compile. Returns the programs' directory.
pub(crate) fn build(dir: &Path, mutants: &mut Vec<Mutant>) -> anyhow::Result<TempDir> {
    let copy = dir.join("source");
    let rejected_file = dir.join(REJECTED_FILE);
    let mut rejected = fs::read_to_string(&rejected_file).unwrap_or_default();

    loop {
        mutants.retain(|mutant| !rejected.lines().any(|line| line == identity(mutant)));

        let (mut files, positions) = mutate(mutants);
        let host = fs::read_to_string(crate::workspace().join(SWITCH_HOST)).context(SWITCH_HOST)?;
        let switch = format!("{host}pub mod generated {{\n{}}}\n", include_str!("switch.rs"));
        files.insert(SWITCH_HOST.into(), switch);
        norn_mutate::write_copy_with(&copy, files)?;

        let errors = compile(&copy, dir)?;
        if errors.is_empty() {
            return keep_programs(&dir.join("sim"));
        }

        let culprits: BTreeSet<_> =
            errors.iter().filter_map(|error| blame(error, &positions)).collect();
        if culprits.is_empty() {
            let texts: Vec<&str> =
                errors.iter().filter_map(|error| error["rendered"].as_str()).collect();
            bail!("the simulator does not compile:\n{}", texts.concat());
        }

        for mutant in culprits.into_iter().map(|index| &mutants[index]) {
            eprintln!("does not compile: {}", mutant.describe());
            rejected += &(identity(mutant) + "\n");
        }
        fs::write(&rejected_file, &rejected)
            .with_context(|| rejected_file.display().to_string())?;
    }
}

/// Links the programs into a directory of their own, so that another build cannot replace them.
fn keep_programs(built: &Path) -> anyhow::Result<TempDir> {
    let kept = TempDir::new_in(built).with_context(|| built.display().to_string())?;
    for name in ["norn-sim", "norn-sim-cluster"] {
        fs::hard_link(built.join(name), kept.path().join(name)).context(name)?;
    }
    Ok(kept)
}

fn identity(mutant: &Mutant) -> String {
    format!("{} {}", mutant.file.display(), mutant.candidate.describe(&mutant.source))
}

fn mutate(mutants: &[Mutant]) -> (BTreeMap<PathBuf, String>, Positions) {
    let mut by_file: BTreeMap<&Path, Vec<usize>> = BTreeMap::new();
    for (index, mutant) in mutants.iter().enumerate() {
        by_file.entry(&mutant.file).or_default().push(index);
    }

    let mut files = BTreeMap::new();
    let mut positions = Positions::new();
    for (file, mut indexes) in by_file {
        indexes.sort_by_key(|index| mutants[*index].candidate.bytes.start);
        let source = &mutants[indexes[0]].source;

        let mut text = String::new();
        let mut end = 0;
        for index in indexes {
            let Mutant { id, candidate, .. } = &mutants[index];
            text += &source[end..candidate.bytes.start];
            let line = text.split('\n').count();
            positions.entry(file.to_owned()).or_default().push((line, index));

            text += &candidate.replacement(source, *id);
            end = candidate.bytes.end;
        }

        files.insert(file.to_owned(), text + &source[end..]);
    }
    (files, positions)
}

/// Returns the compiler's errors. The core tier runs in a build for the cluster tier, too.
fn compile(copy: &Path, target: &Path) -> anyhow::Result<Vec<Value>> {
    let output = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .args(["build", "--quiet", "--keep-going", "--message-format=json", "--profile=sim"])
        .args(["--package=norn-sim", "--bins", "--target-dir"])
        .arg(target)
        .current_dir(copy)
        .env_remove("CARGO_ENCODED_RUSTFLAGS")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .env("RUSTFLAGS", "--cfg madsim --cap-lints allow -Cforce-frame-pointers=yes")
        .stderr(Stdio::piped())
        .output()
        .context("cargo")?;

    let stdout = String::from_utf8_lossy(&output.stdout);
    let lines = stdout.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let errors: Vec<Value> = lines
        .map(|mut line| line["message"].take())
        .filter(|message| message["level"] == "error")
        .collect();

    if errors.is_empty() && !output.status.success() {
        bail!("cargo: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(errors)
}

/// The mutant that is closest to any of the lines that an error points to.
fn blame(error: &Value, positions: &Positions) -> Option<usize> {
    let distances = error["spans"].as_array()?.iter().filter_map(|span| {
        let line = usize::try_from(span["line_start"].as_u64()?).ok()?;
        let in_file = positions.get(Path::new(span["file_name"].as_str()?))?;
        in_file.iter().map(|(first, index)| (first.abs_diff(line), *index)).min()
    });
    distances.min().map(|(_, index)| index)
}
