//! Runs a workload in a process that uses a client library: `tests/golang/matrix.go`, or
//! `grpcio_client.py`.
//!
//! The process gets an endpoint and a job in JSON. It prints `ready` when its connection and its
//! watchers exist, runs the job, and prints its results as one line of JSON.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::cases::{Case, Library, Workload};
use crate::availability::traffic::address;
use crate::availability::{Plan, Result};

const GRPCIO_CLIENT: &str = include_str!("grpcio_client.py");
/// A call, or the creation of all watchers, fails after this time. So a hang is an error.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

const BULK_CALLS: usize = 1_000;
const BULK_VALUE_BYTES: usize = 4_000;
/// Together, the lists in flight exceed the small budget.
const LIST_CALLS: usize = 50;
pub(crate) const LISTED_KEYS: usize = 1_500;
pub(crate) const LISTED_VALUE_BYTES: usize = 1_000;
const WATCHERS: usize = 2_000;
const STREAMS: usize = 1_000;
/// The writes that every watcher sees.
pub(crate) const WRITES_PER_SECOND: u32 = 100;
pub(crate) const WATCHED_VALUE_BYTES: usize = 100;
/// Approximate size of a watch response with one event.
const EVENT_BYTES: f64 = 150.0;
const BURST_CALLS: usize = 500;
const BURST_LARGE_VALUE_BYTES: usize = 1_000_000;
/// One in this many values of a burst is large.
const BURST_LARGE_EVERY: usize = 5;

pub(crate) struct ClientPrograms {
    /// The binary of `tests/golang`.
    pub go: PathBuf,
    /// A Python interpreter that has grpcio.
    pub python: PathBuf,
}

pub(crate) struct LoadResults {
    /// Successful calls, or events, per second.
    pub per_second: f64,
    pub errors: BTreeMap<String, u64>,
    /// The number of events of each watcher that has not failed.
    pub events: Vec<u64>,
}

/// A running workload. Dropping it kills its process.
pub(crate) struct Load {
    _process: Child,
    output: Lines<BufReader<ChildStdout>>,
    /// Time for the process to print a line.
    line_timeout: Duration,
}

impl Load {
    /// Returns when the measured part of the workload begins.
    pub(crate) async fn start(
        plan: &Plan,
        case: &Case,
        programs: &ClientPrograms,
        endpoint: &str,
    ) -> Result<Load> {
        let (program, arguments) = match case.library {
            Library::Go => (&programs.go, vec![address(endpoint), "matrix"]),
            Library::Grpcio => (&programs.python, vec!["-c", GRPCIO_CLIENT, address(endpoint)]),
        };

        let mut command = Command::new(program);
        command.args(arguments).arg(job(plan, case).to_string());
        let spawned =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut process = spawned.map_err(|error| format!("{}: {error}", program.display()))?;

        let output = BufReader::new(process.stdout.take().expect("stdout is piped")).lines();
        let line_timeout = plan.duration + 2 * CALL_TIMEOUT;
        let mut load = Load { _process: process, output, line_timeout };
        match &*load.next_line().await? {
            "ready" => Ok(load),
            other => Err(format!("the client printed {other:?}").into()),
        }
    }

    pub(crate) async fn finish(mut self) -> Result<LoadResults> {
        let line = self.next_line().await?;
        Ok(parse_results(&line).ok_or_else(|| format!("the client printed {line:?}"))?)
    }

    async fn next_line(&mut self) -> Result<String> {
        let line = timeout(self.line_timeout, self.output.next_line()).await;
        let line = line.map_err(|_| "the client hangs".to_owned())??;
        Ok(line.ok_or_else(|| "the client has exited".to_owned())?)
    }
}

fn parse_results(line: &str) -> Option<LoadResults> {
    let results: Value = serde_json::from_str(line).ok()?;
    let errors = results["errors"].as_object()?.iter();
    Some(LoadResults {
        per_second: results["completed"].as_f64()? / results["seconds"].as_f64()?,
        errors: errors.map(|(text, n)| Some((text.clone(), n.as_u64()?))).collect::<Option<_>>()?,
        events: results["events"].as_array()?.iter().map(Value::as_u64).collect::<Option<_>>()?,
    })
}

/// The sizes of a workload. Low bandwidth reduces them: the calls in flight must end soon after
/// the plan's duration, and watchers are offered twice what the link carries.
fn job(plan: &Plan, case: &Case) -> Value {
    let rate = case.link.shape().bytes_per_second.map_or(f64::INFINITY, f64::from);
    let calls = |count: usize, at_least: usize, bytes_each: usize| {
        let fitting = rate * plan.duration.as_secs_f64() / 2.0 / bytes_each as f64;
        plan.scaled(count).min((fitting as usize).max(at_least))
    };
    let watchers = |count: usize| {
        let fitting = 2.0 * rate / (f64::from(WRITES_PER_SECOND) * EVENT_BYTES);
        plan.scaled(count).min(fitting as usize)
    };

    let mut job = match case.workload {
        Workload::Bulk => json!({
            "kind": "puts",
            "calls": calls(BULK_CALLS, 1, BULK_VALUE_BYTES),
            "value_bytes": BULK_VALUE_BYTES,
        }),
        Workload::Lists => json!({
            "kind": "lists",
            "calls": calls(LIST_CALLS, 4, LISTED_KEYS * LISTED_VALUE_BYTES),
            "keys": plan.scaled(LISTED_KEYS),
        }),
        Workload::Watchers => {
            json!({ "kind": "watches", "streams": 1, "watchers": watchers(WATCHERS) })
        }
        Workload::Streams => {
            json!({ "kind": "watches", "streams": watchers(STREAMS), "watchers": 1 })
        }
        Workload::Bursts => json!({
            "kind": "bursts",
            "calls": calls(BURST_CALLS, 10, BURST_LARGE_VALUE_BYTES / BURST_LARGE_EVERY),
            "value_bytes": BURST_LARGE_VALUE_BYTES,
            "large_every": BURST_LARGE_EVERY,
        }),
    };

    job["seconds"] = plan.duration.as_secs_f64().into();
    job["timeout"] = CALL_TIMEOUT.as_secs_f64().into();
    job
}
