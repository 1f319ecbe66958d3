//! Node startup: bootstraps a cluster, joins one, or restarts from disk.
//!
//! ```text
//!   survey          plan                   store, identity
//!   reads only  ->  decides, or refuses -> write
//! ```

mod dir_entries;
mod etcd_guard;
mod force_new_cluster;
mod identity;
mod log_on_disk;
mod ownership;
mod plan;
mod refusal;
mod removed;
mod replay_check;
mod store;
mod survey;
mod takeover;
mod unused;

pub use etcd_guard::{ETCD_GUARD_FILE, keep_etcd_out};
pub use identity::salvage_terms;
pub use removed::{mark_as_removed, quarantine_if_removed};

use norn_knobs::sometimes;
use norn_raft::{Config as RaftConfig, Index, NodeId, Snapshot, Term, codec};
use norn_storage::identity::Identity as StoreIdentity;
use norn_storage::snap_file::{self, SnapName};
use norn_storage::wal::{Wal, WalHardState, WalOptions, WalPosition, WalSnapshot};
use norn_storage::{Disk, DiskError, DiskReader, REMEDY};

use self::identity::{Identity, OpenWal, create_identity, restart};
use self::log_on_disk::LogOnDisk;
use self::plan::{BootPlan, CandidateState as Found, CandidateStates, StateSource, WalFit};
use self::replay_check::Checkpoint;
use self::store::{BootFiles, Store};
use self::survey::Survey;
use crate::backend::Backend;
use crate::background::BackgroundTasks;
use crate::background::index_images::IndexImages;
use crate::calls::Calls;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::input::NodeEvent;
use crate::large_reads::LargeReads;
use crate::leases::calls::Leases;
use crate::log::Log;
use crate::log::writes::WriteQueues;
use crate::members::Members;
use crate::members::recorded::{Note, RecordedMembership};
use crate::peers::catch_up::WalCatchUp;
use crate::peers::failover::Failover;
use crate::peers::filter::{LogOrigin, PeerFilter};
use crate::peers::health::Health;
use crate::peers::liveness::PeerLiveness;
use crate::peers::outbox::Outbox;
use crate::reads::ReadQueue;
use crate::reconfiguration::Membership;
use crate::snapshot::Snapshots;
use crate::snapshot::continuity::Continuity;
use crate::snapshot::import::execute_ops;
use crate::snapshot::received::ReceivedDatabases;
use crate::snapshot::validation::DatabaseSummary;
use crate::state::State;
use crate::state::terms::Terms;
use crate::turn::Turn;
use crate::{Node, Time};

impl Config {
    fn wal_options(&self) -> WalOptions {
        WalOptions { segment_bytes: self.wal_segment_bytes, spare_pieces: self.wal_spare_pieces }
    }

    fn raft_config(&self, id: u64, applied: Index) -> RaftConfig {
        let mut raft = RaftConfig::new(NodeId(id), self.seed ^ id);
        raft.election_ticks = self.election_ticks;
        raft.heartbeat_ticks = 1;
        raft.applied = applied;
        raft.message_bytes_max = self.message_bytes_max;
        raft.uncommitted_bytes_max = self.limits.uncommitted_bytes;
        raft.inflight_messages_max = self.limits.inflight_messages;
        raft.inflight_bytes_max = self.inflight_bytes();
        raft.reads_max = self.limits.reads;
        raft.check_quorum = true;
        raft.pre_vote = self.pre_vote;
        raft.async_storage_writes = true;
        raft
    }
}

/// The source from which startup rebuilds the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairSource {
    /// The member's own write-ahead log.
    Wal,
    /// The database that the host has fetched from a peer.
    Peer,
}

/// A data directory that was read and found fit to start from. Nothing has been written to it.
pub struct Inspection {
    reader: DiskReader,
    plan: BootPlan,
    survey: Survey,
    members: Members,
    missing_state: Option<String>,
}

impl Inspection {
    /// Reads a data directory, and decides how a node starts on it. [`Config::start`] is not used.
    ///
    /// # Errors
    /// Startup is refused. The message names the file, the problem and the remedy.
    pub fn new(reader: DiskReader, config: &Config) -> Result<Inspection, BootError> {
        let survey = survey::survey(&reader, config)?;
        let plan = plan::decide(&survey.findings, config.force_new_cluster)
            .map_err(|refusal| refusal::explain(refusal, config))?;

        let members = match (&survey.store, &survey.log) {
            (Some((_, restored)), _)
                if matches!(plan, BootPlan::Resume { source: StateSource::Store, .. }) =>
            {
                restored.members.clone()
            }
            (_, Some(log)) => {
                // Without a usable store, the members come from all entries (`u64::MAX`) of the
                // WAL.
                takeover::read_recorded_membership(&reader, config, log, u64::MAX)?.known_members()
            }
            (_, None) => Members::default(),
        };

        let missing_state = match &survey.log {
            Some(log) if plan == BootPlan::Fetch => {
                Some(refusal::missing_state(&survey.findings.states, log.start().index, config))
            }
            _ => None,
        };

        Ok(Inspection { reader, plan, survey, members, missing_state })
    }

    /// Whether the WAL has every entry since the member was empty, so that a start can rebuild the
    /// store without a peer. Reads the whole WAL. While the node runs, pass
    /// [`Node::synced_wal`].
    pub fn can_rebuild_from_wal(reader: &DiskReader, config: &Config) -> bool {
        // `u64::MAX` selects the newest snapshot.
        let log = LogOnDisk::read(reader, config, u64::MAX);
        let state = log.map_err(BootError::from).and_then(|log| log.empty_state(reader, config));
        matches!(state, Ok(Found::Intact { fit: WalFit::Continues(_), .. }))
    }

    /// Ids of the member and of its cluster. `None` at the first start.
    pub fn ids(&self) -> Option<(u64, u64)> {
        self.survey.log.as_ref().map(|log| (log.owner.member, log.owner.cluster))
    }

    /// The members, as far as they are known from the files.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The term and the index of the last entry in the log. `None` at the first start.
    pub fn last_entry(&self) -> Option<(u64, u64)> {
        let log = self.survey.log.as_ref()?;

        Some((log.last_term(), log.last_index()))
    }

    /// What [`Node::log_origin`] will return once the node is open. `None` also at the first start.
    pub fn log_origin(&self) -> Option<LogOrigin> {
        self.survey.log.as_ref()?.origin()
    }

    /// The revision of the store, without the entries that are only in the WAL. `None` if there is
    /// no intact store yet.
    pub fn revision(&self) -> Option<i64> {
        self.survey.store.as_ref().map(|(_, restored)| restored.store.current())
    }

    /// The reason why the member needs a peer's state: its WAL is intact, and its store is not.
    /// The host writes that state to [`Config::fetched_database_file`], and inspects again.
    pub fn missing_state(&self) -> Option<&str> {
        self.missing_state.as_deref()
    }

    /// Where startup gets the data that a damaged, missing or outdated store lacks. `None` if no
    /// repair is needed or there is no source yet.
    pub fn repair_source(&self) -> Option<RepairSource> {
        let base = self.survey.log.as_ref()?.start();
        match self.plan {
            BootPlan::Resume { source: StateSource::Fetched, .. } | BootPlan::SkipToFetched => {
                Some(RepairSource::Peer)
            }
            BootPlan::Resume { source: StateSource::Empty, .. } => Some(RepairSource::Wal),
            BootPlan::Resume { source: StateSource::Received, .. } if self.survey.is_suspect => {
                Some(RepairSource::Peer)
            }
            // Damage after the store's checkpoint looks like a torn tail, which the WAL replaces.
            // So a suspect store counts as repaired even if the replay starts at the usual place.
            BootPlan::Resume { start, .. } => {
                (start != base || self.survey.is_suspect).then_some(RepairSource::Wal)
            }
            BootPlan::Bootstrap | BootPlan::Fetch => None,
        }
    }

    /// Whether the start imports the database of an etcd that has run in this directory.
    pub fn takes_over_from_etcd(&self) -> bool {
        matches!(self.plan, BootPlan::Resume { source: StateSource::Database, .. })
            && self.log_origin() != Some(LogOrigin::Restore)
    }

    /// Whether the start replaces the store with a copy of a peer's.
    pub fn copies_peer(&self) -> bool {
        matches!(
            self.plan,
            BootPlan::SkipToFetched
                | BootPlan::Resume { source: StateSource::Received | StateSource::Fetched, .. }
        )
    }

    /// Starts the node. The files must not have changed since the inspection.
    ///
    /// # Errors
    /// The state is [missing](Inspection::missing_state), or the disk fails.
    pub fn open(self, disk: &mut dyn Disk, config: Config, now: Time) -> Result<Node, BootError> {
        if let Some(reason) = self.missing_state {
            return Err(BootError(format!("{reason}; {REMEDY}")));
        }

        let Inspection { reader, plan, survey, .. } = self;
        let mut files = BootFiles { disk, reader: &reader, config: &config, notes: Vec::new() };
        let (store, identity) = match plan {
            BootPlan::Bootstrap => bootstrap(&mut files)?,
            _ => resume(&mut files, &plan, survey)?,
        };
        let notes = files.notes;

        let owner = StoreIdentity::new(identity.id, identity.cluster_id, identity.wal.mark());
        let committed = identity.raft.storage().hard_state().commit;
        let mut work = WriteQueues::new(identity.saved, committed, owner);

        // Bring the identity file up to date. On a full disk, a later bulk batch does that.
        let on_disk = StoreIdentity::read(disk, &config.rev_dir)?;
        let mut ops = Vec::new();
        work.update_identity(&config.rev_dir, on_disk, &mut ops);
        match ops.iter().try_for_each(|op| disk.execute(op)) {
            Err(DiskError::NoSpace { .. }) => work.recreate_identity(),
            other => other?,
        }

        let is_contradicted = disk.len(&config.contradicted_marker())?.is_some();
        let mut node = Node::assemble(config, store, reader, identity, work, notes, now);
        node.health.is_contradicted = is_contradicted;
        Ok(node)
    }
}

/// Creates the store, the WAL and the identity at a member's first start.
fn bootstrap(files: &mut BootFiles) -> Result<(Store, Identity), BootError> {
    let is_installing = false;
    files.prepare(is_installing)?;
    let db = files.config.etcd_database_file();

    // A store or a database can only be left from an interrupted first start, and is then empty.
    // Such a store is reused, and such a database is quarantined.
    let store = files.open_or_create()?;
    let is_there = files.disk.len(&db)?.is_some();
    let database = if is_there { Found::Damaged("it is empty".to_owned()) } else { Found::Absent };
    let (revisions, _) = &store;
    files.finish(&CandidateStates { database, ..CandidateStates::default() }, revisions)?;

    let identity = create_identity(files.disk, files.config)?;
    Ok((store, identity))
}

/// Restarts a member that has a WAL: opens the WAL, opens or rebuilds the store from the source
/// that `plan` names, and restores raft.
fn resume(
    files: &mut BootFiles,
    plan: &BootPlan,
    survey: Survey,
) -> Result<(Store, Identity), BootError> {
    assert!(*plan != BootPlan::Fetch, "a member without a state is resumed");

    let reader = files.reader;
    let config = files.config;
    let Survey { findings, log, store, fetched, .. } = survey;
    let mut log = log.expect("only a bootstrap has no WAL");
    let states = &findings.states;
    let base = log.start().index;
    let is_restored = log.origin() == Some(LogOrigin::Restore);
    let checkpoint = Checkpoint::read(log.snapshot.as_ref());

    // An older state needs the WAL from an older snapshot on.
    let source = match *plan {
        BootPlan::Resume { source, start } if start != log.start() => {
            log = LogOnDisk::read(reader, config, start.index)?;
            source
        }
        BootPlan::Resume { source, .. } => source,
        _ => StateSource::Fetched,
    };

    // The membership check can still refuse a database, so it comes before the first write.
    let (database, recorded) = match (source, &states.database) {
        (StateSource::Database, Found::Intact { index, .. }) => (
            Some(config.etcd_database_file()),
            takeover::read_recorded_membership(reader, config, &log, *index)?,
        ),
        (StateSource::Received, _) => (
            Some(config.received_database_file(base)),
            takeover::read_recorded_membership(reader, config, &log, base)?,
        ),
        (StateSource::Fetched, _) => {
            (Some(config.fetched_database_file()), RecordedMembership::default())
        }
        _ => (None, RecordedMembership::default()),
    };
    if let Some(file) = &database {
        crate::snapshot::import::check_members(reader, file, &recorded)?;
    }

    let received = files.disk.len(&config.received_database_file(base))?;
    files.prepare(received.is_some() || states.store == Found::Unfinished)?;
    let mut wal = open_wal(files, log, checkpoint)?;
    if let Some(fetched) = fetched
        && *plan == BootPlan::SkipToFetched
    {
        skip_to(files, &mut wal, &fetched)?;
    }

    let (revisions, restored) = match (store, database) {
        (Some((store, restored)), _) if source == StateSource::Store => {
            (files.open(store)?, restored)
        }
        (old, database) => {
            let verdict = match (&old, &database) {
                (Some((old, _)), Some(file)) if source == StateSource::Received => {
                    // The member's own record of the terms has ended with the old log.
                    let has_compared_terms = false;

                    let continuity = Continuity::of_file(old.log(), reader, config, file)?;
                    Some(continuity.verdict(old.log(), has_compared_terms))
                }
                _ => None,
            };
            drop(old);

            files.set_aside(&states.store, verdict)?;
            match database {
                Some(file) => files.import(&file, &recorded)?,
                None => files.create()?,
            }
        }
    };

    // A store that was rebuilt from the WAL has no checkpoint for a while. What it has applied may
    // be only in the page cache, and a power loss then needs the older segments again. So no WAL
    // segment may be purged yet.
    if revisions.durable_index() < wal.start.index {
        sometimes!("a start finds the store's checkpoint before the WAL's");
        wal.wal.hold_all();
    }

    let applied = revisions.applied_index();
    if let Some(text) = recovery_note(source, applied < base) {
        files.notes.push((text, vec![("applied-index", applied.to_string())]));
    }

    let retired = files.finish(states, &revisions)?;
    if let Some(file) = retired
        && is_restored
        && source == StateSource::Database
    {
        files.remove_restored_database(file)?;
    }

    let mut identity =
        restart(files.disk, config, wal, applied, &restored.members, &mut files.notes)?;

    // The peer's state may come from other entries than the WAL has. A checkpoint keeps the next
    // start from reading their terms again.
    if source == StateSource::Fetched {
        identity.terms = Terms::default();
        identity.wants_checkpoint |= !config.is_offline();
    }
    Ok(((revisions, restored), identity))
}

/// What the operator should know about the source of the state.
fn recovery_note(source: StateSource, is_before_checkpoint: bool) -> Option<&'static str> {
    match source {
        StateSource::Empty => Some("rebuilding the revision log from the write-ahead log"),
        StateSource::Fetched => Some("rebuilt the revision log from a peer's snapshot"),
        StateSource::Store if is_before_checkpoint => Some(
            "the revision log is older than the last checkpoint; replaying the write-ahead log",
        ),
        StateSource::Store | StateSource::Database | StateSource::Received => None,
    }
}

/// Opens the inspected WAL for writing, and notes a warning if its torn tail was cut off.
fn open_wal(
    files: &mut BootFiles,
    log: LogOnDisk,
    checkpoint: Option<Checkpoint>,
) -> Result<OpenWal, BootError> {
    let owner = log.owner;
    let start = log.start();
    let (wal, replay) = Wal::open_inspected(files.disk, log.wal, files.config.wal_options())?;

    if let Some(repair) = &replay.repaired {
        let fields = vec![
            ("file", repair.file.to_string()),
            ("offset", repair.offset.to_string()),
            ("reason", repair.reason.to_owned()),
            ("copy", repair.copy.to_string()),
        ];
        files.notes.push(("truncated the write-ahead log after its last intact record", fields));
    }
    Ok(OpenWal { owner, start, wal, replay, checkpoint })
}

/// Records a peer's state in the WAL, like a snapshot from a leader. That state is committed, so
/// every entry that this member has acknowledged is either in it or can never be committed. Term
/// and vote are kept, unless the state has a later term, in which this member has not voted.
fn skip_to(
    files: &mut BootFiles,
    open: &mut OpenWal,
    fetched: &DatabaseSummary,
) -> Result<(), BootError> {
    let DatabaseSummary { index, term, ref members, ref cluster_version, .. } = *fetched;
    let saved = open.replay.state.unwrap_or_default();
    sometimes!(
        "a fetched snapshot is of a term after the vote",
        term > saved.term && saved.vote != 0
    );
    let vote = if term > saved.term { 0 } else { saved.vote };
    let state = WalHardState { term: saved.term.max(term), vote, commit: index };

    let snapshot = Snapshot {
        data: members.v2_store_json(cluster_version.as_deref()).into(),
        index: Index(index),
        term: Term(term),
        conf_state: members.conf_state(),
    };

    let name = SnapName { term, index };
    let mut ops = Vec::new();
    snap_file::save(&files.config.snap_dir, name, &codec::encode_snapshot(&snapshot), &mut ops);
    let conf_state = codec::encode_conf_state(&snapshot.conf_state);
    open.wal.skip_to(&WalSnapshot { index, term, conf_state }, state, &mut ops);

    open.start = WalPosition { index, term };
    open.replay.state = Some(state);
    open.replay.entries.clear();
    execute_ops(files.disk, &ops)
}

impl Node {
    /// Opens a node on a disk: [`Inspection::new`], then [`Inspection::open`]. `reader` is a second
    /// handle to the same disk, kept for reads. The error tells the operator what prevents startup,
    /// with file and offset for corrupt data.
    pub fn open(
        disk: &mut dyn Disk,
        reader: DiskReader,
        config: Config,
        now: Time,
    ) -> Result<Node, BootError> {
        Inspection::new(reader, &config)?.open(disk, config, now)
    }

    /// Builds the node from its opened files, and logs the warnings in `notes`.
    fn assemble(
        config: Config,
        store: Store,
        reader: DiskReader,
        identity: Identity,
        work: WriteQueues,
        notes: Vec<Note>,
        now: Time,
    ) -> Node {
        assert!(config.tick_ms > 0, "invalid tick interval of {} ms", config.tick_ms);
        assert!(config.compact_records > 0, "compact_records must be positive");

        let (log, restored) = store;
        let scanned_bytes = restored.scanned_bytes;
        let image = restored.image;
        let image_refused = restored.image_refused.clone();
        let Identity {
            id,
            cluster_id,
            log_id,
            terms,
            raft,
            wal,
            saved: _,
            evidence,
            wants_checkpoint,
        } = identity;
        let received = ReceivedDatabases::find(&reader, &config);
        let backend = Backend::new(log, reader);
        let committed = raft.committed();
        let images = IndexImages::new(scanned_bytes, image);

        let mut node = Node {
            peer_filter: PeerFilter::new(&raft),
            catch_up: WalCatchUp::new(raft.last_index()),
            log: Log { raft, wal, work },
            health: Health::default(),
            failover: Failover::default(),
            liveness: PeerLiveness::new(now, config.tick_ms),
            calls: Calls::default(),
            leases: Leases::new(now),
            reads: ReadQueue::default(),
            large_reads: LargeReads::default(),
            watchers: config.watchers(),
            membership: Membership::new(&config, now, evidence),
            outbox: Outbox::default(),
            snapshots: Snapshots::new(received),
            tasks: BackgroundTasks::new(&config, now, &backend.log, images),
            state: State::new(NodeId(id), cluster_id, backend, restored, committed),
            turn: Turn::new(config, id, now),
            has_pending_ready: false,
            has_new_input: true,
        };

        node.state.log_id = log_id;
        node.state.terms = terms;
        node.tasks.checkpoints.is_wanted = wants_checkpoint;

        let Node { turn, log, state, liveness, .. } = &mut node;
        state.skip_finished_compaction();
        turn.emit(NodeEvent::MembersChanged);
        for (text, fields) in notes {
            turn.warn(text, fields);
        }
        if let Some(reason) = image_refused {
            let fields = vec![("error", reason)];
            turn.warn("index image not used; the index comes from the log", fields);
        }

        turn.info(
            "key index is ready",
            vec![
                ("keys", state.store.index().key_count().to_string()),
                ("image-revision", image.unwrap_or(0).to_string()),
                ("scanned-bytes", scanned_bytes.to_string()),
            ],
        );

        if turn.config.tick_advance && log.raft.conf_state().voters.len() == 1 {
            let election_ticks = turn.config.election_ticks;
            turn.info(
                "started as single-node; fast-forwarding election ticks",
                vec![
                    ("local-member-id", format!("{id:x}")),
                    ("forward-ticks", (election_ticks - 1).to_string()),
                    ("election-ticks", election_ticks.to_string()),
                ],
            );
            // A sole voter has no leader to wait for, so only one tick of its timeout remains.
            liveness.advance_ticks(turn, &mut log.raft, 1);
        }
        node
    }
}
