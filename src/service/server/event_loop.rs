//! The task that owns a member. In each turn it takes all inputs that have arrived, so that they
//! share one entry of the log, one sync and one message for each follower.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use norn_replica::Service;
use norn_replica::member::{FinishedJob, Member, Output, Replicated, Status};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use super::disk::ThreadedDisk;
use super::listener::Listener;
use super::peers::Peers;
use crate::config::Config;
use crate::error::ServerError;
use crate::input::{Input, Responder};

/// Inputs that wait for the loop, and that one turn takes. Beyond them, connections are not read.
const INPUTS_MAX: usize = 4096;
/// The heartbeats for which a leader that shuts down waits for its successor.
const HANDOVER_HEARTBEATS: u32 = 10;

pub(super) struct EventLoop<S> {
    member: Member<S, Responder>,
    disk: ThreadedDisk,
    dir: PathBuf,
    heartbeat: Duration,
    started_at: Instant,
    inputs: mpsc::Receiver<Input>,
    shutdown: oneshot::Receiver<()>,
    /// The end of the wait for a successor, during a shutdown.
    stops_at: Option<Instant>,
    jobs: JoinSet<FinishedJob<Replicated<S>>>,
    peers: Peers,
    listener: Arc<Listener>,
    accepting: AbortOnDropHandle<()>,
    status: watch::Sender<Status>,
    span: tracing::Span,
}

/// The other ends of an event loop's channels.
pub(super) struct Handles {
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) status: watch::Receiver<Status>,
    pub(super) shutdown: oneshot::Sender<()>,
}

impl<S: Service> EventLoop<S> {
    pub(super) fn new(
        member: Member<S, Responder>,
        disk: ThreadedDisk,
        socket: TcpListener,
        config: Config,
    ) -> (EventLoop<S>, Handles) {
        let Config { dir, tls, heartbeat, address, .. } = config;
        let span = tracing::info_span!("member", %address);

        let (input_sender, inputs) = mpsc::channel(INPUTS_MAX);
        let (shutdown_sender, shutdown) = oneshot::channel();
        let status = watch::Sender::new(member.status());
        let handles =
            Handles { inputs: input_sender, status: status.subscribe(), shutdown: shutdown_sender };

        let listener = Arc::new(Listener::new(&member, tls.clone(), &handles.inputs, &status));
        let accepting = tokio::spawn(listener.clone().run(socket).instrument(span.clone()));

        let event_loop = EventLoop {
            peers: Peers::new(member.identity(), tls, heartbeat),
            member,
            disk,
            dir,
            heartbeat,
            started_at: Instant::now(),
            inputs,
            shutdown,
            stops_at: None,
            jobs: JoinSet::new(),
            listener,
            accepting: AbortOnDropHandle::new(accepting),
            status,
            span,
        };
        (event_loop, handles)
    }

    pub(super) async fn run(mut self) -> Result<(), ServerError> {
        let span = self.span.clone();
        span.in_scope(|| tracing::info!(dir = %self.dir.display(), "the member has started"));

        let result = self.serve().instrument(span.clone()).await;
        if let Err(error) = &result {
            span.in_scope(|| tracing::error!(%error, "the member has stopped"));
        }

        self.accepting.abort();
        let _ = self.accepting.await;

        let _ = tokio::task::spawn_blocking(move || self.disk.close()).await;
        result
    }

    async fn serve(&mut self) -> Result<(), ServerError> {
        let mut inputs = Vec::new();
        let mut tick = std::pin::pin!(tokio::time::sleep_until(self.started_at));

        loop {
            tokio::select! {
                _ = self.inputs.recv_many(&mut inputs, INPUTS_MAX) => {}
                () = self.disk.progress.notified() => {}
                () = &mut tick => {}
                Some(finished) = self.jobs.join_next() => {
                    let finished = finished.map_err(ServerError::Panic)?;
                    self.member.finish_job(finished).map_err(|source| self.error(source))?;
                }
                request = &mut self.shutdown, if self.stops_at.is_none() => {
                    if request.is_err() || !self.member.hand_over() {
                        return Ok(());
                    }
                    self.stops_at = Some(Instant::now() + self.heartbeat * HANDOVER_HEARTBEATS);
                }
            }

            inputs.drain(..).try_for_each(|input| self.handle_input(input))?;
            self.finish_turn()?;

            let deadline = self.started_at + self.member.deadline();
            if tick.deadline() != deadline {
                tick.as_mut().reset(deadline);
                self.publish_status();
            }

            if self.stops_at.is_some_and(|at| self.has_successor() || Instant::now() >= at) {
                return Ok(());
            }
        }
    }

    fn handle_input(&mut self, input: Input) -> Result<(), ServerError> {
        match input {
            Input::Request(request, responder) => self.member.request(responder, request),
            Input::Message(from, message, _bytes) => {
                self.member.receive(&from, message).map_err(|source| self.error(source))?;
            }
            // The directory of a member was lost, and its old group is still there.
            Input::OtherGroup(address) if self.member.is_sole_founder() => {
                self.disk.mark_conflict().map_err(|source| self.error(source.into()))?;
                return Err(ServerError::GroupExists(address));
            }
            Input::OtherGroup(_) => {}
        }
        Ok(())
    }

    fn finish_turn(&mut self) -> Result<(), ServerError> {
        let outputs = self.member.poll(&mut self.disk, self.started_at.elapsed());

        for output in outputs.map_err(|source| self.error(source))? {
            self.handle_output(output);
        }

        if let Some(job) = self.member.take_job() {
            let reader = self.disk.reader();
            self.jobs.spawn_blocking(move || job.run(&reader));
        }
        Ok(())
    }

    fn handle_output(&mut self, output: Output<Responder>) {
        match output {
            Output::Send(to, message) => {
                if let Some(address) = self.member.address_of(to) {
                    self.peers.send(to, address, message);
                }
            }
            Output::Respond(responder, response) => self.listener.respond(responder, response),
            Output::Applied { .. } => {}
            Output::LeaderChanged => {
                let Status { leader, term, .. } = self.publish_status();
                tracing::info!(
                    leader = leader.as_deref().unwrap_or("none"),
                    term,
                    "leader changed"
                );
            }
            Output::MembersChanged => {
                let members = self.publish_status().members;
                let (voters, learners) = members.iter().partition(|member| member.is_voter);

                let addresses = |members: Vec<&norn_replica::member::MemberStatus>| {
                    members.iter().map(|member| &*member.address).collect::<Vec<_>>().join(",")
                };
                let (voters, learners) = (addresses(voters), addresses(learners));
                tracing::info!(voters, learners, "members changed");
            }
            Output::SnapshotInstalled(index) => {
                tracing::info!(index = index.0, "installed the leader's snapshot");
            }
            Output::TransferFailed(to, error) => {
                let follower = self.member.address_of(to);
                tracing::warn!(follower, %error, "a snapshot has not brought a member up to date");
            }
        }
    }

    fn publish_status(&self) -> Status {
        let status = self.member.status();

        self.status.send_replace(status.clone());
        status
    }

    fn has_successor(&self) -> bool {
        let raft = self.member.raft();

        !raft.is_leader() && !raft.leader().is_none()
    }

    fn error(&self, source: norn_replica::Error) -> ServerError {
        ServerError::Member { dir: self.dir.clone(), source }
    }
}
