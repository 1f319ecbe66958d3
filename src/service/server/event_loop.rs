//! The task that owns a member. It decides nothing: it gives the member all inputs that have
//! arrived, and carries out what that returns.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use norn_replica::NodeId;
use norn_replica::member::{self, FinishedJob, Job, Member, Output, Refusal, Status, Stop};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use super::disk::ThreadedDisk;
use super::listener::Listener;
use super::peers::Peers;
use super::telemetry::Telemetry;
use crate::config::Config;
use crate::error::ServerError;
use crate::input::{Input, Responder};
use crate::threads::on_large_stack;

/// Inputs that wait for the loop, and that one turn takes. Beyond them, connections are not read.
const INPUTS_MAX: usize = 4096;
/// The time between two messages that keep the links to the other members open.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct EventLoop {
    member: Member<Responder>,
    disk: ThreadedDisk,
    dir: PathBuf,
    started_at: Instant,
    probed_at: Instant,
    inputs: mpsc::Receiver<Input>,
    shutdown: oneshot::Receiver<()>,
    jobs: JoinSet<EndedJob>,
    peers: Peers,
    listener: Arc<Listener>,
    accepting: AbortOnDropHandle<()>,
    status: Published,
    telemetry: Telemetry,
    span: tracing::Span,
}

struct EndedJob {
    finished: FinishedJob,
    kind: &'static str,
    is_in_background: bool,
    took: Duration,
}

/// The status for others. However the member stops, it then names no leader.
struct Published(watch::Sender<Status>);

impl Drop for Published {
    fn drop(&mut self) {
        self.0.send_modify(|status| status.leader = None);
    }
}

/// The other ends of an event loop's channels.
pub(super) struct Handles {
    pub(super) inputs: mpsc::Sender<Input>,
    pub(super) status: watch::Receiver<Status>,
    pub(super) shutdown: oneshot::Sender<()>,
}

impl EventLoop {
    pub(super) fn new(
        member: Member<Responder>,
        disk: ThreadedDisk,
        socket: TcpListener,
        config: Config,
    ) -> (EventLoop, Handles) {
        let span = tracing::info_span!("member", address = %config.address);

        let (input_sender, inputs) = mpsc::channel(INPUTS_MAX);
        let (shutdown_sender, shutdown) = oneshot::channel();
        let status = watch::Sender::new(member.status());
        let handles =
            Handles { inputs: input_sender, status: status.subscribe(), shutdown: shutdown_sender };

        let listener = Arc::new(Listener::new(
            member.identity().clone(),
            member.request_timeout(),
            &config,
            handles.inputs.clone(),
            status.subscribe(),
        ));
        let accepting = tokio::spawn(listener.clone().run(socket).instrument(span.clone()));

        let Config { dir, tls, heartbeat, address, .. } = config;
        let event_loop = EventLoop {
            peers: Peers::new(member.identity(), tls, heartbeat, listener.has_moved.clone()),
            member,
            disk,
            dir,
            started_at: Instant::now(),
            probed_at: Instant::now(),
            inputs,
            shutdown,
            jobs: JoinSet::new(),
            listener,
            accepting: AbortOnDropHandle::new(accepting),
            status: Published(status),
            telemetry: Telemetry::new(&address),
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

        // Closing the disk may hang, and callers must not wait for that.
        drop((self.status, self.inputs, self.member));
        self.accepting.abort();
        let _ = self.accepting.await;

        let _ = tokio::task::spawn_blocking(move || self.disk.close()).await;
        result
    }

    async fn serve(&mut self) -> Result<(), ServerError> {
        let mut arrived = Vec::new();
        let mut tick = std::pin::pin!(tokio::time::sleep_until(self.started_at));

        loop {
            let own_input = tokio::select! {
                _ = self.inputs.recv_many(&mut arrived, INPUTS_MAX) => None,
                () = self.disk.progress.notified() => None,
                () = &mut tick => None,
                Some(finished) = self.jobs.join_next() => {
                    let EndedJob { finished, kind, is_in_background, took } = finished.map_err(ServerError::Panic)?;

                    self.telemetry.on_job(kind, took, is_in_background);
                    Some(member::Input::Finished(Box::new(finished)))
                }
                request = &mut self.shutdown, if !self.shutdown.is_terminated() => match request {
                    Ok(()) => Some(member::Input::Stop),
                    // The server was dropped.
                    Err(_) => return Ok(()),
                }
            };

            self.gather_local_calls(&mut arrived).await;

            let has_moved = self.listener.has_moved.swap(false, Ordering::Relaxed);
            let own_inputs =
                own_input.into_iter().chain(has_moved.then_some(member::Input::Transfer));

            match self.take_turn(own_inputs.chain(arrived.drain(..).map(to_member_input)))? {
                Some(Stop::Requested) => return Ok(()),
                Some(Stop::GroupExists(address)) => {
                    self.disk.mark_conflict().map_err(|source| self.error(source.into()))?;
                    return Err(ServerError::GroupExists(address));
                }
                None => {}
            }

            let deadline = self.started_at + self.member.deadline();
            if tick.deadline() != deadline {
                tick.as_mut().reset(deadline);
                self.on_tick();
            }
        }
    }

    /// Tokio runs a woken task next, so each local call would otherwise get an entry of its own.
    async fn gather_local_calls(&mut self, arrived: &mut Vec<Input>) {
        if arrived.iter().any(|input| matches!(input, Input::Request(_, Responder::Local(_)))) {
            tokio::task::yield_now().await;

            let room = INPUTS_MAX - arrived.len();
            arrived.extend(std::iter::from_fn(|| self.inputs.try_recv().ok()).take(room));
        }
    }

    fn take_turn(
        &mut self,
        inputs: impl Iterator<Item = member::Input<Responder>>,
    ) -> Result<Option<Stop>, ServerError> {
        let outputs = self.member.turn(inputs, &mut self.disk, self.started_at.elapsed());
        let outputs = outputs.map_err(|source| self.error(source))?;

        let mut stop = None;
        for output in outputs {
            stop = self.handle_output(output).or(stop);
        }

        while let Some(job) = self.member.take_job(Responder::has_room) {
            self.spawn(job);
        }
        Ok(stop)
    }

    fn spawn(&mut self, job: Job) {
        let (kind, is_in_background) = (job.kind(), job.is_in_background());
        let files = self.disk.for_jobs.clone();

        let run = move || {
            let began_at = std::time::Instant::now();
            let finished = job.run(&*files, || began_at.elapsed());

            EndedJob { finished, kind, is_in_background, took: began_at.elapsed() }
        };

        match kind {
            "save" | "restore" => self.jobs.spawn(on_large_stack(run)),
            _ => self.jobs.spawn_blocking(run),
        };
    }

    fn handle_output(&mut self, output: Output<Responder>) -> Option<Stop> {
        match output {
            Output::Send(to, message) => self.peers.send(to, self.member.address_of(to)?, message),
            Output::Respond(responder, response) => {
                if response.result.is_err() {
                    self.telemetry.on_refusal();
                }
                responder.respond(response);
            }
            Output::Applied { results, .. } => {
                let commands =
                    results.iter().filter(|(_, result)| *result != Err(Refusal::Forgotten));
                self.telemetry.on_commands(commands.count());
            }
            Output::LeaderChanged => self.telemetry.on_leader_changed(&self.publish_status()),
            Output::MembersChanged => Telemetry::on_members_changed(&self.publish_status().members),
            Output::SnapshotSaved(index) => {
                let bytes = self.publish_status().snapshot_bytes;
                self.telemetry.on_snapshot_saved(index.0, bytes);
            }
            Output::SnapshotFailed(cause) => self.telemetry.on_snapshot_failed(&cause),
            Output::ReplayFailed(cause) => self.telemetry.on_replay_failed(&cause),
            Output::Disputed(difference) => tracing::error!(
                "members differ, and no majority agrees: {difference}. The group serves no call \
                 until one does. Start the members that are down, and remove any member whose \
                 program has changed without a new Service::VERSION"
            ),
            Output::Upgraded(version) => {
                self.publish_status();
                tracing::info!(version, "the group has changed to a new version of the service");
            }
            Output::SnapshotInstalled(index) => {
                tracing::info!(index = index.0, "installed the leader's snapshot");
            }
            Output::TransferFailed(to, error) => {
                let follower = self.member.address_of(to);
                tracing::warn!(follower, %error, "a snapshot has not brought a member up to date");
            }
            Output::DiskStalled(is_stalled) => self.telemetry.on_disk(is_stalled),
            Output::HeldUpByJob => tracing::warn!(
                "a slow query or snapshot holds up the group's writes, so this leader hands over"
            ),
            Output::Stop(stop) => return Some(stop),
        }
        None
    }

    fn on_tick(&mut self) {
        let status = self.publish_status();
        let listener = &self.listener;

        listener.on_tick();
        self.telemetry.on_tick(&status, listener.client_count(), listener.budget.used());

        if self.probed_at.elapsed() >= PROBE_INTERVAL {
            self.probed_at = Instant::now();

            for peer in status.members.iter().filter(|peer| peer.address != status.address) {
                self.peers.keep_open(NodeId(peer.id), &peer.address);
            }
        }
    }

    fn publish_status(&self) -> Status {
        let status = self.member.status();

        self.status.0.send_replace(status.clone());
        status
    }

    fn error(&self, source: norn_replica::Error) -> ServerError {
        ServerError::Member { dir: self.dir.clone(), source }
    }
}

fn to_member_input(input: Input) -> member::Input<Responder> {
    match input {
        Input::Request(request, responder) => member::Input::Request(responder, request),
        Input::Message(received, _bytes) => member::Input::Message(received.0, received.1),
        Input::OtherGroup(address) => member::Input::OtherGroup(address),
    }
}
