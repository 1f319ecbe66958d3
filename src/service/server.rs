//! A running member, and the handle to it.

mod disk;
mod event_loop;
mod leadership;
mod listener;
mod peers;
mod start;
mod telemetry;

use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use norn_replica::Service;
use norn_replica::member::Status;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use self::event_loop::Handles;
pub use self::leadership::LeaderChanges;
use self::start::Mode;
use crate::client::Client;
use crate::config::Config;
use crate::error::{CallError, ServerError};

/// The heartbeats for which a new member waits to hear from a leader.
const FIRST_CONTACT_HEARTBEATS: u32 = 100;
/// A join ends if the group is silent for this many of those waits. That outlasts a large snapshot.
const OUTAGE_INTERVALS: u32 = 6;

/// One member of a group, which runs in tasks and threads of its own.
///
/// Dropping it stops the member at once, as a crash would. [`Server::shutdown`] is graceful.
pub struct Server<S> {
    address: String,
    client: Client<S>,
    status: watch::Receiver<Status>,
    shutdown: oneshot::Sender<()>,
    task: JoinHandle<Result<(), ServerError>>,
}

impl<S: Service> Server<S> {
    /// Creates a new group, with this as its only member. Do this once in a group's life.
    ///
    /// # Errors
    /// The directory has a member, or one of the [peers](Config::peers) belongs to a group.
    pub async fn create(config: Config) -> Result<Server<S>, ServerError> {
        Server::start(config, Mode::Create).await
    }

    /// Adds a new member to the group of the [peers](Config::peers), and returns once it has caught
    /// up and is a voter. It replaces a member that had the same address and is down.
    ///
    /// # Errors
    /// The directory has a member, or the group has not admitted this one within 30 seconds.
    pub async fn join(config: Config) -> Result<Server<S>, ServerError> {
        Server::start(config, Mode::Join).await
    }

    /// [Opens](Server::open) the member that the directory has, or else [joins](Server::join). A
    /// deployment can call this at every start. It never creates a group.
    ///
    /// # Errors
    /// As for those two. A damaged directory is an error, and is not taken for an empty one.
    pub async fn open_or_join(config: Config) -> Result<Server<S>, ServerError> {
        Server::start(config, Mode::OpenOrJoin).await
    }

    /// Starts the member that the directory has, after a shutdown or a crash.
    ///
    /// # Errors
    /// [`ServerError::NoMember`] if the directory is empty. The member must then
    /// [join](Server::join) again, because it has forgotten what it had promised.
    pub async fn open(config: Config) -> Result<Server<S>, ServerError> {
        Server::start(config, Mode::Open).await
    }

    /// Creates a new group from a [backup](Client::backup), or from the directory of a member that
    /// has stopped. This is its only member, and the others [join](Server::join) it. Its directory
    /// must be empty, and its address may be any. The source stays as it is.
    ///
    /// The new group lacks every write that the source lacks. It ignores the members of the earlier
    /// one, and so do its clients. A client that has used the earlier one must be made anew.
    ///
    /// # Errors
    /// The directory has a member, one of the [peers](Config::peers) belongs to a group with a
    /// majority or with later entries, the source cannot be [read](crate::Saved::read), or this
    /// program replays it to [other results](Config::accept_other_results).
    pub async fn recover(
        config: Config,
        source: impl Into<PathBuf>,
    ) -> Result<Server<S>, ServerError> {
        Server::start(config, Mode::Recover(source.into())).await
    }

    async fn start(config: Config, mode: Mode) -> Result<Server<S>, ServerError> {
        let timeout = config.heartbeat * FIRST_CONTACT_HEARTBEATS;
        let group = Client::remote(config.target());

        let (event_loop, handles, has_joined) = start::start::<S>(config, mode).await?;
        let Handles { inputs, status, shutdown } = handles;
        let address = status.borrow().address.clone();

        let task = tokio::spawn(event_loop.run());
        let server = Server { address, client: Client::local(inputs), status, shutdown, task };
        if has_joined { server.wait_for_promotion(&group, timeout).await } else { Ok(server) }
    }

    async fn wait_for_promotion(
        self,
        group: &Client<S>,
        timeout: Duration,
    ) -> Result<Server<S>, ServerError> {
        let mut status = self.status.clone();

        let contact = status.wait_for(|status| status.term > 0);
        if tokio::time::timeout(timeout, contact).await.is_err() {
            return Err(ServerError::NotReached(self.address));
        }

        // A large state may take any time, but only a group with a majority makes progress.
        let promotion = async { status.wait_for(|status| status.is_voter).await.is_ok() };
        let is_voter = tokio::select! {
            is_voter = promotion => is_voter,
            error = wait_for_outage(group, timeout) => return Err(ServerError::JoinStalled(error)),
        };

        if is_voter {
            return Ok(self);
        }
        Err(self.shutdown().await.expect_err("a member stops by itself only with an error"))
    }

    /// The address at which the others reach this member.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// A client that uses this member, without a connection. Clone it for other tasks.
    pub fn client(&self) -> &Client<S> {
        &self.client
    }

    /// [`Client::write`] at this member, which forwards the command if it does not lead.
    ///
    /// # Errors
    /// As for the client.
    pub async fn write(&self, command: S::Command) -> Result<S::Output, CallError> {
        self.client.write(command).await
    }

    /// [`Client::query`] at this member.
    ///
    /// # Errors
    /// As for the client.
    pub async fn query(&self, query: S::Query) -> Result<S::Answer, CallError> {
        self.client.query(query).await
    }

    /// What this member knows. The indexes may be a heartbeat old. Once the member has stopped, it
    /// names no leader.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// The leader as this member knows it: now, and after each change.
    pub fn leader_changes(&self) -> LeaderChanges {
        LeaderChanges::new(self.status.clone())
    }

    /// Runs `work` whenever this member leads, and drops it when that ends. After an error it is
    /// logged, and begins again a second later. Spawn the result, which ends with the member.
    ///
    /// A member may have lost the leadership without knowing it yet. So `work` gets a token that is
    /// higher for each later leader, also after a [recovery](Server::recover). Send it with each
    /// effect, and have the receiver refuse a token below the highest that it has seen.
    pub fn while_leading<W, F, E>(&self, work: W) -> impl Future<Output = ()> + use<S, W, F, E>
    where
        W: FnMut(u64) -> F,
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        leadership::run_while_leading(self.status.clone(), work)
    }

    /// Runs until `signal` completes, and then shuts down.
    ///
    /// # Errors
    /// The member has stopped by itself: its disk has failed, or it was removed from its group.
    pub async fn run_until(mut self, signal: impl Future) -> Result<(), ServerError> {
        tokio::select! {
            result = &mut self.task => result.map_err(ServerError::Panic)?,
            _ = signal => self.shutdown().await,
        }
    }

    /// Hands the leadership over if this member has it, and stops. It stays a member of its group.
    /// On return, its directory and its port are free.
    ///
    /// # Errors
    /// The member had stopped by itself.
    pub async fn shutdown(self) -> Result<(), ServerError> {
        let _ = self.shutdown.send(());

        self.task.await.map_err(ServerError::Panic)?
    }
}

/// Asks a group for its members at each `interval`, until it does not respond.
async fn wait_for_outage<S: Service>(group: &Client<S>, interval: Duration) -> CallError {
    let group = group.with_timeout(OUTAGE_INTERVALS * interval);

    loop {
        tokio::time::sleep(interval).await;

        if let Err(error) = group.members().await {
            return error;
        }
    }
}
