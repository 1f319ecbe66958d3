//! Starts a member: opens its data directory and its node, and spawns its tasks.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use norn_node::{Config, Host, Node, RepairSource, Time, is_generated_member_id};
use norn_storage::{DiskError, placeholder};

use super::error::ServeError;
use super::listeners::TlsSetup;
use super::node_config::node_config;
use super::start_log::log_start;
use super::{data_dir, flight, initial_auth};
use crate::bootstrap::auto::Applicant;
use crate::bootstrap::discovery::DiscoveryError;
use crate::bootstrap::{self, discovery};
use crate::config::MemberConfig;
use crate::config::discovery::Discovery;
use crate::connections::dialer::Dialer;
use crate::connections::threads::IoThreadPool;
use crate::connections::tls;
use crate::event_loop::{Core, Phase};
use crate::log::{Log, Value};
use crate::peer_api::version_limit;
use crate::peers::Transport;
use crate::platform::disk::DiskMetrics;
use crate::platform::runtime::disk::Reader;
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time::Instant;
use crate::platform::runtime::{self, task};
use crate::repair::corruption_alarms::InitialCheckError;
use crate::repair::startup::Startup;
use crate::repair::{corruption_alarms, corruption_check, presence, scrub};
use crate::telemetry::spans::RequestTracer;

/// A member whose node is open, and has had no turn yet.
pub(super) struct OpenedMember {
    pub(super) core: Rc<Core>,
    /// The configuration, with the initial cluster if discovery has found it.
    pub(super) config: Rc<MemberConfig>,
    is_initialized: bool,
    /// Where the store was rebuilt from, if it was.
    repair: Option<RepairSource>,
    applicant: Option<Rc<Applicant>>,
}

impl OpenedMember {
    pub(super) async fn open(
        config: Rc<MemberConfig>,
        log: &Rc<Log>,
        dialer: Dialer,
        applicant: Option<Rc<Applicant>>,
        disk_metrics: Arc<DiskMetrics>,
        started: Instant,
    ) -> Result<OpenedMember, ServeError> {
        let wake = Arc::new(Notify::new());
        let waker = Arc::clone(&wake);
        let mut disk =
            data_dir::open(&config, log, &disk_metrics, move || waker.notify_one()).await?;
        let base = node_config(&config, started);
        let startup = Startup { config: &config, node_config: &base, dialer: &dialer, log };
        let mut inspection = startup.inspect(&mut disk, &wake).await?;
        // Its flags cannot recreate the entries that such a member has failed to write.
        if applicant.is_some() && inspection.is_blank() {
            let moved = inspection.quarantine_if_unused(&mut disk, &base);
            moved.map_err(|error| startup.with_directories(error))?;
            inspection = startup.inspect(&mut disk, &wake).await?;
        }
        let (is_initialized, repair) = (inspection.ids().is_some(), inspection.repair_source());
        let config = with_initial_cluster(&config, log, is_initialized).await?;
        let (start, remotes) =
            bootstrap::choose_start(&config, &dialer, applicant.as_deref(), is_initialized).await?;
        log_start(&config, log, is_initialized);

        // A generated ID has never had another directory, so no peer needs to confirm that.
        let has_generated_id =
            inspection.ids().map_or(applicant.is_some(), |(id, _)| is_generated_member_id(id));
        let node_config = Config { start, asks_founders: !has_generated_id, ..base.clone() };
        let now = Time::from_ms(1);
        let mut recorder = flight::start_recorder(&config, &node_config, now, started, log)?;
        let mut startup_disk = norn_flight::StartupDisk::new(&mut disk);
        let opened = inspection.open(&mut startup_disk, node_config, now);
        recorder.iter_mut().for_each(|recorder| recorder.record_startup(&startup_disk));
        let node = opened.map_err(|error| startup.with_directories(error))?;
        match placeholder::create(&mut disk, &node.config().etcd_database_file()) {
            // A full disk must not prevent a start. The WAL is locked all the same.
            Ok(()) | Err(DiskError::NoSpace { .. }) => {}
            Err(error) => return Err(startup.with_directories(error).into()),
        }
        if let Some(source) = repair {
            disk_metrics.repair.record_rebuild(source);
        }

        log_identity(log, &node, is_initialized);

        let transport = Transport::new(config.advertise_peer_urls.clone(), dialer);
        transport.set_identity(node.id(), node.cluster_id(), &remotes);
        let host = Host::streaming(node, disk);
        let core = Core::with_config(
            host,
            wake,
            started,
            Rc::clone(log),
            disk_metrics,
            transport,
            &config,
        );
        if let Some(recorder) = recorder {
            core.start_recording(recorder);
        }
        if let Some(applicant) = &applicant {
            core.wait_status.get_or_init(|| Rc::clone(&applicant.status));
        }
        Ok(OpenedMember { core, config, is_initialized, repair, applicant })
    }

    /// Starts the event loop, and what must be there before its first turn.
    pub(super) fn start(&self, tls: &TlsSetup) -> Result<(), ServeError> {
        let OpenedMember { core, config, .. } = self;
        let server = Rc::downgrade(core);
        core.enable_io_threads(IoThreadPool::new(config.connection_threads, server));
        if let Some(options) = &config.tracing {
            core.enable_tracing(RequestTracer::start(options, &core.log)?);
            let fields = [("collector", (&options.collector).into())];
            core.log.info("distributed tracing setup enabled", &fields);
        }
        core.enqueue(norn_node::NodeInput::StreamSnapshots);
        version_limit::start(core);
        let has_tls =
            |urls: &[&Vec<String>]| urls.iter().copied().flatten().any(|url| tls::is_tls_url(url));
        let client_urls = [
            &config.listen_client_urls,
            &config.listen_client_http_urls,
            &config.listen_metrics_urls,
        ];
        let client = has_tls(&client_urls).then_some(&tls.client);
        let peer =
            has_tls(&[&config.listen_peer_urls, &config.advertise_peer_urls]).then_some(&tls.peer);
        core.tls_monitor.start(client, peer).map_err(ServeError::TlsMonitor)?;
        task::spawn_local(Rc::clone(core).run());
        task::spawn_local(Rc::clone(&core.transport).keep_alive());
        task::spawn_local(Rc::clone(&core.transport).poll_versions(Rc::clone(core)));
        bootstrap::spawn_bootstrap_checks(core, config);
        Ok(())
    }

    /// Runs the corruption checks that precede serving, and spawns the periodic ones.
    pub(super) async fn start_corruption_checks(
        &self,
        has_restarted: bool,
    ) -> Result<(), InitialCheckError> {
        let OpenedMember { core, config, is_initialized, repair, .. } = self;
        if *is_initialized && config.gates.is_on("InitialCorruptCheck") {
            corruption_alarms::check_before_serving(core).await?;
        }
        task::spawn_local(corruption_check::run(Rc::clone(core)));
        task::spawn_local(presence::monitor(Rc::clone(core)));
        // Verify a repair immediately, because the disk may have more damage.
        let is_suspect = repair.is_some() || has_restarted;
        let first_scrub = if is_suspect { Duration::ZERO } else { scrub::FIRST_SCRUB_DELAY };
        task::spawn_local(scrub::run_periodically(Rc::clone(core), first_scrub));
        if !config.corrupt_check_time.is_zero() {
            let interval = config.corrupt_check_time;
            task::spawn_local(corruption_alarms::run_periodic_check(Rc::clone(core), interval));
        }
        if config.gates.is_on("CompactHashCheck") {
            let interval = config.compact_hash_check_time;
            task::spawn_local(corruption_alarms::run_compact_hash_check(Rc::clone(core), interval));
        }
        Ok(())
    }

    /// Returns the phase in which the member begins to serve clients, or has ended.
    pub(super) async fn wait_until_ready(&self) -> Result<Phase, ServeError> {
        self.wait_until_caught_up().await;
        let mut phase = self.core.phase();
        runtime::select! {
            enabled = initial_auth::enable(&self.core, &self.config) => enabled?,
            _ = phase.wait_for(|phase| matches!(phase, Phase::Removed | Phase::Failed(_))) => {}
        }
        Ok(self.core.phase().borrow().clone())
    }

    async fn wait_until_caught_up(&self) {
        let OpenedMember { core, config, repair, .. } = self;
        // A task, because it outlives this call with `--serve-without-leader`.
        let voting = self.applicant.clone().map(|applicant| {
            let core = Rc::clone(core);
            task::spawn_local(async move { applicant.wait_until_voting(&core).await })
        });
        let started = async {
            wait_until_started(core, *repair).await;
            let (Some(voting), mut phase) = (voting, core.phase()) else { return };
            runtime::select! {
                _ = voting => {}
                _ = phase.wait_for(|phase| *phase != Phase::Serving) => {}
            }
        };
        runtime::select! {
            () = started => {}
            () = wait_until_committed_applied(core), if config.serves_without_leader => {
                let text = "serving clients without a leader: local data can be read and saved, but writes are not possible";
                core.log.warn(text, &[]);
            }
        }
    }
}

/// Runs discovery, if it is configured and the member is new.
async fn with_initial_cluster(
    config: &Rc<MemberConfig>,
    log: &Rc<Log>,
    is_initialized: bool,
) -> Result<Rc<MemberConfig>, DiscoveryError> {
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

    Ok(match (is_initialized, &config.discovery) {
        (false, _) => Rc::new(discovery::resolve_initial_cluster(config, log).await?),
        (true, Discovery::Flags) => Rc::clone(config),
        (true, _) => {
            log.warn("discovery is ignored: the cluster has already been initialized", &[]);
            Rc::clone(config)
        }
    })
}

fn log_identity(log: &Log, node: &Node<Reader>, is_initialized: bool) {
    let text = if is_initialized { "restarting local member" } else { "starting local member" };
    log.info(
        text,
        &[
            ("local-member-id", format!("{:x}", node.id()).as_str().into()),
            ("cluster-id", format!("{:x}", node.cluster_id()).as_str().into()),
            ("commit-index", Value::Number(node.raft().committed().0.cast_signed())),
        ],
    );
}

/// Waits until startup has ended. A store that was rebuilt from the WAL is verified first.
async fn wait_until_started(core: &Rc<Core>, repair: Option<RepairSource>) {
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
}

/// Completes when this member has applied all entries that it knows to be committed.
async fn wait_until_committed_applied(core: &Core) {
    while core.with_node(|node| node.applied() < node.raft().committed().0) {
        task::yield_now().await;
    }
}
