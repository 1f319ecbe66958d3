//! Background commands, whose output is read while they run.

use std::io::{Read, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use norn_tests::poll;
use rustix::process::{Pid, Signal, kill_process};

pub(crate) struct BackgroundCommand {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: PipeReader,
    stderr: PipeReader,
}

struct PipeReader {
    bytes: Arc<Mutex<Vec<u8>>>,
    reader: Option<JoinHandle<()>>,
}

impl PipeReader {
    fn new(mut from: impl Read + Send + 'static) -> Self {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&bytes);
        let reader = std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(n @ 1..) = from.read(&mut buffer) {
                shared.lock().expect("the mutex is not poisoned").extend_from_slice(&buffer[..n]);
            }
        });
        Self { bytes, reader: Some(reader) }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes.lock().expect("the mutex is not poisoned")).into_owned()
    }

    fn join(&mut self) -> String {
        if let Some(reader) = self.reader.take() {
            drop(reader.join());
        }
        self.text()
    }
}

impl BackgroundCommand {
    pub(crate) fn start(mut command: Command) -> std::io::Result<Self> {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take();
        let stdout = PipeReader::new(child.stdout.take().expect("stdout is piped"));
        let stderr = PipeReader::new(child.stderr.take().expect("stderr is piped"));
        Ok(Self { child, stdin, stdout, stderr })
    }

    pub(crate) fn write_line(&mut self, line: &str) {
        if let Some(stdin) = &mut self.stdin {
            // An error means that the child has ended, which the next wait for its output reports.
            drop(writeln!(stdin, "{line}").and_then(|()| stdin.flush()));
        }
    }

    /// Waits until `text` was written `count` times to either output, or the command has ended. An
    /// old etcdctl may not know a flag, and its error message is then compared like other output.
    pub(crate) fn wait_text(
        &mut self,
        text: &str,
        count: usize,
        limit: Duration,
    ) -> Result<(), String> {
        let is_written = |child: &mut Child| {
            let outputs = [self.stdout.text(), self.stderr.text()];
            outputs.iter().map(|output| output.matches(text).count()).sum::<usize>() >= count
                || child.try_wait().expect("a child can be waited for").is_some()
        };
        poll::within(limit, || is_written(&mut self.child).then_some(())).ok_or_else(|| {
            let stdout = self.stdout.text();
            let stderr = self.stderr.text();
            format!("no {count} times {text:?} in:\n{stdout}\n{stderr}")
        })
    }

    pub(crate) fn interrupt(&self) {
        // An error means that the process has ended already.
        let _ = kill_process(Pid::from_child(&self.child), Signal::INT);
    }

    pub(crate) fn finish(
        mut self,
        limit: Duration,
    ) -> Result<(ExitStatus, String, String), String> {
        let Some(status) = poll::exit_within(limit, &mut self.child) else {
            return Err(format!("still runs:\n{}\n{}", self.stdout.text(), self.stderr.text()));
        };
        Ok((status, self.stdout.join(), self.stderr.join()))
    }
}

impl Drop for BackgroundCommand {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
