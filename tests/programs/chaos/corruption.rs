//! Rounds of corruption: each damages a byte or a sector of one file of one member.
//!
//! A round may do what happens without an operator: restart a member that has exited, as a
//! supervisor does, and scrub, as the member itself does later. `member replace` is allowed only
//! when a start rejects a WAL that was damaged while the member was stopped.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use norn_tests::command::{run as run_command, try_finish};
use norn_tests::req::{get, put};
use norn_tests::rng::Rng;
use norn_tests::{Client, Cluster, Server};

use crate::damage;

/// Frequent checkpoints, so that damage falls before and after the last one.
pub(crate) const FLAGS: [&str; 3] =
    ["--snapshot-count=500", "--heartbeat-interval=50", "--election-timeout=500"];
/// Time between two requests of a client. Each round reads the whole history, and a scrub runs at
/// the lowest priority: with saturated processors, each round would take longer than the last.
pub(crate) const PAUSE: Duration = Duration::from_millis(10);
/// Timeout of each step of a round.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
/// A value that stays live, in the first WAL segment and in the store.
const MARKER: &str = "a live value";
/// The first rounds damage [`MARKER`] in these files of one running member. Chance alone might use
/// only one source of repair: the WAL serves only until it has been repaired itself.
const FIRST_TARGETS: [&str; 3] = ["seg", "wal", "seg"];

const FROM_WAL: &str = "store rebuilt from the WAL";
const FROM_PEER: &str = "store rebuilt from a peer";
/// Log lines, and the outcomes that they stand for.
const OUTCOMES: [(&str, &str); 7] = [
    ("rebuilding the revision log from the write-ahead log", FROM_WAL),
    ("rebuilt the revision log from a peer", FROM_PEER),
    ("repaired a file from memory", "rewritten from memory"),
    ("truncated the revision log", "end of the store replayed"),
    ("truncated the write-ahead log", "end of the WAL truncated"),
    ("index image not used", "index rebuilt"),
    ("moved to quarantine", "quarantined"),
];

/// Stores a revision for each round to compact, and `megabytes` of values. Returns the next
/// revision.
pub(crate) async fn preload(cluster: &Cluster, rounds: u64, megabytes: u64) -> i64 {
    let client = cluster.servers[0].client();
    let overwritten = (0..rounds + 4).map(|_| put("overwritten", &"o".repeat(2_000)));
    let large = (0..megabytes).map(|n| put(&format!("large/{n}"), &"l".repeat(1 << 20)));
    let mut revision = 0;
    for request in [put("marker", MARKER)].into_iter().chain(overwritten).chain(large) {
        revision = client.put(request).await.expect("a put").header.expect("a header").revision;
    }
    // This ends with a checkpoint. A start would just replay what comes after the last one.
    client.compact(4).await.expect("a compaction");
    client.defragment().await.expect("a defragmentation");
    revision + 1
}

/// Runs the rounds, and prints a tally. Stops at the first problem.
pub(crate) async fn run(cluster: &mut Cluster, mut rng: Rng, rounds: u64) -> Result<(), String> {
    let mut tally = BTreeMap::<_, usize>::new();
    let opening = FIRST_TARGETS.map(Some).into_iter();
    let mut result = Ok(());
    for (number, target) in opening.chain((0..rounds).map(|_| None)).enumerate() {
        // Its own generator keeps a round's choices independent of the files of earlier rounds.
        let mut rng = Rng::new(rng.next_u64());
        let member = if target.is_some() { 0 } else { rng.below(3) as usize };
        let is_stopped = target.is_none() && rng.chance(50);
        let mut round =
            Round { cluster, rng, member, is_stopped, kind: String::new(), log: vec![] };
        let outcome = round.run(number, target).await;
        let state = if is_stopped { "stopped" } else { "running" };
        match outcome {
            Ok(outcome) => *tally.entry((round.kind, state, outcome)).or_default() += 1,
            Err(problem) => {
                result = Err(format!("round {number}: {problem}"));
                break;
            }
        }
    }
    for ((kind, state, outcome), count) in &tally {
        println!("{count:4}  {kind:10}  {state}  {outcome}");
    }
    result?;
    let is_unused = |source: &&str| !tally.keys().any(|(.., outcome)| outcome.contains(source));
    let unused = [FROM_WAL, FROM_PEER].into_iter().find(is_unused);
    unused.map_or(Ok(()), |source| Err(format!("no round had the outcome {source:?}")))
}

struct Round<'a> {
    cluster: &'a mut Cluster,
    rng: Rng,
    member: usize,
    is_stopped: bool,
    /// Kind of the damaged file.
    kind: String,
    /// What the member has logged since the damage, in processes that have exited.
    log: Vec<String>,
}

impl Round<'_> {
    fn server(&mut self) -> &mut Server {
        &mut self.cluster.servers[self.member]
    }

    /// Returns the outcome.
    async fn run(&mut self, number: usize, target: Option<&str>) -> Result<String, String> {
        let is_read_first = self.rng.chance(30);
        let is_restarted = self.rng.chance(50);
        if target.is_none() {
            self.compact(number as i64).await?;
        }
        if self.is_stopped {
            self.server().kill();
        }
        let mut old_lines = self.server().lines().len();
        let dir = self.server().data_dir().join("member");
        // A running member may remove the chosen file first.
        let damage = loop {
            match damage::inflict(&dir, &mut self.rng, target.map(|kind| (kind, MARKER))) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => break other.map_err(|error| error.to_string())?,
            }
        };
        let state = if self.is_stopped { "stopped" } else { "running" };
        println!("round {number}: n{}, {state}: {}", self.member + 1, damage.description);
        self.kind = damage.kind;

        let mut actions = Vec::new();
        if self.is_stopped {
            old_lines = 0;
            actions.extend(self.start()?);
        }
        // The read may fail, but its response must not be wrong.
        if is_read_first
            && let Ok(hashes) = self.hashes().await
            && hashes.iter().any(|hash| *hash != hashes[0])
        {
            return Err(format!("hashes differ before the scrub: {hashes:?}"));
        }
        if let Err(error) = self.scrub() {
            if norn_tests::poll::within(TIMEOUT / 10, || {
                (!self.server().is_running()).then_some(())
            })
            .is_none()
            {
                return Err(error);
            }
            self.server().kill();
            let lines = self.server().lines();
            self.log.extend(lines.into_iter().skip(std::mem::take(&mut old_lines)));
            actions.push("exited and was started again");
            actions.extend(self.start()?);
            self.scrub()?;
        }
        let lines = self.server().lines();
        self.log.extend(lines.into_iter().skip(old_lines));
        // A start shows whether the scrub has left damage on the disk.
        if is_restarted {
            self.server().kill();
            self.server().try_start().map_err(|end| format!("a start after the scrub: {end:?}"))?;
        }
        let hashes = retry("HashKV", async || self.hashes().await).await?;
        if hashes.iter().any(|hash| *hash != hashes[0]) {
            return Err(format!("hashes differ: {hashes:?}"));
        }
        let logged = OUTCOMES.iter().find(|(text, _)| self.log.iter().any(|l| l.contains(text)));
        actions.extend(logged.map(|(_, outcome)| *outcome));
        Ok(if actions.is_empty() { "no effect".to_owned() } else { actions.join(", ") })
    }

    /// Leaves dead records and, through a defragmentation, sealed segments with `.live` files.
    async fn compact(&mut self, revision: i64) -> Result<(), String> {
        let client = self.server().client();
        retry("a compaction", async || match client.compact(revision).await {
            Err(status) if status.code() != tonic::Code::OutOfRange => Err(status.to_string()),
            _ => Ok(()),
        })
        .await?;
        if self.rng.chance(50) {
            client.defragment().await.map_err(|status| format!("defragment: {status}"))?;
        }
        Ok(())
    }

    /// Starts the member, or replaces it if that is allowed and needed.
    fn start(&mut self) -> Result<Option<&'static str>, String> {
        let Err(end) = self.server().try_start() else { return Ok(None) };
        let is_allowed = self.is_stopped && self.kind == "wal";
        if !is_allowed || !end.reason.contains("nornctl member replace") {
            return Err(format!("the member does not start: {end:?}"));
        }
        let endpoints = self.cluster.urls().join(",");
        let name = self.server().setup.name.clone();
        let mut command = self.nornctl(&endpoints);
        command.args(["--command-timeout=2s", "member", "replace", "--wait=50s", &name]);
        let spawned = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = spawned.map_err(|error| format!("{command:?}: {error}"))?;
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        for line in stdout.lines().map_while(Result::ok) {
            if line.trim() == "--initial-cluster-state=existing" {
                let server = self.server();
                server.wipe();
                server.setup.existing = true;
                server.launch();
            }
        }
        match try_finish(child, TIMEOUT) {
            Ok(output) if output.status.success() && self.server().is_running() => {
                Ok(Some("member replace"))
            }
            other => Err(format!("member replace: {other:?}")),
        }
    }

    /// The `nornctl` next to the server binary.
    fn nornctl(&mut self, endpoints: &str) -> Command {
        let mut command = Command::new(self.server().setup.binary.with_file_name("nornctl"));
        command.arg(format!("--endpoints={endpoints}"));
        command
    }

    fn scrub(&mut self) -> Result<(), String> {
        let url = self.server().client_url();
        let output = run_command(self.nornctl(&url).arg("scrub"), TIMEOUT);
        if output.status.success() { Ok(()) } else { Err(format!("scrub: {output:?}")) }
    }

    /// HashKV of each member at one revision. It reads every revision that is not compacted.
    async fn hashes(&self) -> Result<Vec<(u32, i64)>, String> {
        let mut hashes = Vec::new();
        let mut revision = None;
        for url in self.cluster.urls() {
            let client = Client::new(&url);
            let failed = |status| format!("{url}: {status}");
            // After a linearizable read, the member has applied that revision.
            let header = client.range(get("marker")).await.map_err(failed)?.header;
            let revision = *revision.get_or_insert(header.unwrap_or_default().revision);
            let response = client.hash_kv(revision).await.map_err(failed)?;
            hashes.push((response.hash, response.compact_revision));
        }
        Ok(hashes)
    }
}

/// Retries a request while the cluster elects a leader. On timeout, returns the last error.
async fn retry<T>(what: &str, request: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let start = Instant::now();
    loop {
        match request().await {
            Ok(response) => return Ok(response),
            Err(error) if start.elapsed() > TIMEOUT => return Err(format!("{what}: {error}")),
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}
