//! Starts a member: opens its data directory and its node, and spawns its tasks.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use norn_membership::Lineage;
use norn_node::{
    Config, Host, Inspection, Node, RepairSource, Time, is_generated_member_id,
    lineage_kept_by_etcd,
};
use norn_storage::{Disk as _, DiskError, DiskOp, DiskRead as _, FileName};

use super::error::ServeError;
use super::gate::{Admission, Gate};
use super::listeners::TlsSetup;
use super::node_config::node_config;
use super::start_log::log_start;
use super::unusable::FailedStart;
use super::{data_dir, flight, initial_auth, rejoin, unusable};
use crate::config::MemberConfig;
use crate::config::discovery::Discovery;
use crate::connections::dialer::Dialer;
use crate::connections::threads::IoThreadPool;
use crate::connections::tls;
use crate::event_loop::provenance::Provenance;
use crate::event_loop::{Core, OpenedNode, Phase};
use crate::log::{Log, Value};
use crate::membership::auto::directory_watch::DirectoryWatch;
use crate::membership::auto::{Applicant, Entry};
use crate::membership::discovery::DiscoveryError;
use crate::membership::{self, discovery, initial_state, lineage, monitor};
use crate::peer_api::version_limit;
use crate::peers::Transport;
use crate::peers::keys::PeerKeys;
use crate::platform::disk::DiskMetrics;
use crate::platform::runtime::disk::Disk;
use crate::platform::runtime::sync::Notify;
use crate::platform::runtime::time::{self, Instant};
use crate::platform::runtime::{self, task};
use crate::repair::startup::Startup;
use crate::repair::{corruption_alarms, corruption_check, presence, scrub};
use crate::telemetry::spans::RequestTracer;
use crate::telemetry::wait_status::WaitStatus;

/// Interval at which an empty member checks whether its full disk has space again.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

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

/// A server that is about to open its data directory.
pub(super) struct Opening<'a> {
    pub(super) log: &'a Rc<Log>,
    pub(super) applicant: Option<Rc<Applicant>>,
    pub(super) disk_metrics: Arc<DiskMetrics>,
    pub(super) started: Instant,
    /// Whether a peer has told this process that its member was removed.
    pub(super) is_removed: bool,
    /// The previous attempt of this process, if it has failed.
    pub(super) failed: Option<&'a FailedStart>,
}

/// A data directory on which a node may be opened.
struct Prepared {
    disk: Disk,
    /// The disk notifies this of its completions.
    wake: Arc<Notify>,
    inspection: Inspection,
    /// The configuration, with the initial cluster if discovery has found it.
    config: Rc<MemberConfig>,
    entry: Entry,
    lineage: Lineage,
}

impl Opening<'_> {
    /// Opens the member. Returns `None` if the start must begin again.
    pub(super) async fn open(
        &self,
        config: Rc<MemberConfig>,
        dialer: Dialer,
    ) -> Result<Option<OpenedMember>, ServeError> {
        let prepare = self.prepare(Rc::clone(&config), &dialer);
        let prepared = match self.failed.zip(self.applicant.as_deref()) {
            None => prepare.await,
            Some((failed, applicant)) => {
                applicant.hold_unusable();
                runtime::select! {
                    prepared = time::sleep(failed.backoff).then(|()| prepare) => prepared,
                    never = failed.keep_advising(applicant, &config, &dialer) => match never {},
                }
            }
        };

        let open = |prepared| self.open_node(prepared, dialer.clone());
        let error = match prepared.and_then(|prepared| prepared.map(open).transpose()) {
            Ok(member) => return Ok(member),
            Err(error) => error,
        };

        let text = error.to_string();
        match unusable::advise_on(&text, &config, &dialer).await {
            Some(advice) => Err(ServeError::Unusable { error: text, advice: Box::new(advice) }),
            None => Err(error),
        }
    }

    /// Inspects the data directory, and waits until the member may start on it. Returns `None` if
    /// the start must begin again.
    async fn prepare(
        &self,
        config: Rc<MemberConfig>,
        dialer: &Dialer,
    ) -> Result<Option<Prepared>, ServeError> {
        let log = self.log;
        let wake = Arc::new(Notify::new());
        let waker = Arc::clone(&wake);
        let mut disk =
            data_dir::open(&config, log, &self.disk_metrics, move || waker.notify_one()).await?;

        // The locks are on files that have moved, so the directory is opened again.
        let is_cleared =
            rejoin::clear_directory(&mut disk, &node_config(&config, self.started), log);
        if is_cleared.map_err(ServeError::Quarantine)? {
            return Ok(None);
        }

        // A full disk may have kept an earlier attempt from saving its lineage, which the applicant
        // then holds.
        let on_disk = lineage::read(&disk)?;
        let remembered = self.applicant.as_ref().and_then(|applicant| applicant.lineage.take());
        let recorded = remembered.unwrap_or_else(|| on_disk.clone());
        let config = self.without_used_force(config, &recorded);

        let base = node_config(&config, self.started);
        let startup = Startup { config: &config, node_config: &base, dialer, log };
        let inspection = self.inspect(&startup, &mut disk, &wake).await?;

        // etcdutl refuses to restore beside this file, and a script may start the member anyway.
        let guard = FileName::new(norn_node::ETCD_GUARD_FILE);
        let would_found =
            inspection.ids().is_none() && self.applicant.is_none() && config.is_new_cluster;
        if would_found && matches!(disk.len(&guard), Ok(Some(_))) {
            return Err(ServeError::DataGone(config.data_dir.join(guard.as_str())));
        }

        // A lineage counts only if it is about the cluster that is in the directory. An empty
        // directory has the cluster ID 0.
        let cluster = inspection.ids().map(|(_, cluster)| cluster);
        let if_current = |record: Lineage| match cluster {
            Some(cluster) if cluster == record.cluster => record,
            _ => Lineage::new(cluster.unwrap_or(0)),
        };
        let saved = if_current(on_disk);
        let mut lineage = if_current(recorded);
        if lineage.epoch_start.is_none()
            && let Some(kept) = lineage_kept_by_etcd(&disk, &base)
        {
            lineage.epoch_start = if_current(kept).epoch_start;
        }

        // After a start without `--force-new-cluster`, that flag may take effect again.
        lineage.has_used_force &= config.flags.bool("force-new-cluster");

        let decide = self.decide(&startup, &inspection, &mut lineage);
        let decision = match self.applicant.as_deref() {
            Some(applicant) => {
                let watch = applicant.directory.get_or_init(|| DirectoryWatch::new(&disk, &base));
                self.unless_changed(watch, decide).await?
            }
            None => decide.await?,
        };

        // The lineage is not saved if the directory has changed meanwhile, since it describes the
        // old contents.
        let is_changed = match &self.applicant {
            Some(applicant) => applicant.has_directory_changed().await,
            None => false,
        };
        if lineage != saved && !is_changed {
            let written = lineage::write_if_space(&mut disk, &lineage, log);
            written.map_err(|error| startup.with_directories(error))?;
        }

        if is_changed {
            log.warn("starting over", &[("reason", "the data directory has changed".into())]);
            return Ok(None);
        }
        let Some((config, entry)) = decision else {
            let reason = "the check of a new cluster has updated its record";
            log.warn("starting over", &[("reason", reason.into())]);
            if let Some(applicant) = &self.applicant {
                applicant.lineage.set(Some(lineage));
            }
            return Ok(None);
        };

        Ok(Some(Prepared { disk, wake, inspection, config, entry, lineage }))
    }

    /// Returns the configuration without `--force-new-cluster` if that flag was already used. With
    /// `auto` and `join`, the flag takes effect once. If it is forgotten in the configuration, it
    /// must not split the cluster at the next restart.
    fn without_used_force(&self, config: Rc<MemberConfig>, recorded: &Lineage) -> Rc<MemberConfig> {
        let has_expired = recorded.has_used_force && self.applicant.is_some();
        if !config.force_new_cluster || !has_expired || config.skips_cluster_check() {
            return config;
        }

        let text = "ignoring --force-new-cluster, which was carried out or has expired. Remove it. \
                    To force a new cluster again, first start this member once without it";
        self.log.warn(text, &[]);

        let mut config = MemberConfig::clone(&config);
        config.force_new_cluster = false;
        Rc::new(config)
    }

    /// Inspects the data directory. With `auto` and `join`, this also clears a directory that was
    /// never used, and waits until an empty one has space for a WAL.
    async fn inspect(
        &self,
        startup: &Startup<'_>,
        disk: &mut Disk,
        wake: &Notify,
    ) -> Result<Inspection, ServeError> {
        let mut inspection = startup.inspect(disk, wake).await?;
        let Some(applicant) = &self.applicant else { return Ok(inspection) };
        applicant.release_report();

        // The flags cannot recreate the first entries that a blank member has failed to write, so
        // the member starts empty.
        if inspection.is_blank() {
            let moved = inspection.quarantine_if_unused(disk, startup.node_config);
            moved.map_err(|error| startup.with_directories(error))?;
            inspection = startup.inspect(disk, wake).await?;
        }

        // An empty member waits until a WAL fits on its disk. If it joined without that space, it
        // would be replaced at every start.
        while inspection.ids().is_none() {
            match try_to_reserve_wal(disk, startup.node_config) {
                Ok(()) => break,
                Err(error @ DiskError::NoSpace { .. }) => {
                    let size = norn_go::format_size(startup.node_config.wal_segment_bytes);
                    let reason = format!("the disk is full ({error}). Free at least {size}");
                    applicant.status.set(reason);
                }
                Err(error) => return Err(startup.with_directories(error).into()),
            }

            time::sleep(SPACE_CHECK_INTERVAL).await;
            inspection = startup.inspect(disk, wake).await?;
        }

        Ok(inspection)
    }

    /// Waits until it is clear how the node starts. Returns `None` if the start must begin again.
    /// May change `lineage`, which the caller must save.
    async fn decide(
        &self,
        startup: &Startup<'_>,
        inspection: &Inspection,
        lineage: &mut Lineage,
    ) -> Result<Option<(Rc<MemberConfig>, Entry)>, ServeError> {
        let Startup { config, dialer, log, .. } = *startup;
        let applicant = self.applicant.as_deref();
        let is_initialized = inspection.ids().is_some();

        if let Some(applicant) = applicant {
            applicant.has_data.set(is_initialized);
        }

        if is_initialized {
            let is_removed = self.is_removed;
            let gate = Gate { config, log, dialer, applicant, inspection, is_removed };
            if gate.pass(lineage).await? == Admission::StartOver {
                return Ok(None);
            }
        }

        let config = with_initial_cluster(config, self.log, is_initialized).await?;
        let entry = membership::choose_start(&config, dialer, applicant, is_initialized).await?;

        if let Some(inherited) = &entry.lineage {
            lineage.clone_from(inherited);
        }
        Ok(Some((config, entry)))
    }

    /// Runs a wait, and abandons it with `None` if the data directory changes.
    async fn unless_changed<T>(
        &self,
        watch: &DirectoryWatch,
        wait: impl Future<Output = Result<Option<T>, ServeError>>,
    ) -> Result<Option<T>, ServeError> {
        runtime::select! {
            result = wait => result,
            () = watch.wait_for_change() => Ok(None),
        }
    }

    /// Opens the node on a prepared directory, and builds the member around it.
    fn open_node(&self, prepared: Prepared, dialer: Dialer) -> Result<OpenedMember, ServeError> {
        let Prepared { mut disk, wake, inspection, config, entry, mut lineage } = prepared;
        let Opening { log, applicant, disk_metrics, started, .. } = self;

        let is_initialized = inspection.ids().is_some();
        let repair = inspection.repair_source();
        let is_takeover = inspection.takes_over_from_etcd();
        log_start(&config, log, is_initialized);

        // A generated ID has never had another directory, so no peer needs to confirm that the
        // member is new.
        let has_generated_id = match inspection.ids() {
            Some((id, _)) => is_generated_member_id(id),
            None => applicant.is_some(),
        };
        let base = node_config(&config, *started);
        let node_config =
            Config { start: entry.start, bootstrap_check: !has_generated_id, ..base.clone() };
        let startup = Startup { config: &config, node_config: &base, dialer: &dialer, log };

        let provenance = Provenance::record_start(
            &mut disk,
            &config.data_dir,
            base.provenance_file(),
            &inspection,
        )
        .map_err(|error| startup.with_directories(error))?;

        let now = Time::from_ms(1);
        let mut recorder = flight::start_recorder(&config, &node_config, now, *started, log)?;
        let mut startup_disk = norn_flight::StartupDisk::new(&mut disk);
        let opened = inspection.open(&mut startup_disk, node_config, now);
        if let Some(recorder) = &mut recorder {
            recorder.record_startup(&startup_disk);
        }
        let node = opened.map_err(|error| startup.with_directories(error))?;

        if let Err(error) = norn_node::keep_etcd_out(&mut disk) {
            let text = "cannot create the file that keeps etcd out; never start etcd on this data";
            log.warn(text, &[("error", (&error.to_string()).into())]);
        }
        let initial_state = self
            .record_start(&node, &mut disk, &mut lineage)
            .map_err(|error| startup.with_directories(error))?;

        if let Some(source) = repair {
            disk_metrics.repair.record_rebuild(source);
        }
        log_identity(log, &node, is_initialized);

        // A full disk must not prevent a start. The keys are saved again with a peer's.
        let mut keys = PeerKeys::read(&disk, &config.data_dir, base.peer_keys_file(), is_takeover);
        match keys.file.save_at_start(&mut disk) {
            Ok(()) | Err(DiskError::NoSpace { .. }) => {}
            Err(error) => return Err(startup.with_directories(error).into()),
        }

        let transport = Transport::new(config.advertise_peer_urls.clone(), dialer, keys);
        transport.set_identity(node.id(), node.cluster_id(), &entry.remotes);

        let status = match applicant {
            Some(applicant) => Rc::clone(&applicant.status),
            None => Rc::new(WaitStatus::new(Rc::clone(log), &config.name)),
        };
        let opened = OpenedNode {
            host: Host::new(node, disk),
            wake,
            started: *started,
            disk_metrics: Arc::clone(disk_metrics),
            provenance,
        };
        let core = Core::new(opened, Rc::clone(log), transport, &config, status);

        core.membership.lineage.replace(lineage);
        core.membership.initial_state.set(initial_state);
        core.membership.status.awaits_authentication.set(initial_auth::is_due(&core, &config));
        if let Some(recorder) = recorder {
            core.event_loop.start_recording(recorder);
        }

        Ok(OpenedMember { core, config, is_initialized, repair, applicant: applicant.clone() })
    }

    /// Completes the lineage with what only a node that has just been opened can tell. Saves the
    /// lineage if that has changed it, and returns the node's initial state.
    fn record_start(
        &self,
        node: &Node,
        disk: &mut Disk,
        lineage: &mut Lineage,
    ) -> Result<Option<u64>, DiskError> {
        lineage.cluster = node.cluster_id();
        let before = lineage.clone();

        let initial_state = lineage.initial_state.or_else(|| initial_state::find(node));
        lineage.initial_state = initial_state.filter(|state| *state != initial_state::EMPTY);
        lineage.has_used_force |= node.config().force_new_cluster && self.applicant.is_some();

        // `nornutl recover` prints the steps for the member's mode. The ID usually shows it.
        let is_automatic = self.applicant.is_some();
        if lineage.is_automatic.unwrap_or(is_generated_member_id(node.id())) != is_automatic {
            lineage.is_automatic = Some(is_automatic);
        }

        if *lineage != before {
            lineage::write_if_space(disk, lineage, self.log)?;
        }
        Ok(initial_state)
    }
}

/// Allocates the space of a WAL segment, and frees it again.
fn try_to_reserve_wal(disk: &mut Disk, config: &Config) -> Result<(), DiskError> {
    let file = config.wal_dir.join("0.tmp");

    disk.execute(&DiskOp::MakeDir { dir: config.wal_dir.clone() })?;
    disk.execute(&DiskOp::Create { file: file.clone() })?;
    let reserved =
        disk.execute(&DiskOp::Reserve { file: file.clone(), len: config.wal_segment_bytes });
    disk.execute(&DiskOp::Remove { file })?;

    reserved
}

impl OpenedMember {
    /// Sets up what the first turn needs, and spawns the event loop and the tasks for the peers.
    pub(super) fn start(&self, tls: &TlsSetup) -> Result<(), ServeError> {
        let OpenedMember { core, config, .. } = self;

        let server = Rc::downgrade(core);
        core.threads.get_or_init(|| IoThreadPool::new(config.connection_threads, server));
        if let Some(options) = &config.tracing {
            core.observers.enable_tracing(RequestTracer::start(options, &core.log)?);
            let fields = [("collector", (&options.collector).into())];
            core.log.info("distributed tracing setup enabled", &fields);
        }

        let history = core.membership.lineage.borrow().to_snapshot_record(core.transport.id());
        core.enqueue(norn_node::NodeInput::SetHistory(history.into()));
        core.enqueue(norn_node::NodeInput::StreamSnapshots);
        core.enqueue(norn_node::NodeInput::SetKeyLimits(config.key_limits()));
        version_limit::start(core);

        // Only the TLS files that some URL uses are monitored.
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
        core.observers.certificates.files.start(client, peer).map_err(ServeError::TlsMonitor)?;

        core.segment_directories.adopt(&core.reader());
        // Refuse snapshots as segments while recording, because a recording keeps each received
        // snapshot as one file.
        core.transport.accepts_segments.set(config.flight_recorder.is_none());

        task::spawn_local(Rc::clone(core).run());
        task::spawn_local(Rc::clone(&core.transport).keep_alive());
        task::spawn_local(Rc::clone(&core.transport).poll_versions(Rc::clone(core)));
        task::spawn_local(monitor::run(Rc::clone(core), Rc::clone(config)));
        membership::spawn_bootstrap_checks(core, config);
        Ok(())
    }

    /// Whether the member compares its hash with its peers' before it serves.
    pub(super) fn has_initial_check(&self) -> bool {
        self.is_initialized && self.config.gates.is_on("InitialCorruptCheck")
    }

    /// Spawns the periodic corruption checks.
    pub(super) fn start_corruption_checks(&self, has_restarted: bool) {
        let OpenedMember { core, config, repair, .. } = self;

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
    }

    /// Waits until the member may serve clients or has ended, and returns its phase.
    pub(super) async fn wait_until_ready(&self) -> Result<Phase, ServeError> {
        self.wait_until_caught_up().await;

        let mut phase = self.core.phase();
        runtime::select! {
            enabled = initial_auth::enable(&self.core, &self.config) => enabled?,
            _ = phase.wait_for(|phase| matches!(phase, Phase::Removed | Phase::Failed(_))) => {}
        }

        self.core.membership.status.awaits_authentication.set(false);
        Ok(self.core.phase().borrow().clone())
    }

    /// Waits until the member has started, and votes if it has joined by itself. With
    /// `--serve-without-leader`, it is enough that the local data can be read.
    async fn wait_until_caught_up(&self) {
        let OpenedMember { core, config, repair, .. } = self;

        // This wait is a task, because it outlives this call with `--serve-without-leader`.
        let voting = self.applicant.clone().map(|applicant| {
            let core = Rc::clone(core);
            task::spawn_local(async move { applicant.wait_until_voting(&core).await })
        });
        let started = async {
            wait_until_started(core, *repair).await;
            let Some(voting) = voting else { return };
            let mut phase = core.phase();
            runtime::select! {
                _ = voting => {}
                _ = phase.wait_for(|phase| *phase != Phase::Serving) => {}
            }
        };

        runtime::select! {
            () = started => {}
            () = wait_until_readable(core), if config.serves_without_leader => {
                let text = "serving clients without a leader: local data can be read and saved, but writes are not possible";
                core.log.warn(text, &[]);
            }
        }
    }
}

/// Runs discovery, if it is configured and the member is new.
async fn with_initial_cluster(
    config: &MemberConfig,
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

    if !is_initialized {
        let resolved = discovery::resolve_initial_cluster(config, log).await?;
        return Ok(Rc::new(resolved));
    }
    if !matches!(config.discovery, Discovery::Flags) {
        log.warn("discovery is ignored: the cluster has already been initialized", &[]);
    }
    Ok(Rc::new(config.clone()))
}

fn log_identity(log: &Log, node: &Node, is_initialized: bool) {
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

/// Waits until startup has ended. A store that was rebuilt from the WAL, or imported from etcd, is
/// compared with the peers' first.
async fn wait_until_started(core: &Rc<Core>, repair: Option<RepairSource>) {
    // These waits cannot fail, because `core` owns the sender.
    let mut phase = core.phase();
    let _ = phase.wait_for(|phase| *phase != Phase::Starting).await;

    let must_verify = repair == Some(RepairSource::Wal) && *phase.borrow() == Phase::Serving;
    let verified = async {
        if must_verify && !corruption_check::verify_rebuilt_store(core).await {
            // The check has stopped the node, so the phase is about to change.
            std::future::pending::<()>().await;
        }
        core.repairs.provenance.wait_until_compared().await;
    };

    runtime::select! {
        () = verified => {}
        _ = phase.wait_for(|phase| *phase != Phase::Serving) => {}
    }
}

/// Completes when this member has applied all entries that it knows to be committed. It never
/// completes for a member that is still joining, which has only a part of the data.
async fn wait_until_readable(core: &Core) {
    while core.with_node(|node| node.applied() < node.raft().committed().0) {
        task::yield_now().await;
    }

    if is_joining(core) {
        std::future::pending::<()>().await;
    }
}

/// Whether the member has never caught up with its cluster, so that its data may lack keys.
fn is_joining(core: &Core) -> bool {
    core.with_node(|node| match node.members().member(node.id()) {
        Some(own) if own.is_learner => is_generated_member_id(own.id) || !own.is_started(),
        Some(own) => !own.is_started(),
        None => true,
    })
}
