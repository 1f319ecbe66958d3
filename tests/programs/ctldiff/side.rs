//! One side of a comparison: runs a script against one server and collects the outputs.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use norn_tests::command::try_finish;
use norn_tests::{Client, Server, ServerSetup};
use tokio::runtime::Runtime;

use crate::ctldiff::background::BackgroundCommand;
use crate::ctldiff::environment::{
    Environment, MEMBERS, wait_for_storage_version, wait_until_applied,
};
use crate::ctldiff::script::{ScriptLine, Step, UtlChoice};

/// Timeout for a command or a condition.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The client programs of one version.
#[derive(Debug, Clone)]
pub(crate) struct Tools {
    pub label: String,
    pub ctl: PathBuf,
    pub utl: Option<PathBuf>,
    pub norn_utl: PathBuf,
}

#[derive(Debug, Clone)]
pub(crate) struct CommandOutput {
    pub command: String,
    pub code: String,
    pub stdout: String,
    pub stderr: String,
    pub took: Duration,
}

/// The result of a run: outputs by script line, and captured values, which differ between the
/// servers.
pub(crate) struct RunResult {
    pub outputs: BTreeMap<usize, CommandOutput>,
    pub captured: Vec<(String, String)>,
    /// Why the run ended early, if it did.
    pub failure: Option<String>,
}

pub(crate) struct ScriptRunner<'a> {
    environment: &'a Environment,
    tools: &'a Tools,
    runtime: &'a Runtime,
    servers: Vec<Server>,
    setup: ServerSetup,
    variables: BTreeMap<String, String>,
    background: BTreeMap<String, (String, BackgroundCommand)>,
    run: RunResult,
    last_stdout: String,
}

impl<'a> ScriptRunner<'a> {
    pub(crate) fn start(
        environment: &'a Environment,
        tools: &'a Tools,
        runtime: &'a Runtime,
        binary: &PathBuf,
        nodes: usize,
        flags: &[&str],
    ) -> Self {
        for entry in std::fs::read_dir(environment.dir.path()).expect("the directory") {
            std::fs::remove_file(entry.expect("an entry").path()).expect("a file of the last run");
        }

        let servers = runtime.block_on(environment.start(binary, nodes, flags));
        let variables = initial_variables(environment, runtime, &servers, nodes);

        let setup = servers[0].setup.clone();
        let data_variable = |(member, server): (usize, &Server)| {
            (format!("n{}.data", member + 1), server.data_dir().display().to_string())
        };
        let captured = servers.iter().enumerate().map(data_variable).collect();
        let run = RunResult { outputs: BTreeMap::new(), captured, failure: None };

        Self {
            environment,
            tools,
            runtime,
            servers,
            setup,
            variables,
            background: BTreeMap::new(),
            run,
            last_stdout: String::new(),
        }
    }

    pub(crate) fn run(mut self, lines: &[ScriptLine]) -> RunResult {
        for (position, line) in lines.iter().enumerate() {
            match self.step(&line.step) {
                Ok(Some(output)) => {
                    self.last_stdout.clone_from(&output.stdout);
                    self.run.outputs.insert(position, output);
                }
                Ok(None) => {}
                Err(problem) => {
                    let logs: Vec<String> = self.servers.iter().map(Server::log_tail).collect();
                    let logs = logs.join("\n---\n");
                    self.run.failure =
                        Some(format!("{}: {}: {problem}\n{logs}", line.number, line.text));
                    break;
                }
            }
        }
        self.run
    }

    fn step(&mut self, step: &Step) -> Result<Option<CommandOutput>, String> {
        match step {
            Step::Ctl { words, stdin } => return self.ctl(words, stdin).map(Some),
            Step::Utl { of, words } => return self.utl(of, words),
            Step::Until { text, words, stdin } => return self.until(text, words, stdin).map(Some),
            Step::Start { name, words } => {
                let words = self.expand_all(words);
                let child = BackgroundCommand::start(self.command(&words))
                    .map_err(|error| error.to_string())?;
                self.background.insert(name.clone(), (words.join(" "), child));
            }
            Step::Feed { name, text } => {
                let text = self.expand_variables(text);
                self.background(name)?.1.write_line(&text);
            }
            Step::Await { name, count, text } => {
                let text = self.expand_variables(text);
                self.background(name)?.1.wait_text(&text, *count, TIMEOUT)?;
            }
            Step::Interrupt { name } => {
                self.background(name)?.1.interrupt();
                return self.finish(name).map(Some);
            }
            Step::Wait { name } => return self.finish(name).map(Some),
            Step::Capture { name, word } => self.capture_word(name, *word)?,
            Step::Revision { name } => self.capture_revision(name)?,
            Step::Settle => {
                let clients: Vec<Client> = self.servers.iter().map(Server::client).collect();
                self.runtime.block_on(wait_until_applied(&clients));
            }
            Step::Empty { name } => self.member(name)?.wipe(),
            Step::Launch { name } => self.launch(name)?,
            Step::Terminate { name } => {
                self.member(name)?.terminate();
            }
        }
        Ok(None)
    }

    /// Sets a variable to a word of the last output.
    fn capture_word(&mut self, name: &str, word: usize) -> Result<(), String> {
        let value = self.last_stdout.split_whitespace().nth(word);
        let value = value.ok_or_else(|| format!("no word {word} in {:?}", self.last_stdout))?;

        self.run.captured.push((name.to_owned(), value.to_owned()));
        self.variables.insert(name.to_owned(), value.to_owned());
        Ok(())
    }

    /// Sets a variable to the current revision.
    fn capture_revision(&mut self, name: &str) -> Result<(), String> {
        let client = self.servers[0].client();
        let response = self.runtime.block_on(client.range(norn_tests::req::get("no such key")));
        let header = response.map_err(|error| error.to_string())?.header;
        let revision = header.ok_or("no header")?.revision;

        self.variables.insert(name.to_owned(), revision.to_string());
        Ok(())
    }

    /// Starts a member that was terminated, or a new one that joins the cluster.
    fn launch(&mut self, name: &str) -> Result<(), String> {
        if let Ok(server) = self.member(name) {
            server.launch();
            server.wait_ready();
            return Ok(());
        }

        let number: usize = name[1..].parse().map_err(|_| "members are n1, n2, ...".to_owned())?;
        let setup = ServerSetup { existing: true, ..self.setup.clone() };
        let mut server = self.environment.prepare(&setup, number - 1);

        let list = self.runtime.block_on(self.servers[0].client().member_list());
        let list = list.map_err(|error| error.to_string())?.members;
        let mut members = Vec::new();
        for member in &list {
            // A member has no name until it has started.
            let name = if member.name.is_empty() { name } else { &member.name };
            members.push(format!("{name}={}", member.peer_ur_ls[0]));
        }

        server.setup.initial_cluster = Some(members.join(","));
        server.launch();
        server.wait_ready();
        self.runtime.block_on(wait_for_storage_version(&server));
        self.servers.push(server);
        Ok(())
    }

    fn ctl(&self, words: &[String], stdin: &str) -> Result<CommandOutput, String> {
        let words = self.expand_all(words);
        run_command(self.command(&words), &words, &self.expand_variables(stdin))
    }

    /// Runs an offline tool, unless this version of the clients has none.
    fn utl(&self, choice: &UtlChoice, words: &[String]) -> Result<Option<CommandOutput>, String> {
        let Some(etcd_utl) = &self.tools.utl else { return Ok(None) };
        let norn_utl = &self.tools.norn_utl;
        let is_norn = self.setup.binary.parent() == norn_utl.parent();
        let program = match choice {
            UtlChoice::Own if is_norn => norn_utl,
            UtlChoice::Other if !is_norn => norn_utl,
            _ => etcd_utl,
        };

        let words = self.expand_all(words);
        let mut command = clean_env_command(program);
        // nornutl prints its own name in messages. It must be etcdutl here.
        command.arg0("etcdutl");
        command.args(&words);

        let mut output = run_command(command, &words, "")?;
        output.stderr = error_lines(&output.stderr);
        Ok(Some(output))
    }

    fn member(&mut self, name: &str) -> Result<&mut Server, String> {
        let server = self.servers.iter_mut().find(|server| server.setup.name == name);
        server.ok_or_else(|| "no such member".to_owned())
    }

    fn until(&self, text: &str, words: &[String], stdin: &str) -> Result<CommandOutput, String> {
        let text = self.expand_variables(text);
        let start = Instant::now();

        loop {
            let output = self.ctl(words, stdin)?;
            if output.stdout.contains(&text) || output.stderr.contains(&text) {
                return Ok(output);
            }
            if start.elapsed() > TIMEOUT {
                return Err(format!("never {text:?}: {output:?}"));
            }
        }
    }

    fn background(&mut self, name: &str) -> Result<&mut (String, BackgroundCommand), String> {
        self.background.get_mut(name).ok_or_else(|| format!("nothing runs as {name}"))
    }

    fn finish(&mut self, name: &str) -> Result<CommandOutput, String> {
        self.background(name)?;
        let (command, child) = self.background.remove(name).expect("it was there");
        let (status, stdout, stderr) = child.finish(TIMEOUT)?;
        let took = Duration::ZERO;
        Ok(CommandOutput { command, code: exit_code(status), stdout, stderr, took })
    }

    fn command(&self, words: &[String]) -> Command {
        let mut command = clean_env_command(&self.tools.ctl);
        if !words.iter().any(|word| word.starts_with("--endpoints")) {
            command.arg(format!("--endpoints={}", self.variables["main"]));
        }
        command.args(words);
        command
    }

    fn expand_all(&self, words: &[String]) -> Vec<String> {
        words.iter().map(|word| self.expand_variables(word)).collect()
    }

    fn expand_variables(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, value) in &self.variables {
            text = text.replace(&format!("{{{name}}}"), value);
        }
        text
    }
}

/// The values of `{name}` that every script can use.
fn initial_variables(
    environment: &Environment,
    runtime: &Runtime,
    servers: &[Server],
    nodes: usize,
) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    let mut set = |name: String, value: String| variables.insert(name, value);

    for member in 0..MEMBERS {
        set(format!("n{}", member + 1), environment.client_address(member));
        set(format!("n{}.peer", member + 1), environment.peer_url(member));
    }
    for (member, server) in servers.iter().enumerate() {
        let status = runtime.block_on(server.client().status()).expect("a status");
        let id = status.header.expect("a header").member_id;
        set(format!("n{}.id", member + 1), format!("{id:x}"));
        set(format!("n{}.data", member + 1), server.data_dir().display().to_string());
    }

    // Commands go to a follower if there is one, which also tests forwarding to the leader.
    set("main".into(), environment.client_address(usize::from(nodes > 1)));
    let addresses: Vec<String> =
        (0..nodes).map(|member| environment.client_address(member)).collect();
    set("all".into(), addresses.join(","));
    set("dir".into(), environment.dir.path().display().to_string());
    set("mib".into(), "m".repeat(1 << 20));
    variables
}

/// An offline tool's error lines, deduplicated. Its other output is not compared.
fn error_lines(stderr: &str) -> String {
    let mut lines: Vec<&str> = stderr.lines().filter(|line| line.starts_with("Error:")).collect();
    lines.dedup();
    lines.join("\n")
}

/// A command with only the environment variables that are needed to find programs.
fn clean_env_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear();
    for name in ["PATH", "HOME"] {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }
    command
}

fn run_command(
    mut command: Command,
    words: &[String],
    stdin: &str,
) -> Result<CommandOutput, String> {
    let start = Instant::now();
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("{command:?}: {error}"))?;

    let mut pipe = child.stdin.take().expect("stdin is piped");
    let stdin = stdin.to_owned();
    // An error only means that the child does not read its input.
    let writer = std::thread::spawn(move || drop(pipe.write_all(stdin.as_bytes())));

    let output = try_finish(child, TIMEOUT)
        .map_err(|(stdout, stderr)| format!("still runs after {TIMEOUT:?}:\n{stdout}\n{stderr}"))?;
    drop(writer.join());

    Ok(CommandOutput {
        command: words.join(" "),
        code: exit_code(output.status),
        stdout: output.stdout,
        stderr: output.stderr,
        took: start.elapsed(),
    })
}

fn exit_code(status: std::process::ExitStatus) -> String {
    status.code().map_or_else(|| status.to_string(), |code| code.to_string())
}
