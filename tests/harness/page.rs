//! Runs the commands of a page of the manual.
//!
//! A test takes the page's `sh` blocks in order. Paths, addresses and ports in them are replaced,
//! so that tests can run side by side.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;

use crate::command::{nornctl_path, nornutl_path, run, server_path};
use crate::poll;
use crate::port::Port;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The text of a file in `docs`.
pub fn read(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The code blocks of a page in this language.
pub fn blocks(page: &str, language: &str) -> Vec<String> {
    let fence = format!("```{language}\n");
    let blocks = page.split(&fence).skip(1);
    blocks.map(|rest| rest.split_once("```").expect("a closing fence").0.to_owned()).collect()
}

/// The first `sh` block of a page that starts with `start`.
#[track_caller]
pub fn block(name: &str, start: &str) -> String {
    let found = blocks(&read(name), "sh").into_iter().find(|block| block.starts_with(start));
    found.unwrap_or_else(|| panic!("{name} has no block that starts with {start:?}"))
}

pub struct Page {
    remaining: VecDeque<String>,
    dir: TempDir,
    replacements: Vec<(String, String)>,
    ports: Vec<Port>,
    /// Variables and functions that earlier blocks have defined.
    prelude: String,
}

impl Page {
    pub fn open(name: &str) -> Page {
        let dir = tempfile::Builder::new().prefix("norn-test-").tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("bin")).expect("a directory");

        let remaining = blocks(&read(name), "sh").into();
        let page = Page {
            remaining,
            dir,
            replacements: Vec::new(),
            ports: Vec::new(),
            prelude: String::new(),
        };

        page.install("nornd", server_path());
        page.install("nornctl", nornctl_path());
        page.install("nornutl", nornutl_path());
        page
    }

    /// The working directory of all commands.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Puts a program on the `PATH`.
    pub fn install(&self, name: &str, program: &Path) {
        std::os::unix::fs::symlink(program, self.dir().join("bin").join(name)).expect("a link");
    }

    /// Replaces `from` in all commands. Earlier replacements go first.
    pub fn replace(&mut self, from: &str, to: &str) {
        self.replacements.push((from.to_owned(), to.to_owned()));
    }

    /// Replaces `HOST:PORT` with a free port on localhost, and returns that address.
    pub fn replace_address(&mut self, address: &str) -> String {
        let port = Port::reserve().expect("a free port");
        let free = port.address();
        self.ports.push(port);
        self.replace(address, &free);
        free
    }

    /// Takes the next block, which must start with `start`.
    #[track_caller]
    pub fn take(&mut self, start: &str) -> String {
        let block = self.remaining.pop_front().unwrap_or_default();
        assert!(block.starts_with(start), "expected a block that starts with {start:?}:\n{block}");
        block
    }

    /// Runs the next block, and returns its output.
    #[track_caller]
    pub fn run(&mut self, start: &str) -> String {
        let block = self.take(start);
        self.sh(&block)
    }

    /// Runs commands, all of which must succeed. Their exports and functions stay defined.
    #[track_caller]
    pub fn sh(&mut self, commands: &str) -> String {
        let output = run(&mut self.command(commands), TIMEOUT);
        assert!(output.status.success(), "{commands}\n{output:#?}");

        let is_definition = |line: &&str| line.starts_with("export ") || line.contains("() {");
        self.prelude.extend(commands.lines().filter(is_definition).flat_map(|line| [line, "\n"]));
        output.stdout
    }

    /// Starts commands that keep running, as in another terminal.
    pub fn spawn(&self, commands: &str) -> Terminal {
        let (file, output) =
            tempfile::NamedTempFile::new_in(self.dir()).expect("a file").keep().expect("a file");
        let copy = File::try_clone(&file).expect("a file descriptor");

        let mut command = self.command(commands);
        command.stdin(Stdio::null()).stdout(file).stderr(copy).process_group(0);
        Terminal { child: command.spawn().expect("bash starts"), output }
    }

    pub fn command(&self, commands: &str) -> Command {
        let script = self.apply_replacements(&format!("{}{commands}", self.prelude));
        let path = std::env::var("PATH").unwrap_or_default();

        let mut command = Command::new("bash");
        command.args(["-e", "-o", "pipefail", "-c", &script]).current_dir(self.dir());
        command.env("PATH", format!("{}/bin:{path}", self.dir().display()));
        command
    }

    /// Makes all replacements in one pass, so that a free port is not mistaken for one of the page.
    fn apply_replacements(&self, script: &str) -> String {
        if self.replacements.is_empty() {
            return script.to_owned();
        }

        let patterns: Vec<String> =
            self.replacements.iter().map(|(from, _)| regex::escape(from)).collect();
        let pattern = regex::Regex::new(&patterns.join("|")).expect("a pattern");
        let replacement = |found: &regex::Captures<'_>| {
            let pair = self.replacements.iter().find(|(from, _)| *from == found[0]);
            pair.map_or("", |(_, to)| to)
        };
        pattern.replace_all(script, replacement).into_owned()
    }

    /// Goes on with a page that builds on this one, whose blocks must all have been taken.
    #[track_caller]
    pub fn continue_with(&mut self, name: &str) {
        self.finish();
        self.remaining = blocks(&read(name), "sh").into();
    }

    /// Panics if the page has a block that the test has not taken.
    #[track_caller]
    pub fn finish(&self) {
        assert!(self.remaining.is_empty(), "untested commands: {:#?}", self.remaining);
    }
}

/// Commands that run in the background. They are killed when this is dropped.
pub struct Terminal {
    child: Child,
    output: PathBuf,
}

impl Terminal {
    /// Waits until the output contains `text`, and returns all of it.
    #[track_caller]
    pub fn wait_for(&self, text: &str) -> String {
        let read = || std::fs::read_to_string(&self.output).unwrap_or_default();
        let found = poll::within(TIMEOUT, || Some(read()).filter(|output| output.contains(text)));
        found.unwrap_or_else(|| panic!("no {text:?} in:\n{}", read()))
    }

    /// Waits until a server in this terminal serves clients.
    #[track_caller]
    #[must_use]
    pub fn ready(self) -> Terminal {
        self.wait_for("ready to serve client requests");
        self
    }

    /// Waits until the commands have succeeded.
    #[track_caller]
    pub fn join(mut self) {
        let status = poll::exit_within(TIMEOUT, &mut self.child);
        assert!(status.is_some_and(|status| status.success()), "{status:?}: {}", self.wait_for(""));
    }

    /// Sends SIGTERM, and waits for the exit. A server must have been started with `exec`.
    pub fn stop(mut self) {
        self.signal(Signal::TERM);
        assert!(poll::exit_within(TIMEOUT, &mut self.child).is_some(), "{}", self.wait_for(""));
    }

    fn signal(&self, signal: Signal) {
        // An error means that all processes of the group have exited.
        let _ = kill_process_group(Pid::from_child(&self.child), signal);
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        drop(self.child.wait());
    }
}
