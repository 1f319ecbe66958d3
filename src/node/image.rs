//! Node images: serializes a whole node and restores it, so that a recording can start in the
//! middle of a node's life.

use norn_storage::DiskBatch;
use norn_storage::revlog::{RevisionLog, Table};
use norn_words::{Bytes, Damage, Image, Word};

use crate::auth::Auth;
use crate::backend::Backend;
use crate::calls::Calls;
use crate::contact::Contact;
use crate::counters::Counters;
use crate::input::Ready;
use crate::leases::calls::Leases;
use crate::log::Log;
use crate::membership::Membership;
use crate::reads::long::{LongRanges, Readers};
use crate::snapshot::Snapshots;
use crate::state::State;
use crate::turn::Turn;
use crate::upkeep::Upkeep;
use crate::{Node, Reader};

impl<R: Reader> Node<R> {
    /// Whether an image can be taken now. An image cannot represent a snapshot, hash or watch
    /// response in progress, or a pending membership change. All of these are transient.
    pub fn can_be_imaged(&self) -> bool {
        self.snapshots.exports.len() == 0
            && self.calls.hashes.is_idle()
            && !self.watchers.has_backlog()
            && !self.log.work.waits_for_change()
            && self.upkeep.compaction.callers().len() == 0
            && self.calls.ended.is_empty()
            && !self.turn.is_failed
    }

    /// Takes an image of the node between two turns. Its large parts are encoded later.
    ///
    /// # Panics
    /// Unless [`Node::can_be_imaged`].
    pub fn image(&self) -> Image {
        assert!(self.can_be_imaged() && !self.is_out, "the node cannot be imaged now");
        let Node {
            turn,
            log,
            state,
            contact,
            stall,
            calls,
            leases,
            reads,
            long_ranges,
            watchers,
            membership,
            mail,
            snapshots,
            upkeep,
            is_out: _,
        } = self;
        let Turn { config, now, asked_at, ids, asker, counters, .. } = turn;
        let Log { raft, wal, work } = log;
        let State { id, cluster_id, backend, store, lessor, members, .. } = state;
        let State { auth, alarms, applied, applied_term, cluster_version, .. } = state;
        let Contact { next_tick, last_tick, ticks_advanced, doubt, .. } = contact;
        let Contact { last_leader, leader_elected_at, peers, vouchers, .. } = contact;
        let Calls { proposals, forwarded, early, transfers, hashes: _, ended: _ } = calls;
        let Leases { next_scan, waits } = leases;
        let Membership { changes, publish, is_serving, next_version_check, next_downgrade_check } =
            membership;
        let Snapshots { exports, received, replacement: _ } = snapshots;
        let Upkeep { checkpoints, collector, log_memory, reclaim, full_disk, .. } = upkeep;
        let Upkeep { compaction, images, compactor, .. } = upkeep;
        let mut image = Image::default();
        image.now(config);
        image.now(&(*id, *cluster_id, *now));
        image.now(&(*next_tick, *last_tick, *doubt));
        image.later(raft.clone());
        image.now(wal);
        image.now(work);
        image.now(checkpoints);
        image.now(collector);
        image.now(log_memory);
        image.now(reclaim);
        image.now(full_disk);
        image.now(compaction);
        image.now(asked_at);
        image.now(received);
        image.now(vouchers);
        image.now(stall);
        backend.image(&mut image);
        image.later(store.clone());
        image.now(lessor);
        image.now(members);
        image.now(auth.tokens());
        image.now(asker);
        image.now(early);
        image.now(alarms);
        image.now(&(*applied, *applied_term));
        image.now(cluster_version);
        image.now(ids);
        image.now(proposals);
        image.now(forwarded);
        image.now(changes);
        image.now(reads);
        image.now(&long_ranges.readers());
        image.now(transfers);
        image.now(waits);
        image.now(peers);
        watchers.image(&mut image);
        image.now(compactor);
        image.now(mail);
        image.now(exports);
        image.now(images);
        image.now(publish);
        image.now(&(*is_serving, *ticks_advanced));
        image.now(&(*next_scan, *next_version_check, *next_downgrade_check));
        image.now(&(*last_leader, *leader_elected_at, counters.keys_compacted));
        image
    }

    /// Disk batches in flight. The disk that belongs to an image must still execute them.
    pub fn writes_under_way(&self) -> impl Iterator<Item = &DiskBatch> {
        self.log.work.under_way()
    }

    /// Restores a node from an image, given the files as they were at that time.
    ///
    /// # Errors
    /// The bytes are not an image, or come from another build.
    pub fn resume(reader: R, mut from: Bytes) -> Result<(Node<R>, Readers), Damage> {
        let from = &mut from;
        let config: crate::Config = Word::take(from)?;
        let (id, cluster_id, now) = Word::take(from)?;
        let (next_tick, last_tick, doubt) = Word::take(from)?;
        let raft = Word::take(from)?;
        let wal = Word::take(from)?;
        let work = Word::take(from)?;
        let checkpoints = Word::take(from)?;
        let collector = Word::take(from)?;
        let log_memory = Word::take(from)?;
        let reclaim = Word::take(from)?;
        let full_disk = Word::take(from)?;
        let compaction = Word::take(from)?;
        let asked_at = Word::take(from)?;
        let received = Word::take(from)?;
        let vouchers = Word::take(from)?;
        let stall = Word::take(from)?;
        let backend = Backend::resume(reader, from)?;
        let store = Word::take(from)?;
        let lessor = Word::take(from)?;
        let members = Word::take(from)?;
        let auth = users(&backend.log, from)?;
        let asker = Word::take(from)?;
        let early = Word::take(from)?;
        let alarms = Word::take(from)?;
        let (applied, applied_term) = Word::take(from)?;
        let cluster_version = Word::take(from)?;
        let ids = Word::take(from)?;
        let proposals = Word::take(from)?;
        let forwarded = Word::take(from)?;
        let changes = Word::take(from)?;
        let reads = Word::take(from)?;
        let (long_ranges, readers) = LongRanges::resume(Word::take(from)?);
        let transfers = Word::take(from)?;
        let waits = Word::take(from)?;
        let peers = Word::take(from)?;
        let watchers = config.watchers().resume(from)?;
        let compactor = Word::take(from)?;
        let mail = Word::take(from)?;
        let exports = Word::take(from)?;
        let images = Word::take(from)?;
        let publish = Word::take(from)?;
        let (is_serving, ticks_advanced) = Word::take(from)?;
        let (next_scan, next_version_check, next_downgrade_check) = Word::take(from)?;
        let (last_leader, leader_elected_at, keys_compacted) = Word::take(from)?;
        if !from.is_empty() {
            return Err(Damage(format!("{} trailing bytes after the image", from.len())));
        }
        let node = Node {
            turn: Turn {
                config,
                now,
                asked_at,
                ids,
                asker,
                out: Ready::default(),
                is_failed: false,
                has_lost_entries: false,
                // The other counters are only metrics.
                counters: Counters { keys_compacted, ..Counters::default() },
            },
            log: Log { raft, wal, work },
            state: State {
                id,
                cluster_id,
                backend,
                store,
                lessor,
                members,
                auth,
                alarms,
                applied,
                applied_term,
                cluster_version,
            },
            contact: Contact {
                next_tick,
                last_tick,
                ticks_advanced,
                doubt,
                last_leader,
                leader_elected_at,
                peers,
                vouchers,
            },
            stall,
            calls: Calls { proposals, forwarded, early, transfers, ..Calls::default() },
            leases: Leases { next_scan, waits },
            reads,
            long_ranges,
            watchers,
            membership: Membership {
                changes,
                publish,
                is_serving,
                next_version_check,
                next_downgrade_check,
            },
            mail,
            snapshots: Snapshots { exports, received, replacement: None },
            upkeep: Upkeep {
                checkpoints,
                collector,
                log_memory,
                reclaim,
                full_disk,
                compaction,
                images,
                compactor,
            },
            is_out: false,
        };
        Ok((node, readers))
    }
}

/// Reads users and roles from the tables, and their tokens from the image.
fn users<R: Reader>(log: &RevisionLog<R>, from: &mut Bytes) -> Result<Auth, Damage> {
    let values = |table| log.table(table).iter().map(|(_, value)| value);
    let mut auth = Auth::read(
        |key| log.table(Table::Auth).get(key),
        values(Table::AuthUsers),
        values(Table::AuthRoles),
    )
    .map_err(Damage)?;
    auth.resume_tokens(Word::take(from)?);
    Ok(auth)
}
