//! Rounds of corruption: each damages a byte or a sector of one file of one member.
//!
//! A round may do what happens without an operator: restart a member that has exited, as a
//! supervisor does, and scrub, as the member itself does later. `member replace` is allowed only
//! when a start rejects a WAL that was damaged while the member was stopped.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use norn_tests::command::try_finish;
use norn_tests::req::{get, put};
use norn_tests::rng::Rng;
use norn_tests::{Client, Server, poll};
use tonic::{Code, Status};

use crate::chaos::damage::{self, Damage};
use crate::chaos::members::Members;
use crate::chaos::problem::{Problem, eventually, member_name};
use crate::chaos::run::Run;
use crate::chaos::tool;

/// Time for a member to exit after its scrub has failed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(6);
/// A value that stays live, in the first WAL segment and in the store.
const MARKER: &str = "a live value";
/// The first rounds damage [`MARKER`] in these files of one running member. Chance alone might use
/// only one source of repair: the WAL serves only until it has been repaired itself.
pub(crate) const MARKER_FILES: [&str; 3] = ["seg", "wal", "seg"];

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

/// What is stored before the first round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Preload {
    /// Each round needs a revision to compact.
    pub rounds: usize,
    pub megabytes: usize,
}

impl Preload {
    /// Returns the next revision, which no round compacts.
    pub(crate) async fn store(self, client: &Client) -> i64 {
        let overwritten = (0..self.rounds + 4).map(|_| put("overwritten", &"o".repeat(2_000)));
        let large = (0..self.megabytes).map(|n| put(&format!("large/{n}"), &"l".repeat(1 << 20)));
        let mut revision = 0;
        for request in [put("marker", MARKER)].into_iter().chain(overwritten).chain(large) {
            revision = client.put(request).await.expect("a put").header.expect("a header").revision;
        }

        // This ends with a checkpoint. A start would just replay what comes after the last one.
        client.compact(4).await.expect("a compaction");
        client.defragment().await.expect("a defragmentation");
        revision + 1
    }
}

/// The number of rounds for each kind of file, state of the member and outcome.
#[derive(Default)]
pub(crate) struct Tally(BTreeMap<String, usize>);

impl Tally {
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|(round, count)| format!("{count:4}  {round}"))
    }

    /// If there were rounds, they must have used both sources of repair.
    pub(crate) fn check(&self) -> Vec<Problem> {
        if self.0.is_empty() {
            return Vec::new();
        }

        let is_unused = |source: &&str| !self.0.keys().any(|round| round.contains(source));
        [FROM_WAL, FROM_PEER].into_iter().filter(is_unused).map(Problem::UnusedRepair).collect()
    }
}

/// Runs one round. Without `marker_file`, the seed selects the member, the file and the offset.
pub(crate) async fn round(
    run: &mut Run,
    seed: u64,
    marker_file: Option<&str>,
) -> Result<(), Problem> {
    let mut rng = Rng::new(seed);
    let member = if marker_file.is_some() { 0 } else { rng.below(3) as usize };
    let is_stopped = marker_file.is_none() && rng.chance(50);
    let is_read_first = rng.chance(30);
    let is_restarted = rng.chance(50);

    if marker_file.is_none() {
        let client = run.members.server(member).client();
        let revision = run.episode as i64 - 1;
        compact(&client, revision, rng.chance(50), run.timeout).await?;
    }

    let server = run.members.server(member);
    if is_stopped {
        server.kill();
    }
    let old_lines = if is_stopped { 0 } else { server.lines().len() };
    let damage = inflict(server, &mut rng, marker_file).map_err(Problem::io("damage a file"))?;

    let state = if is_stopped { "stopped" } else { "running" };
    let name = member_name(member);
    run.details.push(format!("episode {}: {name}, {state}: {}", run.episode, damage.description));

    let mut repair = Repair {
        members: &mut run.members,
        member,
        may_replace: is_stopped && damage.kind == "wal",
        damage: &damage,
        old_lines,
        log: Vec::new(),
        actions: Vec::new(),
    };
    if is_stopped {
        repair.start()?;
    }
    // The read may fail, but its response must not be wrong.
    if is_read_first && let Ok(hashes) = read_hashes(repair.members).await {
        check_hashes("before the scrub", hashes)?;
    }
    repair.scrub_or_restart()?;
    // A start shows whether the scrub has left damage on the disk.
    if is_restarted {
        repair.restart()?;
    }
    let outcome = repair.outcome();

    let hashes =
        eventually("HashKV", run.timeout, async || read_hashes(&run.members).await).await?;
    check_hashes("after the repair", hashes)?;

    *run.repairs.0.entry(format!("{:10}  {state}  {outcome}", damage.kind)).or_default() += 1;
    Ok(())
}

/// Leaves dead records and, through a defragmentation, sealed segments with `.live` files.
async fn compact(
    client: &Client,
    revision: i64,
    defragments: bool,
    timeout: Duration,
) -> Result<(), Problem> {
    eventually("a compaction", timeout, async || match client.compact(revision).await {
        Err(status) if status.code() != Code::OutOfRange => Err(status),
        _ => Ok(()),
    })
    .await?;

    if defragments {
        client.defragment().await.map_err(|status| Problem::Call { what: "defragment", status })?;
    }
    Ok(())
}

fn inflict(server: &Server, rng: &mut Rng, marker_file: Option<&str>) -> io::Result<Damage> {
    let dir = server.data_dir().join("member");
    loop {
        match damage::inflict(&dir, rng, marker_file.map(|kind| (kind, MARKER))) {
            // A running member may remove the chosen file first.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => return result,
        }
    }
}

/// The recovery of one damaged member.
struct Repair<'a> {
    members: &'a mut Members,
    member: usize,
    damage: &'a Damage,
    may_replace: bool,
    /// The number of lines that the current process had logged before the damage.
    old_lines: usize,
    /// What the member has logged from the damage to the end of the scrub.
    log: Vec<String>,
    /// What a supervisor or an operator had to do.
    actions: Vec<&'static str>,
}

impl Repair<'_> {
    fn server(&mut self) -> &mut Server {
        self.members.server(self.member)
    }

    fn unrepaired(&self, reason: String) -> Problem {
        let damage = self.damage.description.clone();
        Problem::Unrepaired { member: member_name(self.member), damage, reason }
    }

    /// Scrubs the member. If that makes it exit, starts it and scrubs once more.
    fn scrub_or_restart(&mut self) -> Result<(), Problem> {
        if let Err(problem) = self.scrub() {
            let has_exited = || (!self.server().is_running()).then_some(());
            poll::within(EXIT_TIMEOUT, has_exited).ok_or(problem)?;

            self.server().kill();
            self.collect_log();
            self.actions.push("exited and was started again");
            self.start()?;
            self.scrub()?;
        }

        self.collect_log();
        Ok(())
    }

    fn collect_log(&mut self) {
        let old_lines = std::mem::take(&mut self.old_lines);
        let lines = self.server().lines();
        self.log.extend(lines.into_iter().skip(old_lines));
    }

    fn scrub(&mut self) -> Result<(), Problem> {
        let url = self.server().client_url();
        tool::run(self.nornctl(&url).arg("scrub"), self.members.timeout)
    }

    fn restart(&mut self) -> Result<(), Problem> {
        self.server().kill();

        let started = self.server().try_start();
        started.map_err(|exit| self.unrepaired(format!("a start after the scrub: {exit:?}")))
    }

    /// Starts the member, or replaces it if that is allowed and needed.
    fn start(&mut self) -> Result<(), Problem> {
        let Err(exit) = self.server().try_start() else { return Ok(()) };
        if !self.may_replace || !exit.reason.contains("nornctl member replace") {
            return Err(self.unrepaired(format!("it does not start: {exit:?}")));
        }

        self.actions.push("member replace");
        self.replace()
    }

    fn replace(&mut self) -> Result<(), Problem> {
        let mut command = self.nornctl(&self.members.cluster.urls().join(","));
        command.args(["--command-timeout=2s", "member", "replace", "--wait=50s"]);
        command.arg(member_name(self.member)).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(Problem::io("start nornctl"))?;

        // The command prints the new member's flags, and then waits for that member.
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        for line in stdout.lines().map_while(Result::ok) {
            if line.trim() == "--initial-cluster-state=existing" {
                let server = self.server();
                server.wipe();
                server.setup.existing = true;
                server.launch();
            }
        }

        match try_finish(child, self.members.timeout) {
            Ok(output) if output.status.success() && self.server().is_running() => Ok(()),
            other => Err(self.unrepaired(format!("member replace: {other:?}"))),
        }
    }

    fn nornctl(&self, endpoints: &str) -> Command {
        let mut command = Command::new(self.members.system.tool("ctl"));
        command.arg(format!("--endpoints={endpoints}"));
        command
    }

    fn outcome(mut self) -> String {
        let is_logged = |text: &str| self.log.iter().any(|line| line.contains(text));
        if let Some((_, outcome)) = OUTCOMES.into_iter().find(|(text, _)| is_logged(text)) {
            self.actions.push(outcome);
        }

        if self.actions.is_empty() { "no effect".to_owned() } else { self.actions.join(", ") }
    }
}

/// Each member's HashKV at one revision, with its compacted revision. The hash reads every revision
/// that is not compacted.
async fn read_hashes(members: &Members) -> Result<Vec<(u32, i64)>, Status> {
    let mut hashes = Vec::new();
    let mut revision = None;
    for client in members.cluster.clients() {
        // After a linearizable read, the member has applied that revision.
        let header = client.range(get("marker")).await?.header;
        let revision = *revision.get_or_insert(header.unwrap_or_default().revision);

        let response = client.hash_kv(revision).await?;
        hashes.push((response.hash, response.compact_revision));
    }
    Ok(hashes)
}

fn check_hashes(when: &'static str, hashes: Vec<(u32, i64)>) -> Result<(), Problem> {
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        return Err(Problem::HashesDiffer { when, hashes });
    }
    Ok(())
}
