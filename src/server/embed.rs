//! A server inside another program, like etcd's package `embed`.
//!
//! ```
//! use std::time::Duration;
//!
//! use norn_server::embed::Server;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = std::env::temp_dir().join(format!("norn-embedded-{}", std::process::id()));
//! # let data_dir = dir.display();
//! let mut server = Server::start_with_flags([
//!     "--name=n1".to_owned(),
//!     format!("--data-dir={data_dir}"),
//!     // Port 0: the system chooses.
//!     "--listen-client-urls=http://127.0.0.1:0".to_owned(),
//!     "--advertise-client-urls=http://127.0.0.1:0".to_owned(),
//!     "--listen-peer-urls=http://127.0.0.1:0".to_owned(),
//!     "--initial-advertise-peer-urls=http://127.0.0.1:0".to_owned(),
//!     "--initial-cluster=n1=http://127.0.0.1:0".to_owned(),
//! ])?;
//! let addresses = server.wait_until_ready(Duration::from_secs(30))?;
//! println!("clients are served at {}", addresses[0]);
//! server.shut_down()?;
//! # Ok(std::fs::remove_dir_all(&dir)?)
//! # }
//! ```

use std::cell::Cell;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::config::file::{self, ConfigFileError};
use crate::config::flags::{self, FlagsError};
use crate::config::{ConfigError, MemberConfig};
use crate::connections::links::LinkFaults;
use crate::log::{Log, LogError};
use crate::platform::runtime::sync::{Notify, mpsc};
use crate::serve;
pub use crate::serve::error::RunError;
use crate::serve::owner::{EmbedderLink, FaultCommand, PauseRequest, ServerEvent};

/// Why a server was not started. The messages are those that `nornd` prints.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error("{text}", text = flags_message(.0))]
    Flags(#[from] FlagsError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Config(#[from] ConfigError),
}

fn flags_message(error: &FlagsError) -> String {
    match error {
        FlagsError::Help => flags::usage(),
        error => error.to_string(),
    }
}

/// A server on a thread of its own. When it is dropped, it stops as with [`Server::shut_down`].
///
/// Signals and the open file limit are left to the program. After a panic in one of its tasks or
/// threads, the server stops and closes its ports, and [`Server::wait_until_ready`] or
/// [`Server::shut_down`] returns the panic message. The program keeps running.
#[derive(Debug)]
pub struct Server {
    thread: Option<JoinHandle<()>>,
    events: Receiver<ServerEvent>,
    stop: Arc<Notify>,
    commands: mpsc::UnboundedSender<FaultCommand>,
    links: Arc<LinkFaults>,
    /// Ends a pause. `Some` while the server is paused.
    resume: Option<Sender<()>>,
}

impl Server {
    /// Starts a server with the flags of `nornd`. Environment variables are not read.
    ///
    /// # Errors
    /// A flag or the configuration file is invalid, or the log cannot be opened.
    pub fn start_with_flags(flags: impl IntoIterator<Item = String>) -> Result<Server, StartError> {
        let flags: Vec<String> = flags.into_iter().collect();
        let mut values = flags::parse(&flags, [])?;

        // A configuration file replaces etcd's flags.
        if !values.text("config-file").is_empty() {
            values = file::load(values.text("config-file"), &values).map_err(|error| {
                let (ConfigFileError::Verify(text) | ConfigFileError::Line(text)) = error;
                FlagsError::Verify(text)
            })?;
        }

        let text = |name| values.text(name);
        let rotation = values.bool("enable-log-rotation").then(|| text("log-rotation-config-json"));
        let log = Log::open(text("log-level"), text("log-format"), text("log-outputs"), rotation)?;
        values.log_notes(&log);

        let config = MemberConfig::from_flags(&values)?;
        for warning in &config.warnings {
            log.warn(warning, &[]);
        }
        Ok(Self::start_with_config(config, log))
    }

    pub fn start_with_config(config: MemberConfig, log: Log) -> Server {
        let (sender, events) = channel();
        let stop = Arc::new(Notify::new());
        let (commands, command_receiver) = mpsc::unbounded_channel();
        let links = Arc::new(LinkFaults::default());
        let owner = EmbedderLink {
            events: sender,
            stop: Arc::clone(&stop),
            commands: Cell::new(Some(command_receiver)),
            links: Arc::clone(&links),
        };

        let name = format!("norn {}", config.name);
        let run = move || serve::run_embedded(config, log, owner);
        let builder = std::thread::Builder::new().stack_size(norn_node::APPLY_STACK_BYTES);
        let spawned = builder.name(name).spawn(run);
        let thread = spawned.expect("failed to spawn the server thread");

        Server { thread: Some(thread), events, stop, commands, links, resume: None }
    }

    /// Waits until clients are served, and returns the addresses.
    ///
    /// # Errors
    /// The reason why the server cannot start, or that it is not ready within `timeout`.
    pub fn wait_until_ready(&mut self, timeout: Duration) -> Result<Vec<String>, RunError> {
        match self.events.recv_timeout(timeout) {
            Ok(ServerEvent::Serving(addresses)) => Ok(addresses),
            Ok(ServerEvent::Failed(error)) => Err(error),
            Err(RecvTimeoutError::Timeout) => Err(RunError::NotReady { timeout }),
            Err(RecvTimeoutError::Disconnected) => Err(RunError::Ended),
        }
    }

    /// Stops the server gracefully: it transfers leadership, lets open calls finish, and waits for
    /// the disk.
    ///
    /// # Errors
    /// The reason, if the server had failed before.
    pub fn shut_down(mut self) -> Result<(), RunError> {
        self.stop_and_join();

        for event in self.events.try_iter() {
            if let ServerEvent::Failed(error) = event {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Stops the server at once, like `kill -9`: other members are not notified, and open calls get
    /// no response.
    pub fn kill(mut self) {
        self.resume();
        // A send error means that the server has ended already.
        let _ = self.commands.send(FaultCommand::Kill);
        self.join();
    }

    /// Pauses the server until [`Server::resume`], like `kill -STOP`.
    pub fn pause(&mut self) {
        if self.resume.is_some() {
            return;
        }

        let (has_begun, begun) = channel();
        let (resume, resumed) = channel();
        let request = PauseRequest { has_begun, resume: resumed };
        let _ = self.commands.send(FaultCommand::Pause(request));

        // An error means that the server has ended.
        if begun.recv().is_ok() {
            self.resume = Some(resume);
        }
    }

    pub fn resume(&mut self) {
        self.resume = None;
    }

    /// Cuts the links from this server to the members at these peer URLs, and restores all other
    /// links. Those members can still reach this server: for a full partition, call this on both
    /// sides.
    pub fn cut_off(&self, peer_urls: &[String]) {
        self.links.cut(peer_urls);
    }

    fn stop_and_join(&mut self) {
        self.resume();
        self.stop.notify_one();
        self.join();
    }

    fn join(&mut self) {
        if let Some(thread) = self.thread.take() {
            // A panic of the server has been printed already.
            let _ = thread.join();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop_and_join();
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;
    use crate::platform::runtime::{load, task};

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn start(dir: &std::path::Path) -> (Server, String) {
        let any = "http://127.0.0.1:0";
        let urls = ["listen-client", "advertise-client", "listen-peer", "initial-advertise-peer"];
        let flags = urls.map(|name| format!("--{name}-urls={any}")).into_iter().chain([
            format!("--initial-cluster=default={any}"),
            format!("--data-dir={}/data", dir.display()),
            format!("--log-outputs={}/log", dir.display()),
            "--heartbeat-interval=20".to_owned(),
            "--election-timeout=200".to_owned(),
        ]);
        let mut server = Server::start_with_flags(flags).unwrap();
        let address = server.wait_until_ready(TIMEOUT).unwrap().remove(0);

        (server, address)
    }

    #[test]
    fn a_panic_stops_its_own_server_and_is_reported() {
        let panics: [fn(); 3] = [
            || panic!("on purpose"),
            || drop(task::spawn_local(async { panic!("on purpose") })),
            || {
                let thread = || async { panic!("on purpose") };
                load::start_thread("test", load::ThreadLoad::new(), thread).unwrap();
            },
        ];
        let dir = tempfile::tempdir().unwrap();
        let other_dir = tempfile::tempdir().unwrap();
        let (other, other_address) = start(other_dir.path());

        for panic in panics {
            // Each start also shows that the previous server has released the data directory.
            let (mut server, _) = start(dir.path());
            assert!(server.commands.send(FaultCommand::Run(panic)).is_ok());
            let error = server.wait_until_ready(TIMEOUT).unwrap_err().to_string();
            assert!(error.contains("panicked: on purpose"), "{error}");
            server.join();
        }

        TcpStream::connect(other_address).expect("the other server still listens");
        other.shut_down().unwrap();
    }
}
