//! The task that owns a member. It decides nothing: it gives the member all inputs that have
//! arrived, and carries out what that returns.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use norn_replica::member::{self, FinishedJob, Member, Output, Refusal, Status, Stop};
use norn_replica::{NodeId, Service};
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

/// Inputs that wait for the loop, and that one turn takes. Beyond them, connections are not read.
const INPUTS_MAX: usize = 4096;
/// The time after which a job begins no further query.
const QUERY_SLICE: Duration = Duration::from_millis(5);
/// The time between two messages that keep the links to the other members open.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct EventLoop<S: Service> {
    member: Member<S, Responder>,
    disk: ThreadedDisk,
    dir: PathBuf,
    started_at: Instant,
    probed_at: Instant,
    inputs: mpsc::Receiver<Input>,
    shutdown: oneshot::Receiver<()>,
    /// Each job returns its kind and its duration too.
    jobs: JoinSet<(FinishedJob<S>, &'static str, Duration)>,
    peers: Peers,
    listener: Arc<Listener>,
    accepting: AbortOnDropHandle<()>,
    status: Published,
    telemetry: Telemetry,
    span: tracing::Span,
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

impl<S: Service> EventLoop<S> {
    pub(super) fn new(
        member: Member<S, Responder>,
        disk: ThreadedDisk,
        socket: TcpListener,
        config: Config,
    ) -> (EventLoop<S>, Handles) {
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
                    let (finished, kind, took) = finished.map_err(ServerError::Panic)?;

                    self.telemetry.on_job(kind, took);
                    Some(member::Input::Finished(Box::new(finished)))
                }
                request = &mut self.shutdown, if !self.shutdown.is_terminated() => match request {
                    Ok(()) => Some(member::Input::Stop),
                    // The server was dropped.
                    Err(_) => return Ok(()),
                }
            };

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

    fn take_turn(
        &mut self,
        inputs: impl Iterator<Item = member::Input<S, Responder>>,
    ) -> Result<Option<Stop>, ServerError> {
        let outputs = self.member.turn(inputs, &mut self.disk, self.started_at.elapsed());
        let outputs = outputs.map_err(|source| self.error(source))?;

        let mut stop = None;
        for output in outputs {
            stop = self.handle_output(output).or(stop);
        }

        if let Some(job) = self.member.take_job(Responder::has_room) {
            let reader = self.disk.reader();

            self.jobs.spawn_blocking(move || {
                let (kind, began_at) = (job.kind(), std::time::Instant::now());
                let finished = job.run(&reader, || began_at.elapsed() >= QUERY_SLICE);

                (finished, kind, began_at.elapsed())
            });
        }
        Ok(stop)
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
                let commands = results.iter().filter(|result| **result != Err(Refusal::Forgotten));
                self.telemetry.on_commands(commands.count());
            }
            Output::LeaderChanged => self.telemetry.on_leader_changed(&self.publish_status()),
            Output::MembersChanged => Telemetry::on_members_changed(&self.publish_status().members),
            Output::SnapshotSaved(index) => {
                let bytes = self.publish_status().snapshot_bytes;
                tracing::info!(index = index.0, bytes, "saved a snapshot");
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

fn to_member_input<S: Service>(input: Input) -> member::Input<S, Responder> {
    match input {
        Input::Request(request, responder) => member::Input::Request(responder, request),
        Input::Message(from, message, _bytes) => member::Input::Message(from, message),
        Input::OtherGroup(address) => member::Input::OtherGroup(address),
    }
}
