//! The server's lifecycle: startup, serving and graceful shutdown.

mod data_dir;
mod flight;
pub(crate) mod owner;

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use norn_go::urls::host;
use norn_node::{Config, Host, Limits, NodeInput, RepairSource, SERVER_VERSION, Time, WatchLimits};
use norn_storage::{DiskError, placeholder};

use crate::admission::connection_limiter::ConnectionLimiter;
use crate::bootstrap::{self, discovery};
use crate::config::MemberConfig;
use crate::config::discovery::Discovery;
use crate::config::start_line::{self, FieldValue};
use crate::connections::dialer::Dialer;
use crate::connections::threads::IoThreadPool;
use crate::connections::tls;
use crate::connections::traffic::ListenerKind;
use crate::event_loop::{Core, Phase};
use crate::listener::{self, ListenerContext};
use crate::log::{Level, Log, Value};
use crate::peer_api::version_limit;
use crate::peers::Transport;
use crate::platform::disk::DiskMetrics;
use crate::platform::open_files::FdBudget;
use crate::platform::runtime::signal::ShutdownSignals;
use crate::platform::runtime::sync::{Notify, watch};
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task, time};
use crate::repair::startup::Startup;
use crate::repair::{corruption_alarms, corruption_check};
use crate::repair::{presence, scrub};
use crate::serve::owner::EmbedderLink;
use crate::telemetry::spans::RequestTracer;

#[doc(hidden)]
pub use crate::compat::in_serve::*;

/// How long shutdown waits for another member to take over leadership.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(1_000);
/// How long shutdown waits for calls in flight, in addition to two election timeouts. This is
/// etcd's request timeout.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for connections to write their last responses.
const LINGER: Duration = Duration::from_millis(200);

/// Maximum number of repair restarts without a clean scrub in between. A disk that immediately
/// damages the store again needs an operator, and each attempt costs a peer a snapshot.
const REPAIR_RESTARTS_MAX: u64 = 3;

/// Added to etcd's advice to remove the data directory, which is not enough on its own: with its
/// original flags, the member would come back as the one that was removed.
const REJOIN_HINT: &str = "to join again it must be added (nornctl member add), and started with an empty data-dir and --initial-cluster-state=existing";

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
}

/// State that survives an in-process restart.
#[derive(Default)]
struct ProcessState {
    disk_metrics: Arc<DiskMetrics>,
    has_restarted: bool,
    /// Kept so that a signal that arrives between two runs is not lost.
    signals: Option<ShutdownSignals>,
}

/// The error returned when the caller has to restart the server.
const RESTART_REQUIRED: &str =
    "the store is damaged; start the member again, and it repairs itself";

/// Runs the server on the current thread until it ends. It restarts to repair a damaged store.
pub fn run_member(mut config: MemberConfig, log: Log) -> ProcessExit {
    let (log, mut process) = (Rc::new(log), ProcessState::default());
    loop {
        // Each run has its own runtime. Dropping it drops all tasks, listeners and files.
        let ran = runtime::block_on(run_once(
            Rc::new(config.clone()),
            Rc::clone(&log),
            None,
            &mut process,
        ));
        match ran.map_err(|error| error.to_string()).flatten() {
            Ok(RunOutcome::Exit(end)) => return end,
            Ok(RunOutcome::Restart)
                if process.disk_metrics.repair.record_restart() <= REPAIR_RESTARTS_MAX =>
            {
                log.warn("restarting to repair the store", &[]);
                // The cluster may have gained members since the flag took effect.
                (process.has_restarted, config.force_new_cluster) = (true, false);
            }
            Ok(RunOutcome::Restart) => {
                let error = format!(
                    "the store is damaged again after {REPAIR_RESTARTS_MAX} repairs in a row: replace the disk of {}",
                    config.data_dir.display()
                );
                log.line(Level::Fatal, None, "server stopped", &[("error", (&error).into())]);
                return ProcessExit::Code(1);
            }
            Err(error) => return fatal(&log, &error),
        }
    }
}

/// Runs an embedded server until its program stops it.
pub(crate) fn run_embedded(config: MemberConfig, log: Log, owner: EmbedderLink) {
    let (log, mut process) = (Rc::new(log), ProcessState::default());
    let served = runtime::block_on(async {
        runtime::select! {
            served = run_once(Rc::new(config), Rc::clone(&log), Some(&owner), &mut process) => served,
            () = owner.run_until_killed() => Ok(RunOutcome::Exit(ProcessExit::Code(0))),
        }
    });
    match served.map_err(|error| error.to_string()).flatten() {
        Ok(RunOutcome::Exit(_)) => {}
        Ok(RunOutcome::Restart) => owner.report_failure(RESTART_REQUIRED),
        Err(error) => {
            fatal(&log, &error);
            owner.report_failure(&error);
        }
    }
}

/// Runs the server as a task until it stops. If the store is damaged, it exits with status 1 and
/// the next start repairs it.
pub async fn serve_member(config: Rc<MemberConfig>, log: Rc<Log>) -> ProcessExit {
    match run_once(config, Rc::clone(&log), None, &mut ProcessState::default()).await {
        Ok(RunOutcome::Exit(end)) => end,
        Ok(RunOutcome::Restart) => {
            log.line(Level::Fatal, None, "server stopped", &[("error", RESTART_REQUIRED.into())]);
            ProcessExit::Code(1)
        }
        Err(error) => fatal(&log, &error),
    }
}

fn fatal(log: &Log, error: &str) -> ProcessExit {
    let fields = [("error", error.into()), ("stacktrace", "".into())];
    log.line(Level::Fatal, None, "discovery failed", &fields);
    ProcessExit::Code(1)
}

async fn open_listeners(
    urls: &[String],
    kind: ListenerKind,
    options: &tls::Options,
    shares: bool,
) -> Result<Vec<ListenerContext>, String> {
    let mut listeners = Vec::new();
    for url in urls {
        // An `http` and an `https` URL may share a port. The TLS listener then accepts plaintext
        // too.
        let other = match url.split_once("://") {
            Some(("http", rest)) => format!("https://{rest}"),
            Some(("https", rest)) => format!("http://{rest}"),
            _ => String::new(),
        };
        let is_shared = urls.contains(&other);
        if is_shared && url.starts_with("http:") {
            continue;
        }
        let listener = ListenerContext::open_with_reuse(url, kind, options, shares).await?;
        listeners.push(ListenerContext { takes_plain_text: is_shared, ..listener });
    }
    Ok(listeners)
}

/// Starts the server and runs it until it stops. Unless it is embedded, it handles signals and
/// notifies systemd when it is ready.
async fn run_once(
    config: Rc<MemberConfig>,
    log: Rc<Log>,
    owner: Option<&EmbedderLink>,
    process: &mut ProcessState,
) -> Result<RunOutcome, String> {
    let started = Instant::now();
    // The default action of a signal terminates a starting process, unless it is PID 1 of a
    // container or has already installed handlers.
    let signals = &mut process.signals;
    if owner.is_none() && signals.is_none() && std::process::id() == 1 {
        *signals = Some(ShutdownSignals::catch().map_err(|error| error.to_string())?);
    }
    log.info(
        "configuring peer listeners",
        &[("listen-peer-urls", config.listen_peer_urls.as_slice().into())],
    );
    // Running without locked memory is better than not running.
    if config.locks_memory
        && let Err(error) = runtime::lock_memory()
    {
        log.warn("memory is not locked", &[("error", (&error).into())]);
    }
    let fixtures = config.data_dir.join("fixtures");
    let (peer_urls, client_urls) = (&config.listen_peer_urls, &config.listen_client_urls);
    let peer_tls = tls::with_self_signed_certificate(
        &config.peer_tls,
        &fixtures.join("peer"),
        peer_urls,
        &log,
    )?;
    peer_tls.warn_of_plain_text(&log, "peer-url", peer_urls);
    let mut dialer =
        Dialer::new(&peer_tls)?.with_local_address(member_local_address(&config, &log));
    if let Some(owner) = owner {
        dialer = dialer.with_links(Arc::clone(&owner.links));
    }
    let shares = config.reuse_port;
    let peer_listeners = open_listeners(peer_urls, ListenerKind::Peers, &peer_tls, shares).await?;
    log.info(
        "configuring client listeners",
        &[("listen-client-urls", config.listen_client_urls.as_slice().into())],
    );
    let http_urls = &config.listen_client_http_urls;
    let all_urls = [client_urls.as_slice(), http_urls].concat();
    let client_tls = tls::with_self_signed_certificate(
        &config.client_tls,
        &fixtures.join("client"),
        &all_urls,
        &log,
    )?;
    client_tls.warn_of_plain_text(&log, "client-url", &all_urls);
    let (client_serves, traffic) = match http_urls.is_empty() {
        true => (ListenerKind::GrpcAndHttp, "grpc+http"),
        false => (ListenerKind::GrpcOnly, "grpc"),
    };
    let mut client_listeners =
        open_listeners(client_urls, client_serves, &client_tls, shares).await?;
    client_listeners
        .extend(open_listeners(http_urls, ListenerKind::HttpOnly, &client_tls, shares).await?);
    let metrics_listeners =
        open_listeners(&config.listen_metrics_urls, ListenerKind::Metrics, &client_tls, shares)
            .await?;

    let wake = Arc::new(Notify::new());
    let disk_metrics = Arc::clone(&process.disk_metrics);
    let waker = Arc::clone(&wake);
    let opening = data_dir::open(&config, &log, &disk_metrics, move || waker.notify_one());
    let mut disk = runtime::select! {
        disk = opening => disk?,
        () = startup_cancelled(owner, signals) => return Ok(RunOutcome::Exit(ProcessExit::Code(0))),
    };
    let inspected_config = node_config(&config, started);
    let startup =
        Startup { config: &config, node_config: &inspected_config, dialer: &dialer, log: &log };
    let inspection = runtime::select! {
        inspection = startup.inspect(&mut disk, &wake) => inspection?,
        () = startup_cancelled(owner, signals) => return Ok(RunOutcome::Exit(ProcessExit::Code(0))),
    };
    let (is_initialized, repair) = (inspection.ids().is_some(), inspection.repair_source());
    if is_initialized {
        log.info(
            "server has already been initialized",
            &[
                ("data-dir", config.data_dir.to_string_lossy().as_ref().into()),
                ("dir-type", "member".into()),
            ],
        );
    } else {
        log.info("Initialize and start etcd server", &[]);
    }
    let config = match (is_initialized, &config.discovery) {
        (_, Discovery::Flags) => Rc::clone(&config),
        (false, _) => Rc::new(discovery::resolve_initial_cluster(&config, &log).await?),
        (true, _) => {
            log.warn("discovery is ignored: the cluster has already been initialized", &[]);
            Rc::clone(&config)
        }
    };
    let (start, remotes) = bootstrap::choose_start(&config, &dialer, is_initialized).await?;
    log_start(&config, &log, is_initialized);
    let node_config = Config { start, ..inspected_config.clone() };
    let now = Time::from_ms(1);
    let recorder = flight::start_recorder(&config, &node_config, now, started, &log)?;
    let opened = inspection.open(&mut disk, node_config, now);
    let node = opened.map_err(|error| startup.with_directories(&error.0))?;
    match placeholder::create(&mut disk, &node.config().etcd_database_file()) {
        // A full disk must not prevent a start. The WAL is locked all the same.
        Ok(()) | Err(DiskError::NoSpace { .. }) => {}
        Err(error) => return Err(startup.with_directories(&error.to_string())),
    }
    if let Some(source) = repair {
        disk_metrics.repair.record_rebuild(source);
    }
    let text = if is_initialized { "restarting local member" } else { "starting local member" };
    log.info(
        text,
        &[
            ("local-member-id", format!("{:x}", node.id()).as_str().into()),
            ("cluster-id", format!("{:x}", node.cluster_id()).as_str().into()),
            ("commit-index", Value::Number(node.raft().committed().0.cast_signed())),
        ],
    );
    let transport = Transport::new(config.advertise_peer_urls.clone(), dialer);
    transport.set_identity(node.id(), node.cluster_id(), &remotes);
    let core = Core::with_config(
        Host::new(node, disk).with_long_ranges().with_watch_parts(),
        wake,
        started,
        Rc::clone(&log),
        disk_metrics,
        Rc::clone(&transport),
        &config,
    );
    if let Some(recorder) = recorder {
        core.start_recording(recorder);
    }
    let _audit_log = core.start_audit_log(&config).map_err(|error| error.to_string())?;
    let server = Rc::downgrade(&core);
    core.enable_io_threads(IoThreadPool::new(config.connection_threads, server));
    if let Some(options) = &config.tracing {
        core.enable_tracing(RequestTracer::start(options, &log)?);
        let fields = [("collector", (&options.collector).into())];
        log.info("distributed tracing setup enabled", &fields);
    }
    version_limit::start(&core);
    let has_tls =
        |urls: [&Vec<String>; 2]| urls.into_iter().flatten().any(|url| tls::is_tls_url(url));
    let client = has_tls([&all_urls, &config.listen_metrics_urls]).then_some(&client_tls);
    let peer =
        has_tls([&config.listen_peer_urls, &config.advertise_peer_urls]).then_some(&peer_tls);
    let monitoring = core.tls_monitor.start(client, peer);
    monitoring
        .map_err(|error| format!("cannot start the thread that reloads TLS files: {error}"))?;
    task::spawn_local(Rc::clone(&core).run());
    task::spawn_local(Rc::clone(&transport).keep_alive());
    task::spawn_local(transport.poll_versions(Rc::clone(&core)));
    bootstrap::spawn_bootstrap_checks(&core, &config);
    if is_initialized && config.gates.is_on("InitialCorruptCheck") {
        corruption_alarms::check_before_serving(&core).await?;
    }
    task::spawn_local(corruption_check::run(Rc::clone(&core)));
    task::spawn_local(presence::monitor(Rc::clone(&core)));
    // Verify a repair immediately, because the disk may have more damage.
    let is_suspect = repair.is_some() || process.has_restarted;
    let first_scrub = if is_suspect { Duration::ZERO } else { scrub::FIRST_SCRUB_DELAY };
    task::spawn_local(scrub::run_periodically(Rc::clone(&core), first_scrub));
    if !config.corrupt_check_time.is_zero() {
        let interval = config.corrupt_check_time;
        task::spawn_local(corruption_alarms::run_periodic_check(Rc::clone(&core), interval));
    }
    if config.gates.is_on("CompactHashCheck") {
        let interval = config.compact_hash_check_time;
        task::spawn_local(corruption_alarms::run_compact_hash_check(Rc::clone(&core), interval));
    }

    let (stop, stopped) = watch::channel(false);
    let accept = |listeners: Vec<ListenerContext>, connections_max: usize| {
        let limiter = ConnectionLimiter::new(connections_max);
        for listener in listeners {
            let (core, config, limiter) =
                (Rc::clone(&core), Rc::clone(&config), Rc::clone(&limiter));
            task::spawn_local(listener::accept_connections(
                core,
                listener,
                config,
                limiter,
                stopped.clone(),
            ));
        }
    };
    let shares = FdBudget::for_clients(config.connections_max);
    accept(peer_listeners, shares.members);
    accept(metrics_listeners, shares.metrics);
    log.info(
        "now serving peer/client/metrics",
        &[
            ("local-member-id", format!("{:x}", core.transport.id()).as_str().into()),
            ("initial-advertise-peer-urls", config.advertise_peer_urls.as_slice().into()),
            ("listen-peer-urls", config.listen_peer_urls.as_slice().into()),
            ("advertise-client-urls", config.advertise_client_urls.as_slice().into()),
            ("listen-client-urls", config.listen_client_urls.as_slice().into()),
            ("listen-metrics-urls", config.listen_metrics_urls.as_slice().into()),
        ],
    );

    let mut phase = core.phase();
    let reached = runtime::select! {
        reached = wait_until_started(&core, repair) => reached,
        () = wait_until_committed_applied(&core), if config.serves_without_leader => {
            let text = "serving clients without a leader: local data can be read and saved, but writes are not possible";
            log.warn(text, &[]);
            core.phase().borrow().clone()
        }
        () = startup_cancelled(owner, signals) => {
            core.close();
            return Ok(RunOutcome::Exit(ProcessExit::Code(0)));
        }
    };
    if let Some(exit) = outcome_for_phase(&core, &reached, owner) {
        return Ok(close_after_failure(&core, exit));
    }
    // Install the signal handlers before logging "serving client traffic": operators may stop the
    // server as soon as they see that line.
    if owner.is_none() && signals.is_none() {
        *signals = Some(ShutdownSignals::catch().map_err(|error| error.to_string())?);
    }
    let addresses: Vec<(String, &str)> =
        client_listeners.iter().filter_map(listener_announcement).collect();
    accept(client_listeners, shares.clients);
    for _ in &addresses {
        log.info("ready to serve client requests", &[]);
    }
    log.info(
        "grpc service status changed",
        &[("service", "".into()), ("status", "SERVING".into())],
    );
    for (address, text) in &addresses {
        log.info(text, &[("traffic", traffic.into()), ("address", address.into())]);
    }
    match owner {
        Some(owner) => {
            owner.report_serving(addresses.into_iter().map(|(address, _)| address).collect());
        }
        None => {
            log.info("notifying init daemon", &[]);
            match notify_systemd() {
                None => log.info("successfully notified init daemon", &[]),
                Some(error) => {
                    let error = error.to_string();
                    let fields = [("error", (&error).into())];
                    log.error("failed to notify systemd for readiness", &fields);
                }
            }
        }
    }

    let shutdown_requested = async {
        match (signals, owner) {
            (Some(signals), _) => Some(signals.next().await),
            (None, Some(owner)) => {
                owner.stopped().await;
                None
            }
            (None, None) => unreachable!("a server that is not embedded handles signals"),
        }
    };
    let signal = runtime::select! {
        signal = shutdown_requested => signal,
        phase = phase.wait_for(|phase| matches!(phase, Phase::Removed | Phase::Failed(_))) => {
            let end = phase.ok().and_then(|phase| outcome_for_phase(&core, &phase, owner));
            // Redirect clients to the other members. A request that a removed member forwarded to
            // the leader may have been applied, but this member will never find out.
            stop.send_replace(true);
            core.fail_pending_calls();
            time::sleep(LINGER).await;
            return Ok(close_after_failure(&core, end.unwrap_or(RunOutcome::Exit(ProcessExit::Code(1)))));
        }
        () = core.repairs.restart.notified() => {
            shut_down(&core, &stop, &config, &log).await;
            core.write_restart_markers(true).map_err(|error| error.to_string())?;
            return Ok(RunOutcome::Restart);
        }
    };
    if let Some((_, name)) = signal {
        log.info("received signal; shutting down", &[("signal", name.into())]);
    }
    shut_down(&core, &stop, &config, &log).await;
    Ok(RunOutcome::Exit(match signal {
        Some((number, _)) if std::process::id() != 1 => ProcessExit::Signal(number),
        _ => ProcessExit::Code(0),
    }))
}

/// Returns the phase that follows startup. A store that was rebuilt from the WAL is verified first.
async fn wait_until_started(core: &Rc<Core>, repair: Option<RepairSource>) -> Phase {
    // These waits cannot fail, because `core` owns the sender.
    let mut phase = core.phase();
    let _ = phase.wait_for(|phase| *phase != Phase::Starting).await;
    let must_verify = repair == Some(RepairSource::Wal) && *phase.borrow() == Phase::Serving;
    let verified = async {
        if must_verify && !corruption_check::verify_rebuilt_store(core).await {
            std::future::pending::<()>().await;
        }
    };
    runtime::select! {
        () = verified => {}
        _ = phase.wait_for(|phase| *phase != Phase::Serving) => {}
    }
    phase.borrow().clone()
}

/// Completes when startup is cancelled by the embedding program or by a signal.
async fn startup_cancelled(owner: Option<&EmbedderLink>, signals: &mut Option<ShutdownSignals>) {
    match (owner, signals) {
        (Some(owner), _) => owner.stopped().await,
        (None, Some(signals)) => drop(signals.next().await),
        (None, None) => std::future::pending().await,
    }
}

/// Closes a server that has failed or was removed, and writes the markers for the next start.
fn close_after_failure(core: &Core, exit: RunOutcome) -> RunOutcome {
    core.close();
    let Err(error) = core.write_restart_markers(false) else { return exit };
    let error = error.to_string();
    core.log.line(
        Level::Fatal,
        None,
        "failed to record the failure",
        &[("error", (&error).into())],
    );
    RunOutcome::Exit(ProcessExit::Code(1))
}

/// Completes when this member has applied all entries that it knows to be committed.
async fn wait_until_committed_applied(core: &Core) {
    while core.with_node(|node| node.applied() < node.raft().committed().0) {
        task::yield_now().await;
    }
}

/// The source address for peer connections, which peers may verify: the first advertised address
/// that they can reach.
fn member_local_address(config: &MemberConfig, log: &Log) -> Option<IpAddr> {
    if !config.gates.is_on("SetMemberLocalAddr") {
        return None;
    }
    let addresses = config.advertise_peer_urls.iter().filter_map(|url| host(url).parse().ok());
    let local = addresses.into_iter().find(|ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified());
    match local {
        Some(ip) => log
            .info("setting member local address", &[("LocalAddr", ip.to_string().as_str().into())]),
        None => log.warn(
            "unable to set a member local address due to lack of suitable local addresses",
            &[],
        ),
    }
    local
}

/// Logs a terminal phase and returns its outcome, or `None` if the server keeps running.
fn outcome_for_phase(
    core: &Core,
    phase: &Phase,
    owner: Option<&EmbedderLink>,
) -> Option<RunOutcome> {
    let log = &core.log;
    let damage = core.with_node(|node| node.store_damage()).map(|damage| damage.to_string());
    match phase {
        Phase::Removed => {
            let text = "the member has been permanently removed from the cluster";
            log.error("server error", &[("error", text.into())]);
            log.warn("data-dir used by this member must be removed", &[]);
            log.warn(REJOIN_HINT, &[]);
            if let Some(owner) = owner {
                owner.report_failure(text);
            }
            Some(RunOutcome::Exit(ProcessExit::Code(0)))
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
            log.line(Level::Fatal, None, "server stopped", &[("error", reason.into())]);
            if let Some(owner) = owner {
                owner.report_failure(reason);
            }
            Some(RunOutcome::Exit(ProcessExit::Code(1)))
        }
        Phase::Starting | Phase::Serving => None,
    }
}

/// A client listener's address, and the log message that announces it.
fn listener_announcement(listener: &ListenerContext) -> Option<(String, &'static str)> {
    let text = match listener.tls {
        Some(_) => "serving client traffic securely",
        None => "serving client traffic insecurely; this is strongly discouraged!",
    };
    Some((listener.listener.address()?, text))
}

async fn shut_down(core: &Rc<Core>, stop: &watch::Sender<bool>, config: &MemberConfig, log: &Log) {
    let fields = [
        ("name", Value::from(&config.name)),
        ("data-dir", Value::Text(&config.data_dir.to_string_lossy())),
        ("advertise-peer-urls", config.advertise_peer_urls.as_slice().into()),
        ("advertise-client-urls", config.advertise_client_urls.as_slice().into()),
    ];
    log.info("closing etcd server", &fields);
    stop.send_replace(true);
    let local = format!("{:x}", core.transport.id());
    let is_leader = core.with_node(|node| node.is_leader());
    let voters = core.with_node(|node| node.members().voters().count());
    if !is_leader {
        let fields = [("local-member-id", Value::Text(&local))];
        log.info("skipped leadership transfer; local server is not leader", &fields);
    } else if voters == 1 {
        let fields = [("local-member-id", Value::Text(&local))];
        log.info("skipped leadership transfer for single voting member cluster", &fields);
    } else {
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
    let drained = async {
        while core.has_calls_in_flight() {
            time::sleep(Duration::from_millis(5)).await;
        }
    };
    let timeout = DRAIN_TIMEOUT
        + Duration::from_millis(2 * config.tick_ms * u64::from(config.election_ticks));
    if time::timeout(timeout, drained).await.is_err() {
        log.warn("some calls did not finish in time and were aborted", &[]);
    }
    time::sleep(LINGER).await;
    if let Some(telemetry) = core.telemetry() {
        let _ = time::timeout(LEADER_TRANSFER_TIMEOUT, telemetry.close()).await;
    }
    core.close();
    log.info("closed etcd server", &fields);
}

/// Notifies systemd of readiness if `NOTIFY_SOCKET` is set. Returns the error, if any.
pub(crate) fn notify_systemd() -> Option<std::io::Error> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::ffi::OsStrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let path = std::env::var_os("NOTIFY_SOCKET")?;
    // A leading `@` stands for the NUL byte of an abstract socket name.
    let address = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&path),
    };
    let sent =
        address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &address));
    sent.err()
}

fn log_start(config: &MemberConfig, log: &Log, is_initialized: bool) {
    let more = start_line::start_fields(config);
    let more = more.iter().map(|(name, value)| {
        let value = match value {
            FieldValue::Text(text) => Value::Text(text),
            FieldValue::Number(number) => Value::Number(*number),
            FieldValue::Bool(flag) => Value::Bool(*flag),
            FieldValue::List(list) => Value::List(list),
        };
        (*name, value)
    });
    let data_dir = config.data_dir.to_string_lossy();
    let fields = [
        ("etcd-version", SERVER_VERSION.into()),
        ("git-sha", "norn".into()),
        ("go-version", "none".into()),
        ("go-os", std::env::consts::OS.into()),
        ("go-arch", crate::go_arch().into()),
        ("member-initialized", is_initialized.into()),
        ("name", (&config.name).into()),
        ("data-dir", data_dir.as_ref().into()),
        ("initial-advertise-peer-urls", config.advertise_peer_urls.as_slice().into()),
        ("listen-peer-urls", config.listen_peer_urls.as_slice().into()),
        ("advertise-client-urls", config.advertise_client_urls.as_slice().into()),
        ("listen-client-urls", config.listen_client_urls.as_slice().into()),
        ("initial-cluster", (&config.initial_cluster_text).into()),
        ("initial-cluster-token", (&config.token).into()),
        ("quota-backend-bytes", Value::Number(norn_node::effective_quota(config.quota_bytes))),
        (
            "memory-budget",
            Value::Number(i64::try_from(config.memory_budget_bytes()).unwrap_or(i64::MAX)),
        ),
        ("pre-vote", config.pre_vote.into()),
    ];
    let fields: Vec<(&str, Value<'_>)> = fields.into_iter().chain(more).collect();
    log.info("starting an etcd server", &fields);
}

/// Builds the node's configuration, except for [`Config::start`].
fn node_config(config: &MemberConfig, started: Instant) -> Config {
    let zero = time::unix().saturating_sub(started.elapsed());
    let first_url = config.advertise_peer_urls.first().map_or("", |url| url.as_str());
    let (defaults, budget) = (Config::new(&config.name, first_url), config.memory_budget_bytes());
    runtime::adjust_config(Config {
        asks_founders: true,
        force_new_cluster: config.force_new_cluster,
        peer_urls: config.advertise_peer_urls.clone(),
        client_urls: config.advertise_client_urls.clone(),
        tick_ms: config.tick_ms,
        election_ticks: config.election_ticks,
        tick_advance: config.tick_advance,
        pre_vote: config.pre_vote,
        strict_reconfig_check: config.strict_reconfig_check,
        learners_max: config.learners_max,
        quota_bytes: config.quota_bytes,
        request_bytes_max: config.request_bytes_max,
        txn_ops_max: config.txn_ops_max,
        snapshot_count: config.snapshot_count,
        catch_up_entries: config.catch_up_entries,
        // etcd also trims its log with every snapshot.
        memory_entries: defaults.memory_entries.min(config.snapshot_count),
        wals_max: config.wals_max,
        snapshots_max: config.snapshots_max,
        auto_compaction: config.auto_compaction,
        compact_records: config.compact_records,
        compact_pause_ms: config.compact_pause_ms,
        watch_progress_interval_ms: config.watch_progress_interval_ms,
        // What writes leave behind in memory must not outgrow a small budget.
        limits: Limits {
            log_bytes: defaults.limits.log_bytes.min(budget / 4),
            unwritten_bytes: defaults.limits.unwritten_bytes.min(budget / 4),
            ..defaults.limits
        },
        watch_limits: WatchLimits {
            // All streams together then hold at most an eighth of the budget.
            bytes_in_flight: defaults.watch_limits.bytes_in_flight.min(budget / 64),
            ..defaults.watch_limits
        },
        lease_checkpoint: config.lease_checkpoint,
        auth_token_ttl_ms: config.auth_token_ttl_ms,
        downgrade_check_ms: config.downgrade_check_ms,
        seed: runtime::seed(),
        unix_ms_at_zero: u64::try_from(zero.as_millis()).unwrap_or(0),
        ..defaults
    })
}
