//! Runs a command of a server's tools, and measures the tool's process.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::process::{Child, Command};

use super::meter::Cost;
use super::outcome::{Outcome, expect_at_least};
use super::trial::Trial;
use crate::error::BenchError;
use crate::process;

/// The interval at which the peak memory is read. The peak that the kernel reports at the exit is
/// of no use, because it includes the memory of the process that has launched the tool.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(1);
/// The end of the output that is kept.
const TAIL_BYTES: usize = 4_096;
const ERRORS_FILE: &str = "tool-errors";

#[derive(Clone, Copy)]
pub(crate) enum Program {
    Ctl,
    Utl,
    Backup,
}

/// A command line. Its paths are relative to the trial's directory.
pub(crate) struct Tool<'a> {
    trial: &'a Trial,
    binary: PathBuf,
    args: Vec<String>,
    input_file: Option<&'a str>,
    output_bytes_min: usize,
    /// Text at whose appearance the tool is stopped.
    last_output: Option<&'a str>,
}

/// What a tool has printed.
#[derive(Default)]
struct Output {
    bytes: usize,
    tail: Vec<u8>,
}

impl<'a> Tool<'a> {
    /// `line` has the arguments, separated by spaces. The program is beside the server's.
    pub(crate) fn new(trial: &'a Trial, program: Program, line: &str) -> Tool<'a> {
        let name = match (program, trial.pass.is_norn) {
            (Program::Ctl, true) => "nornctl",
            (Program::Ctl, false) => "etcdctl",
            (Program::Utl, true) => "nornutl",
            (Program::Utl, false) => "etcdutl",
            (Program::Backup, _) => "nornbackup",
        };

        let mut args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        if matches!(program, Program::Ctl) && !line.contains("--endpoints") {
            args.insert(0, format!("--endpoints={}", trial.address));
            args.insert(1, "--command-timeout=1m".to_owned());
        }

        let binary = trial.binary.with_file_name(name);
        Tool { trial, binary, args, input_file: None, output_bytes_min: 0, last_output: None }
    }

    pub(crate) fn reading(self, file: &'a str) -> Tool<'a> {
        Tool { input_file: Some(file), ..self }
    }

    /// Makes the run fail if the tool prints less than this.
    pub(crate) fn printing(self, output_bytes_min: usize) -> Tool<'a> {
        Tool { output_bytes_min, ..self }
    }

    /// Stops a tool that does not exit by itself, once it has printed `text`.
    pub(crate) fn ending_with(self, text: &'a str) -> Tool<'a> {
        Tool { last_output: Some(text), ..self }
    }

    /// Runs the tool until its end, which must be a success.
    pub(crate) async fn run(&self) -> Outcome<Cost> {
        self.run_until(std::future::pending()).await
    }

    /// Returns the CPU time of all runs, and the highest peak of memory.
    pub(crate) async fn repeat(&self, count: usize) -> Outcome<Cost> {
        let mut total = Cost::default();
        for _ in 0..count {
            total.add(self.run().await?);
        }
        Ok(total)
    }

    /// Writes the output into a file, without measuring the tool.
    pub(crate) async fn save_output(&self, file: &str) -> Outcome {
        let output = std::fs::File::create(self.trial.dir.join(file))?;
        let status = self.spawn(output.into())?.wait().await?;

        if status.success() { Ok(()) } else { Err(self.failure()) }
    }

    /// Runs the tool until its end, or until `stop` completes.
    pub(crate) async fn run_until(&self, stop: impl Future<Output = Outcome>) -> Outcome<Cost> {
        let cpu_before = process::children_cpu_time()?;
        let mut child = self.spawn(Stdio::piped())?;
        let pid = child.id().expect("the tool has not been waited for");

        let mut peak_bytes = 0;
        let mut sample = || peak_bytes = peak_bytes.max(process::peak_rss(pid).unwrap_or(0));
        let sample_forever = async {
            loop {
                sample();
                tokio::time::sleep(SAMPLE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = sample_forever => {}
            followed = self.follow(&mut child) => followed?,
            stopped = stop => stopped?,
        }

        // A process counts among the children only after it has been waited for.
        if child.id().is_some() {
            sample();
            child.kill().await?;
        }
        let cpu = process::children_cpu_time()? - cpu_before;
        Ok(Cost { cpu, peak_bytes, longest_wait: Duration::ZERO })
    }

    fn spawn(&self, output: Stdio) -> Outcome<Child> {
        let dir = &self.trial.dir;
        let input = match self.input_file {
            Some(file) => std::fs::File::open(dir.join(file))?.into(),
            None => Stdio::null(),
        };
        let errors = std::fs::File::create(dir.join(ERRORS_FILE))?;

        // A bare name is looked up in PATH. Any other must not depend on the working directory.
        let is_bare = self.binary.components().count() == 1;
        let binary = if is_bare { self.binary.clone() } else { std::path::absolute(&self.binary)? };

        // The caller's variables could name another cluster, or its credentials.
        let mut command = Command::new(&binary);
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.args(&self.args).current_dir(dir).kill_on_drop(true);
        command.stdin(input).stdout(output).stderr(errors);

        command.spawn().map_err(|source| BenchError::Spawn { binary, source })
    }

    /// Reads the output until the last one that is expected, or until the exit.
    async fn follow(&self, child: &mut Child) -> Outcome {
        let mut pipe = child.stdout.take().expect("the output is piped");
        let mut output = Output::default();
        let mut buffer = vec![0; 1 << 16];

        loop {
            let length = pipe.read(&mut buffer).await?;
            if length == 0 {
                let is_success = child.wait().await?.success();
                if !is_success || self.last_output.is_some() {
                    return Err(self.failure());
                }
                break;
            }

            output.append(&buffer[..length]);
            if self.last_output.is_some_and(|text| output.ends_around(text)) {
                break;
            }
        }
        expect_at_least("bytes of output", output.bytes, self.output_bytes_min)
    }

    fn failure(&self) -> BenchError {
        let errors = std::fs::read_to_string(self.trial.dir.join(ERRORS_FILE)).unwrap_or_default();

        let name = self.binary.file_name().unwrap_or_default().display().to_string();
        let output = errors.lines().last().unwrap_or("it has exited").to_owned();
        BenchError::Program { name, output }
    }
}

impl Output {
    fn append(&mut self, chunk: &[u8]) {
        self.bytes += chunk.len();
        self.tail.extend_from_slice(&chunk[chunk.len().saturating_sub(TAIL_BYTES)..]);
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
    }

    /// Whether `text` is near the end.
    fn ends_around(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.tail).contains(text)
    }
}
