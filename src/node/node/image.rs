//! Node images: serializes a whole node and restores it, so that a recording can start in the
//! middle of a node's life.

use bytes::Bytes;
use norn_raft::NodeId;
use norn_storage::revlog::{RevisionLog, Table};
use norn_storage::{DiskBatch, DiskReader};
use norn_words::{DecodeError, Image, decode};
use serde::de::Error as _;

use crate::Node;
use crate::auth::{AuthStore, Credentials};
use crate::backend::Backend;
use crate::background::BackgroundTasks;
use crate::calls::{Calls, CallsAwaitingToken};
use crate::input::NodeOutput;
use crate::large_reads::{LargeReads, ReaderGuards};
use crate::leases::calls::Leases;
use crate::log::Log;
use crate::peers::liveness::PeerLiveness;
use crate::reconfiguration::Membership;
use crate::snapshot::Snapshots;
use crate::state::State;
use crate::state::log_id::LogId;
use crate::state::terms::Terms;
use crate::turn::Turn;
use crate::turn::counters::Counters;
use crate::turn::journal::Journal;

impl Node {
    /// Whether an image can be taken now. An image cannot represent a snapshot or hash in
    /// progress, a request that waits for a prefetch, or a pending membership change. All of these
    /// are transient.
    pub fn can_be_imaged(&self) -> bool {
        self.snapshots.exports.len() == 0
            && self.calls.hashes.is_idle()
            && self.calls.prefetch.is_empty()
            && !self.log.work.waits_for_change()
            && self.tasks.compaction.callers().len() == 0
            && self.calls.ended.is_empty()
            && !self.turn.is_failed
    }

    /// Takes an image of the node between two turns. Its large parts are encoded later.
    ///
    /// # Panics
    /// Unless [`Node::can_be_imaged`].
    pub fn image(&self) -> Image {
        assert!(self.can_be_imaged() && !self.has_pending_ready, "the node cannot be imaged now");

        // The patterns name the fields, so that the compiler points out a new one.
        let Node {
            turn,
            log,
            state,
            liveness,
            health,
            peer_filter,
            failover,
            calls,
            leases,
            reads,
            large_reads,
            watchers,
            membership,
            outbox,
            catch_up,
            snapshots,
            tasks,
            has_pending_ready: _,
            has_new_input: _,
        } = self;
        let Turn { config, now, last_request_at, ids, credentials, counters, .. } = turn;
        let Log { raft, wal, work } = log;
        let State { id, cluster_id, backend, store, lessor, members, .. } = state;
        let State { auth, alarms, applied, applied_term, cluster_version, .. } = state;
        let PeerLiveness { next_tick, last_tick, ticks_advanced, stall_barrier, .. } = liveness;
        let PeerLiveness { last_leader, leader_elected_at, peers, .. } = liveness;
        let Calls {
            proposals,
            forwarded,
            awaiting_token,
            transfers,
            key_limits,
            hashes: _,
            prefetch: _,
            ended: _,
        } = calls;
        let Leases { next_scan, waits } = leases;
        let Membership { changes, publish, is_serving, next_version_check, next_downgrade_check } =
            membership;
        let Snapshots { exports, received, replacement: _ } = snapshots;
        let BackgroundTasks { checkpoints, collector, log_memory, reclaim, .. } = tasks;
        let BackgroundTasks { compaction, images, compactor, .. } = tasks;

        // `resume` reads the fields in this order.
        let mut image = Image::default();
        image.push(config);
        image.push(&(*id, *cluster_id, *now));
        image.push(&state.log_id);
        image.push(&state.terms);
        image.push(&(*next_tick, *last_tick, *stall_barrier));

        image.push_deferred(raft.clone());
        image.push(wal);
        image.push(work);

        image.push(checkpoints);
        image.push(collector);
        image.push(log_memory);
        image.push(reclaim);
        image.push(&turn.drops);
        image.push(compaction);
        image.push(&(*last_request_at, turn.request_rate));

        image.push(received);
        image.push(peer_filter);
        image.push(health);
        image.push(failover);
        image.push(&liveness.confirmation);

        backend.image(&mut image);
        image.push_deferred(store.clone());
        image.push(lessor);
        image.push(members);
        image.push(auth.tokens());
        image.push(credentials);
        image.push(awaiting_token);
        image.push(alarms);
        image.push(&(*applied, *applied_term, state.replay_until));
        image.push(cluster_version);

        image.push(ids);
        image.push(proposals);
        image.push(forwarded);
        image.push(changes);
        image.push(reads);
        image.push(&large_reads.readers());
        image.push(transfers);
        image.push(key_limits);
        image.push(waits);
        image.push(peers);

        watchers.image(&mut image);
        image.push(compactor);
        image.push(outbox);
        image.push(catch_up);
        image.push(exports);
        image.push(images);
        image.push(publish);
        image.push(&(*is_serving, *ticks_advanced));
        image.push(&(*next_scan, *next_version_check, *next_downgrade_check));
        image.push(&(*last_leader, *leader_elected_at, counters.keys_compacted));

        image
    }

    /// Disk batches in flight. The disk that belongs to an image must still execute them.
    pub fn writes_in_flight(&self) -> impl Iterator<Item = &DiskBatch> {
        self.log.work.in_flight()
    }

    /// Restores a node from an image, given the files as they were at that time.
    ///
    /// # Errors
    /// The bytes are not an image, or come from another build.
    pub fn resume(
        reader: DiskReader,
        mut from: Bytes,
    ) -> Result<(Node, ReaderGuards), DecodeError> {
        let from = &mut from;

        let config: crate::Config = decode(from)?;
        let (id, cluster_id, now) = decode(from)?;
        let log_id = decode(from)?;
        let terms = decode(from)?;
        let (next_tick, last_tick, stall_barrier) = decode(from)?;

        let log = Log { raft: decode(from)?, wal: decode(from)?, work: decode(from)? };

        let checkpoints = decode(from)?;
        let collector = decode(from)?;
        let log_memory = decode(from)?;
        let reclaim = decode(from)?;
        let drops = decode(from)?;
        let compaction = decode(from)?;
        let (last_request_at, request_rate) = decode(from)?;

        let received = decode(from)?;
        let peer_filter = decode(from)?;
        let health = decode(from)?;
        let failover = decode(from)?;
        let confirmation = decode(from)?;

        let (state, credentials, awaiting_token) =
            restore_state(reader, id, cluster_id, log_id, terms, from)?;

        let ids = decode(from)?;
        let proposals = decode(from)?;
        let forwarded = decode(from)?;
        let changes = decode(from)?;
        let reads = decode(from)?;
        let (large_reads, readers) = LargeReads::resume(decode(from)?);
        let transfers = decode(from)?;
        let key_limits = decode(from)?;
        let waits = decode(from)?;
        let peers = decode(from)?;

        let watchers = config.watchers().resume(from)?;
        let compactor = decode(from)?;
        let outbox = decode(from)?;
        let catch_up = decode(from)?;
        let exports = decode(from)?;
        let images = decode(from)?;
        let publish = decode(from)?;
        let (is_serving, ticks_advanced) = decode(from)?;
        let (next_scan, next_version_check, next_downgrade_check) = decode(from)?;
        let (last_leader, leader_elected_at, keys_compacted) = decode(from)?;
        check_consumed(from)?;

        let mut node = Node {
            turn: Turn {
                config,
                now,
                last_request_at,
                request_rate,
                ids,
                credentials,
                out: NodeOutput::default(),
                is_failed: false,
                has_lost_entries: false,
                // The other counters only serve metrics, and restart at zero.
                counters: Counters { keys_compacted, ..Counters::default() },
                journal: Journal::default(),
                drops,
            },
            log,
            state,
            liveness: PeerLiveness {
                next_tick,
                last_tick,
                ticks_advanced,
                stall_barrier,
                confirmation,
                last_leader,
                leader_elected_at,
                peers,
            },
            health,
            peer_filter,
            failover,
            calls: Calls {
                proposals,
                forwarded,
                awaiting_token,
                transfers,
                key_limits,
                ..Calls::default()
            },
            leases: Leases { next_scan, waits },
            reads,
            large_reads,
            // Only such a host takes images.
            watchers,
            membership: Membership {
                changes,
                publish,
                is_serving,
                next_version_check,
                next_downgrade_check,
            },
            outbox,
            catch_up,
            snapshots: Snapshots { exports, received, replacement: None },
            tasks: BackgroundTasks {
                checkpoints,
                collector,
                log_memory,
                reclaim,
                compaction,
                images,
                compactor,
            },
            has_pending_ready: false,
            has_new_input: true,
        };

        node.log.raft.mute_stale_acks();
        Ok((node, readers))
    }
}

fn check_consumed(from: &Bytes) -> Result<(), DecodeError> {
    if !from.is_empty() {
        return Err(DecodeError::TrailingBytes);
    }
    Ok(())
}

/// Reads the state machine. The image has the turn's credentials and the calls that wait for a
/// token among its fields, so these are returned too.
fn restore_state(
    reader: DiskReader,
    id: NodeId,
    cluster_id: u64,
    log_id: LogId,
    terms: Terms,
    from: &mut Bytes,
) -> Result<(State, Credentials, CallsAwaitingToken), DecodeError> {
    let backend = Backend::resume(reader, from)?;
    let store = decode(from)?;
    let lessor = decode(from)?;
    let members = decode(from)?;
    let auth = restore_auth(&backend.log, from)?;
    let credentials = decode(from)?;
    let awaiting_token = decode(from)?;
    let alarms = decode(from)?;
    let (applied, applied_term, replay_until) = decode(from)?;
    let cluster_version = decode(from)?;

    let state = State {
        id,
        cluster_id,
        log_id,
        terms,
        backend,
        store,
        lessor,
        members,
        auth,
        alarms,
        applied,
        applied_term,
        cluster_version,
        replay_until,
    };
    Ok((state, credentials, awaiting_token))
}

/// Reads users and roles from the tables, and their tokens from the image.
fn restore_auth(log: &RevisionLog, from: &mut Bytes) -> Result<AuthStore, DecodeError> {
    let values = |table| log.table(table).iter().map(|(_, value)| value);
    let mut auth = AuthStore::read(
        |key| log.table(Table::Auth).get(key),
        values(Table::AuthUsers),
        values(Table::AuthRoles),
    )
    .map_err(|_| DecodeError::custom("the tables have no valid users and roles"))?;

    auth.resume_tokens(decode(from)?);
    Ok(auth)
}
