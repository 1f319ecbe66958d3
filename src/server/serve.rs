//! The server's lifecycle: startup, serving and graceful shutdown.

mod data_dir;
pub(crate) mod error;
mod flight;
mod gate;
mod init;
mod initial_auth;
mod listeners;
mod node_config;
pub(crate) mod owner;
mod rejoin;
mod shutdown;
mod start_log;
mod startup;
pub(crate) mod systemd;
mod unusable;
mod waiting;

use std::rc::Rc;
use std::sync::Arc;

use self::error::{RunError, ServeError};
use self::listeners::Listeners;
use self::owner::EmbedderLink;
use self::shutdown::ShutdownTrigger;
use self::startup::{OpenedMember, Opening};
use self::unusable::FailedStart;
use self::waiting::Waiting;
use crate::config::MemberConfig;
use crate::log::{Level, Log};
use crate::membership::auto::Applicant;
use crate::platform::disk::DiskMetrics;
use crate::platform::runtime;
use crate::platform::runtime::signal::ShutdownSignals;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::time::Instant;
use crate::repair::corruption_alarms;

/// Maximum number of repair restarts without a clean scrub in between. A disk that immediately
/// damages the store again needs an operator, and each attempt costs a peer a snapshot.
const REPAIR_RESTARTS_MAX: u64 = 3;

/// How the process exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessExit {
    Code(i32),
    /// Terminate with this signal, as if the server had not caught it.
    Signal(i32),
}

/// How one run of the server ends, from opening the data directory to closing it.
enum RunOutcome {
    Exit(ProcessExit),
    /// The store is damaged, and the next start repairs it.
    Restart,
    /// The start has become invalid: the member's first cluster can never have a leader, it was
    /// added again, or its data directory has changed. The next start decides anew.
    StartOver,
    Removed,
}

/// State that survives an in-process restart.
#[derive(Default)]
struct ProcessState {
    disk_metrics: Arc<DiskMetrics>,
    has_restarted: bool,
    /// Whether a peer has told this process that its member was removed.
    is_removed: bool,
    /// The last start, if it has failed, and the member has stayed up.
    failed_start: Option<FailedStart>,
    /// Kept so that a signal that arrives between two runs is not lost.
    signals: Option<ShutdownSignals>,
}

/// Runs the server on the current thread until it ends. It starts again within this process to
/// repair a damaged store, or to repeat a bootstrap that has become invalid. With `auto` or `join`,
/// it also stays up after its removal, and if its files are unusable.
pub fn run_member(mut config: MemberConfig, log: Log) -> ProcessExit {
    let log = Rc::new(log);
    let mut process = ProcessState::default();
    loop {
        // Each run has its own runtime. Dropping it drops all tasks, listeners and files.
        let run = run_once(Rc::new(config.clone()), Rc::clone(&log), None, &mut process);
        let outcome = runtime::block_on(run).map_err(ServeError::Runtime).flatten();
        let previous = process.failed_start.take();

        match outcome {
            Ok(RunOutcome::Exit(exit)) => return exit,
            Ok(RunOutcome::StartOver) => process.is_removed = false,
            // The member stays idle instead of exiting, because a supervisor would restart it
            // forever.
            Ok(RunOutcome::Removed) if config.auto_mode().is_some() => process.is_removed = true,
            Ok(RunOutcome::Removed) => return ProcessExit::Code(0),
            Ok(RunOutcome::Restart) => {
                let restarts = process.disk_metrics.repair.record_restart();
                if restarts > REPAIR_RESTARTS_MAX {
                    let error = format!(
                        "the store is damaged again after {REPAIR_RESTARTS_MAX} repairs in a row: replace the disk of {}",
                        config.data_dir.display()
                    );
                    log.line(Level::Fatal, None, "server stopped", &[("error", (&error).into())]);
                    return ProcessExit::Code(1);
                }

                log.warn("restarting to repair the store", &[]);
                process.has_restarted = true;
                // The cluster may have gained members since the flag took effect.
                config.force_new_cluster = false;
            }
            Err(ServeError::Unusable { error, advice }) if config.auto_mode().is_some() => {
                log.error("cannot start; waiting", &[("error", (&advice.to_string()).into())]);
                process.failed_start = Some(FailedStart::after(previous.as_ref(), error));
            }
            Err(error) => return fatal(&log, &error),
        }
    }
}

/// Runs an embedded server until its program stops it.
pub(crate) fn run_embedded(config: MemberConfig, log: Log, owner: EmbedderLink) {
    let log = Rc::new(log);
    let mut process = ProcessState::default();
    let served = runtime::block_on(async {
        runtime::select! {
            served = run_once(Rc::new(config), Rc::clone(&log), Some(&owner), &mut process) => served,
            () = owner.run_until_killed() => Ok(RunOutcome::Exit(ProcessExit::Code(0))),
        }
    });

    match served.map_err(ServeError::Runtime).flatten() {
        Ok(RunOutcome::Exit(_) | RunOutcome::Removed) => {}
        Ok(RunOutcome::StartOver) => owner.report_failure(RunError::StartOverRequired),
        Ok(RunOutcome::Restart) => owner.report_failure(RunError::RestartRequired),
        Err(error) => {
            fatal(&log, &error);
            owner.report_failure(RunError::Failed(error.into()));
        }
    }
}

/// Runs the server as a task until it stops. If the store is damaged, it exits with status 1 and
/// the next start repairs it.
pub async fn serve_member(config: Rc<MemberConfig>, log: Rc<Log>) -> ProcessExit {
    serve_once(config, log, ProcessState::default()).await
}

/// Runs the idle state in which [`run_member`] continues after a member with `auto` or `join` was
/// removed.
#[doc(hidden)]
pub async fn serve_removed_member(config: Rc<MemberConfig>, log: Rc<Log>) -> ProcessExit {
    serve_once(config, log, ProcessState { is_removed: true, ..ProcessState::default() }).await
}

/// Runs the server once. An outcome that needs another start becomes exit status 1.
async fn serve_once(
    config: Rc<MemberConfig>,
    log: Rc<Log>,
    mut process: ProcessState,
) -> ProcessExit {
    match run_once(config, Rc::clone(&log), None, &mut process).await {
        Ok(RunOutcome::Exit(exit)) => exit,
        Ok(RunOutcome::Removed) => ProcessExit::Code(0),
        Ok(RunOutcome::StartOver) => ProcessExit::Code(1),
        Ok(RunOutcome::Restart) => {
            let error = RunError::RestartRequired.to_string();
            log.line(Level::Fatal, None, "server stopped", &[("error", (&error).into())]);
            ProcessExit::Code(1)
        }
        Err(error) => fatal(&log, &error),
    }
}

/// Logs the error that ends the server, and returns exit status 1. The message is the one that etcd
/// logs for a failed start, whatever the cause.
fn fatal(log: &Log, error: &ServeError) -> ProcessExit {
    let error = error.to_string();
    let fields = [("error", (&error).into()), ("stacktrace", "".into())];
    log.line(Level::Fatal, None, "discovery failed", &fields);
    ProcessExit::Code(1)
}

/// Starts the server and runs it until it stops. Unless it is embedded, it handles signals and
/// notifies systemd when it is ready.
async fn run_once(
    config: Rc<MemberConfig>,
    log: Rc<Log>,
    owner: Option<&EmbedderLink>,
    process: &mut ProcessState,
) -> Result<RunOutcome, ServeError> {
    const CANCELLED: RunOutcome = RunOutcome::Exit(ProcessExit::Code(0));
    let started = Instant::now();

    let mut trigger = ShutdownTrigger { owner, signals: &mut process.signals };
    // The default action of a signal terminates a starting process, unless it is PID 1 of a
    // container or has already installed handlers.
    if std::process::id() == 1 {
        trigger.catch_signals().map_err(ServeError::Runtime)?;
    }

    // Running without locked memory is better than not running.
    if config.locks_memory
        && let Err(error) = runtime::lock_all_memory()
    {
        log.warn("memory is not locked", &[("error", (&error.to_string()).into())]);
    }

    let (listeners, tls, mut dialer) = Listeners::open(&config, &log).await?;
    if let Some(owner) = owner {
        dialer = dialer.with_links(Arc::clone(&owner.links));
    }

    // Open the data directory and the node. With `auto` and `join`, the ports respond meanwhile.
    let applicant = Applicant::new(&config, &log);
    let opening = Opening {
        log: &log,
        applicant: applicant.clone(),
        disk_metrics: Arc::clone(&process.disk_metrics),
        started,
        is_removed: process.is_removed,
        failed: process.failed_start.as_ref(),
    };
    let nonces = dialer.nonces.clone();
    let waiting = Waiting {
        config: &config,
        client_tls: &tls.client,
        applicant: applicant.as_deref(),
        nonces: &nonces,
        log: &log,
    };
    let member = runtime::select! {
        member = opening.open(Rc::clone(&config), dialer) => member?,
        never = waiting::serve(listeners.all(), waiting) => match never {},
        _ = trigger.requested() => return Ok(CANCELLED),
    };
    let Some(member) = member else { return Ok(RunOutcome::StartOver) };

    // Start the node, and let the peers reach it.
    let OpenedMember { core, config, .. } = &member;
    let _audit_log = core.observers.audit.start(config, core.event_loop.node(), &core.log)?;
    member.start(&tls)?;

    // The peers release their hashes only if this member confirms its requests.
    let confirming = Waiting { applicant: None, ..waiting };
    if member.has_initial_check() {
        runtime::select! {
            checked = corruption_alarms::check_before_serving(core) => checked?,
            never = waiting::serve(listeners.all(), confirming) => match never {},
        }
    }
    member.start_corruption_checks(process.has_restarted);

    let (stop, stopped) = watch::channel(false);
    let client_listeners = listeners.serve_peers(core, config, stopped);

    // Clients are served only once the member has caught up.
    let clients = client_listeners.listeners.iter();
    let reached = runtime::select! {
        reached = member.wait_until_ready() => reached?,
        never = waiting::serve(clients, waiting) => match never {},
        signal = trigger.requested() => {
            core.close();
            return Ok(shutdown::outcome_for_signal(signal));
        }
    };
    if owner.is_none() && rejoin::was_added_again(core, config).await {
        return rejoin::start_over(core);
    }
    if let Some(exit) = shutdown::outcome_for_phase(core, config, &reached, owner).await {
        return Ok(shutdown::close_after_failure(core, exit));
    }

    // Install the signal handlers before logging "serving client traffic": operators may stop the
    // server as soon as they see that line.
    trigger.catch_signals().map_err(ServeError::Runtime)?;

    let addresses = client_listeners.serve();
    match owner {
        Some(owner) => owner.report_serving(addresses),
        None => systemd::notify_and_log(&log),
    }

    shutdown::run_until_stopped(core, config, &stop, trigger)
        .await
        .map_err(ServeError::RestartMarkers)
}
