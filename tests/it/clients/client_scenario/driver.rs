//! The connection to a driver: commands go in, and lines come out.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use norn_client::{Client, Error, EtcdError, EventKind, prefix};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::TIMEOUT;

pub(crate) struct Driver {
    send: Box<dyn FnMut(&str)>,
    lines: mpsc::Receiver<String>,
    process: Option<Child>,
}

impl Driver {
    pub(crate) fn spawn(command: &mut Command, endpoint: &str) -> Driver {
        command.env("ENDPOINT", endpoint).process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut input = process.stdin.take().unwrap();
        let output = process.stdout.take().unwrap();
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            BufReader::new(output)
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        // The harness shows this only if the test fails.
        let errors = BufReader::new(process.stderr.take().unwrap());
        thread::spawn(|| errors.lines().map_while(Result::ok).for_each(|line| eprintln!("{line}")));
        let send = Box::new(move |line: &str| writeln!(input, "{line}").unwrap());
        Driver { send, lines, process: Some(process) }
    }

    /// A thread that uses `norn-client`.
    pub(crate) fn norn_client(endpoint: &str) -> Driver {
        let (commands, received) = unbounded_channel();
        let (sender, lines) = mpsc::channel();
        let endpoint = endpoint.to_owned();
        thread::spawn(move || drive_norn_client(&endpoint, received, sender).unwrap());
        let send = Box::new(move |line: &str| commands.send(line.to_owned()).unwrap());
        Driver { send, lines, process: None }
    }

    pub(crate) fn send(&mut self, command: &str) {
        (self.send)(command);
    }

    #[track_caller]
    pub(crate) fn call(
        &mut self,
        command: &str,
        response: &str,
        events: impl IntoIterator<Item = String>,
    ) {
        self.send(command);
        self.expect_with(response, events);
    }

    #[track_caller]
    pub(crate) fn expect(&self, events: impl IntoIterator<Item = String>) {
        for event in events {
            assert_eq!(self.lines.recv_timeout(TIMEOUT), Ok(event));
        }
    }

    /// Expects the events in order, and the response anywhere among them.
    #[track_caller]
    pub(crate) fn expect_with(&self, response: &str, events: impl IntoIterator<Item = String>) {
        let mut events = events.into_iter().peekable();
        let mut response = Some(response);
        while response.is_some() || events.peek().is_some() {
            let line = self.lines.recv_timeout(TIMEOUT).ok();
            if response.take_if(|response| line.as_deref() == Some(response)).is_none() {
                assert!(line.is_some() && line == events.next(), "{line:?}, awaiting {response:?}");
            }
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // A shell has children. They may all have exited.
            let _ = kill_process_group(Pid::from_child(process), Signal::KILL);
            process.wait().unwrap();
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn drive_norn_client(
    endpoint: &str,
    mut commands: UnboundedReceiver<String>,
    output: mpsc::Sender<String>,
) -> Result<(), Error> {
    let client = Client::new(endpoint)?;
    let mut renewals = None;
    while let Some(command) = commands.recv().await {
        let words: Vec<&str> = command.split(' ').collect();
        let number = || words[words.len() - 1].parse::<u32>().unwrap();
        let mut response = "done".to_owned();
        match words[0] {
            "put" => drop(client.put(words[1], "v".repeat(number() as usize)).await?),
            "get" => response = client.get(words[1]).await?.unwrap().value.len().to_string(),
            "delete" => drop(client.delete(prefix(words[1])).await?),
            "compact" => client.compact(number().into()).await?,
            "lease" => {
                let lease = client.grant(Duration::from_secs(number().into())).await?;
                renewals = Some(client.keep_alive(lease));
                client.put(words[1], "").lease(lease).await?;
            }
            "revoke" => client.revoke(renewals.take().unwrap().id()).await?,
            _ => {
                let watch = client.watch(prefix(words[1])).start_revision(number().into());
                tokio::spawn(print_events(watch, output.clone()));
                continue;
            }
        }
        output.send(response).unwrap();
    }
    Ok(())
}

async fn print_events(request: norn_client::WatchRequest, output: mpsc::Sender<String>) {
    let printed = async {
        let mut watch = request.await?;
        while let Some(changes) = watch.next().await {
            for event in changes?.events {
                let kind = if event.kind == EventKind::Put { "PUT" } else { "DELETE" };
                let revision = event.kv.mod_revision;
                let size = event.kv.value.len();
                drop(output.send(format!("{revision} {kind} {} {size}", event.kv.key_text())));
            }
        }
        Ok::<(), Error>(())
    };
    if let Err(error) = printed.await {
        let is_compacted = error.etcd_error() == Some(EtcdError::Compacted);
        drop(output.send(if is_compacted { "compacted".to_owned() } else { error.to_string() }));
    }
}
