//! Draws a sample of mutants from the simulated code.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;

use crate::candidates::{self, Candidate};

pub(crate) const CRATES: [&str; 7] =
    ["raft", "storage", "mvcc", "node", "grpc", "client", "server"];
/// Mutants per crate in one build. Each costs a little speed.
pub(crate) const DRAWN_PER_CRATE: usize = 200;

/// Files and directories with these names are not part of the product.
const NOT_THE_PRODUCT: [&str; 5] = ["tests", "tests.rs", "examples", "build", "main.rs"];
/// Prefixes of the paths under `src` that no simulation runs, or that are part of the simulator.
/// docs/internals/simulator.md lists them under "Limitations".
const NOT_SIMULATED: [&str; 35] = [
    // Compiled only for TLA+ traces.
    "raft/trace.rs",
    // The simulator's own disk, network and clock.
    "storage/contract.rs",
    "storage/mem_disk",
    "server/platform/runtime/simulated",
    // What they replace.
    "client/proxy.rs",
    "client/runtime.rs",
    "client/tls.rs",
    "server/embed.rs",
    "server/log",
    "server/platform/disk",
    "server/platform/memory.rs",
    "server/platform/open_files.rs",
    "server/platform/runtime/no_profile.rs",
    "server/platform/runtime/profile_file.rs",
    "server/platform/runtime/real",
    "server/platform/supervisor.rs",
    "server/serve/data_dir.rs",
    "server/serve/owner.rs",
    "server/panic_hook.rs",
    // Offline tools.
    "storage/revlog/salvage",
    "storage/salvage.rs",
    "storage/wal/inspect.rs",
    "storage/wal/salvage.rs",
    // Configuration, discovery and telemetry.
    "server/client_api/http/debug.rs",
    "server/client_api/http/profiles.rs",
    "server/config",
    "server/connections/tls/auto_tls.rs",
    "server/formats/prometheus",
    "server/membership/discovery.rs",
    "server/membership/registry_client.rs",
    "server/proxies/command_flags.rs",
    "server/proxies/discovered_endpoints.rs",
    "server/proxies/grpc_proxy/options.rs",
    "server/proxies/tcp_gateway.rs",
    "server/telemetry",
];

#[derive(Clone, Debug)]
pub(crate) struct Mutant {
    /// The number of its switch.
    pub id: usize,
    pub krate: &'static str,
    /// Relative to the workspace.
    pub file: PathBuf,
    pub source: Arc<str>,
    pub candidate: Candidate,
}

impl Mutant {
    pub(crate) fn describe(&self) -> String {
        let file = self.file.display();
        let change = self.candidate.describe(&self.source);
        format!("{file}:{} {}: {change}", self.candidate.line, self.candidate.function)
    }

    fn overlaps(&self, other: &Mutant) -> bool {
        let own = &self.candidate.bytes;
        let others = &other.candidate.bytes;
        self.file == other.file && own.start < others.end && others.start < own.end
    }
}

/// Draws the same number of mutants from each crate, in random order. The order depends on the
/// mutated text and not on its position, so most of a sample survives edits to the source.
pub(crate) fn draw(workspace: &Path, sample: u64) -> anyhow::Result<Vec<Mutant>> {
    let mut drawn: Vec<Mutant> = Vec::new();

    for (nth, krate) in CRATES.into_iter().enumerate() {
        let first = drawn.len();
        let mut ranked = rank_mutants(workspace, krate, sample)?.into_values();

        while drawn.len() - first < DRAWN_PER_CRATE
            && let Some(mutant) = ranked.next()
        {
            if !drawn[first..].iter().any(|other| other.overlaps(&mutant)) {
                drawn.push(Mutant { id: nth * DRAWN_PER_CRATE + drawn.len() - first, ..mutant });
            }
        }
    }
    Ok(drawn)
}

/// All mutants of a crate, by their rank in the sample. They have no ID yet.
fn rank_mutants(
    workspace: &Path,
    krate: &'static str,
    sample: u64,
) -> anyhow::Result<BTreeMap<u64, Mutant>> {
    let mut ranked = BTreeMap::new();

    for file in simulated_files(workspace, krate)? {
        let context = || file.display().to_string();
        let source: Arc<str> =
            fs::read_to_string(workspace.join(&file)).with_context(context)?.into();

        for candidate in candidates::list(&source).with_context(context)? {
            let text =
                format!("{} {} {}", context(), candidate.function, candidate.describe(&source));
            let checksum = u64::from(crc32c::crc32c(text.as_bytes()));
            let rank = shuffle(checksum ^ (sample << 32));

            let file = file.clone();
            let source = Arc::clone(&source);
            ranked.insert(rank, Mutant { id: 0, krate, file, source, candidate });
        }
    }
    Ok(ranked)
}

/// A permutation of all `u64`.
fn shuffle(value: u64) -> u64 {
    (0..3).fold(value, |value, _| (value ^ value >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn simulated_files(workspace: &Path, krate: &str) -> anyhow::Result<Vec<PathBuf>> {
    let parent = if krate == "grpc" { "src/support" } else { "src" };
    let walk = walkdir::WalkDir::new(workspace.join(parent).join(krate)).sort_by_file_name();
    let is_product =
        |entry: &walkdir::DirEntry| !NOT_THE_PRODUCT.iter().any(|name| entry.file_name() == *name);

    let mut files = Vec::new();
    for entry in walk.into_iter().filter_entry(is_product) {
        let file = entry?.path().strip_prefix(workspace)?.to_owned();
        let name = file.strip_prefix("src")?.to_string_lossy();
        if name.ends_with(".rs") && !NOT_SIMULATED.iter().any(|prefix| name.starts_with(prefix)) {
            files.push(file);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exclusion_names_a_path_that_exists() {
        for prefix in NOT_SIMULATED {
            assert!(crate::workspace().join("src").join(prefix).exists(), "{prefix}");
        }
    }
}
