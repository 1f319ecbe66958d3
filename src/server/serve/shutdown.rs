//! Stops a member: on request, after a failure or its removal, or to repair its store.

use std::rc::Rc;
use std::time::Duration;

use norn_membership::DIVERGED;
use norn_node::{Method, NodeInput};
use norn_storage::DiskError;

use super::error::RunError;
use super::{ProcessExit, RunOutcome, unusable};
use crate::config::MemberConfig;
use crate::event_loop::{Core, Phase};
use crate::log::{Level, Value};
use crate::membership::lineage;
use crate::platform::runtime::signal::ShutdownSignals;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::{self, time};
use crate::serve::owner::EmbedderLink;

/// How long shutdown waits for another member to take over leadership.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_000);
/// How long shutdown waits for calls in flight, in addition to two election timeouts. This is
/// etcd's request timeout.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a removed member waits for the response to its removal, which needs one fsync.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which shutdown checks for calls in flight.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time for connections to write their last responses.
const LINGER: Duration = Duration::from_millis(200);

/// Added to etcd's advice to remove the data directory, which is not enough on its own: with its
/// original flags, the member would come back as the one that was removed.
const REJOIN_HINT: &str = "to join again it must be added (nornctl member add), and started with the flags that this prints. The old files then move into member/quarantine: if the cluster was forced, they may hold writes that it lacks";

/// The source of a request to stop the member: the program that embeds it, or else a signal.
pub(super) struct ShutdownTrigger<'a> {
    pub(super) owner: Option<&'a EmbedderLink>,
    pub(super) signals: &'a mut Option<ShutdownSignals>,
}

impl ShutdownTrigger<'_> {
    /// Installs the signal handlers, unless the member is embedded.
    pub(super) fn catch_signals(&mut self) -> std::io::Result<()> {
        if self.owner.is_none() && self.signals.is_none() {
            *self.signals = Some(ShutdownSignals::catch()?);
        }
        Ok(())
    }

    /// Completes when the member is asked to stop. Returns the signal's number and name, or `None`
    /// if the embedding program has asked.
    pub(super) async fn requested(&mut self) -> Option<(i32, &'static str)> {
        match (self.owner, &mut *self.signals) {
            (Some(owner), _) => {
                owner.stopped().await;
                None
            }
            (None, Some(signals)) => Some(signals.next().await),
            (None, None) => std::future::pending().await,
        }
    }
}

/// Waits until a serving member must stop, and stops it. `stop` closes its connections.
pub(super) async fn run_until_stopped(
    core: &Rc<Core>,
    config: &MemberConfig,
    stop: &watch::Sender<bool>,
    mut trigger: ShutdownTrigger<'_>,
) -> Result<RunOutcome, DiskError> {
    let owner = trigger.owner;
    let mut phase = core.phase();

    let has_ended = |phase: &Phase| matches!(phase, Phase::Removed | Phase::Failed(_));
    // The result of `wait_for` holds a lock on the phase, so it is dropped at once.
    let ended = async {
        let _ = phase.wait_for(has_ended).await;
    };

    let signal = runtime::select! {
        signal = trigger.requested() => signal,
        () = ended => {
            if core.is_removed() {
                complete_own_removal(core).await;
            }

            // Redirect clients to the other members. A request that a removed member forwarded to
            // the leader may have been applied, but this member will never find out.
            stop.send_replace(true);
            core.fail_pending_calls();

            let phase = core.phase().borrow().clone();
            let outcome = outcome_for_phase(core, config, &phase, owner).await;
            let outcome = outcome.unwrap_or(RunOutcome::Exit(ProcessExit::Code(1)));
            time::sleep(LINGER).await;
            return Ok(close_after_failure(core, outcome));
        }
        () = core.repairs.restart.notified() => {
            shut_down(core, stop, config).await;
            let is_suspect = true;
            core.event_loop.write_restart_markers(is_suspect)?;
            return Ok(RunOutcome::Restart);
        }
    };

    if let Some((_, name)) = signal {
        core.log.info("received signal; shutting down", &[("signal", name.into())]);
    }
    shut_down(core, stop, config).await;

    Ok(outcome_for_signal(signal))
}

/// The process ends by the signal that it has received. PID 1 exits with 0 instead, because the
/// default action of a signal does not terminate it.
pub(super) fn outcome_for_signal(signal: Option<(i32, &str)>) -> RunOutcome {
    let exit = match signal {
        Some((number, _)) if std::process::id() != 1 => ProcessExit::Signal(number),
        _ => ProcessExit::Code(0),
    };
    RunOutcome::Exit(exit)
}

/// Lets a client that has asked this member to remove itself get its response. The member learns of
/// its removal before that is durable, and may hear of it from a peer before it has applied it.
async fn complete_own_removal(core: &Core) {
    let completed = async {
        while core.event_loop.has_call_of(Method::MemberRemove) {
            time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    };

    // After the timeout, the call fails like all others.
    let _ = time::timeout(REMOVAL_TIMEOUT, completed).await;
}

/// Closes a server that has failed or was removed, and writes the markers for the next start.
/// Returns `exit`, or exit status 1 if they cannot be written.
pub(super) fn close_after_failure(core: &Core, exit: RunOutcome) -> RunOutcome {
    core.close();

    let Err(error) = record_failure(core, &exit) else { return exit };
    let error = error.to_string();
    core.log.line(
        Level::Fatal,
        None,
        "failed to record the failure",
        &[("error", (&error).into())],
    );
    RunOutcome::Exit(ProcessExit::Code(1))
}

/// Leaves on the disk what the next start must know about the failure.
fn record_failure(core: &Core, exit: &RunOutcome) -> Result<(), Box<dyn std::error::Error>> {
    let is_suspect = false;
    core.event_loop.write_restart_markers(is_suspect)?;

    // After a restart, a snapshot from the leader could replace the entries that it contradicts.
    let has_diverged =
        matches!(&*core.phase().borrow(), Phase::Failed(reason) if reason.contains(DIVERGED));
    core.membership.lineage.borrow_mut().has_diverged = has_diverged;

    if is_superseded(core) || has_diverged {
        let record = core.membership.lineage.borrow();
        core.event_loop.with_disk(|disk| lineage::write(disk, &record))?;
    } else if matches!(exit, RunOutcome::StartOver) {
        core.event_loop.quarantine_if_unused()?;
    }
    Ok(())
}

fn is_superseded(core: &Core) -> bool {
    core.membership.lineage.borrow().successor.is_some()
}

/// Logs a terminal phase and returns its outcome, or `None` if the server keeps running. A removal
/// or a fatal failure is also reported to the `owner` of an embedded server.
pub(super) async fn outcome_for_phase(
    core: &Core,
    config: &MemberConfig,
    phase: &Phase,
    owner: Option<&EmbedderLink>,
) -> Option<RunOutcome> {
    let log = &core.log;
    let damage = core.with_node(|node| node.store_damage()).map(|damage| damage.to_string());
    let stays_up = config.auto_mode().is_some() && owner.is_none();

    match phase {
        Phase::Removed => {
            log.error("server error", &[("error", (&RunError::Removed.to_string()).into())]);
            log.warn("data-dir used by this member must be removed", &[]);
            if config.auto_mode().is_none() {
                log.warn(REJOIN_HINT, &[]);
            }
            if let Some(owner) = owner {
                owner.report_failure(RunError::Removed);
            }
            Some(RunOutcome::Removed)
        }
        // The next start finds the successor in the lineage, and tells the operator what to do.
        Phase::Failed(reason) if is_superseded(core) && owner.is_none() => {
            log.error("this member is superseded; starting over", &[("error", reason.into())]);
            Some(RunOutcome::StartOver)
        }
        // The next start finds that in the lineage too.
        Phase::Failed(reason) if reason.contains(DIVERGED) && stays_up => {
            log.error("this member's history differs; starting over", &[("error", reason.into())]);
            Some(RunOutcome::StartOver)
        }
        Phase::Failed(_) if core.repairs.starts_over.get() => {
            let text = "the other members lost their data before there was a leader; starting over with a new member ID";
            log.warn(text, &[]);
            Some(RunOutcome::StartOver)
        }
        Phase::Failed(_) if damage.is_some() => {
            core.disk_metrics.repair.record_damage();
            log.error(
                "a read has found a damaged file",
                &[("error", (&damage.unwrap_or_default()).into())],
            );
            Some(RunOutcome::Restart)
        }
        Phase::Failed(reason) => {
            let advice = unusable::advise_on(reason, config, &core.transport.dialer).await;
            let explained = advice.map(|advice| advice.to_string());
            let reason = explained.as_ref().unwrap_or(reason);

            log.line(Level::Fatal, None, "server stopped", &[("error", reason.into())]);
            if let Some(owner) = owner {
                owner.report_failure(RunError::Halted { reason: reason.clone() });
            }
            Some(RunOutcome::Exit(ProcessExit::Code(1)))
        }
        Phase::Starting | Phase::Serving => None,
    }
}

/// Stops a serving member gracefully.
async fn shut_down(core: &Rc<Core>, stop: &watch::Sender<bool>, config: &MemberConfig) {
    let log = &core.log;
    let fields = [
        ("name", Value::from(&config.name)),
        ("data-dir", Value::Text(&config.data_dir.to_string_lossy())),
        ("advertise-peer-urls", config.advertise_peer_urls.as_slice().into()),
        ("advertise-client-urls", config.advertise_client_urls.as_slice().into()),
    ];
    log.info("closing etcd server", &fields);

    stop.send_replace(true);
    transfer_leadership(core).await;

    let drained = async {
        while core.has_calls_in_flight() {
            time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    };
    let election_timeout = Duration::from_millis(config.tick_ms * u64::from(config.election_ticks));
    let timeout = DRAIN_TIMEOUT + 2 * election_timeout;
    if time::timeout(timeout, drained).await.is_err() {
        log.warn("some calls did not finish in time and were aborted", &[]);
    }

    time::sleep(LINGER).await;

    if let Some(telemetry) = core.observers.tracer() {
        let _ = time::timeout(LEADER_TRANSFER_TIMEOUT, telemetry.close()).await;
    }

    core.close();
    log.info("closed etcd server", &fields);
}

/// If this member leads other voters, hands the leadership over, and waits a limited time for the
/// new leader.
async fn transfer_leadership(core: &Core) {
    let log = &core.log;
    let local = format!("{:x}", core.transport.id());
    let is_leader = core.with_node(|node| node.is_leader());
    let voters = core.with_node(|node| node.members().voters().count());

    let fields = [("local-member-id", Value::Text(&local))];
    if !is_leader {
        log.info("skipped leadership transfer; local server is not leader", &fields);
        return;
    }
    if voters == 1 {
        log.info("skipped leadership transfer for single voting member cluster", &fields);
        return;
    }

    core.enqueue(NodeInput::TransferLeadership);
    let transferred = async {
        while core.with_node(|node| node.is_leader() || !node.has_leader()) {
            time::sleep(Duration::from_millis(5)).await;
        }
    };
    match time::timeout(LEADER_TRANSFER_TIMEOUT, transferred).await {
        Ok(()) => log.info("leadership transfer finished", &[]),
        Err(_) => log.warn(
            "leadership transfer failed",
            &[("error", "etcdserver: unhealthy cluster".into())],
        ),
    }
}
