//! Start of a node: it founds a cluster, joins one, or goes on from its disk.

mod identity;
mod lone_member;
mod takeover;

use norn_raft::{Config as RaftConfig, Index, NodeId};
use norn_storage::revlog::RevisionLog;
use norn_storage::wal::{Wal, WalOptions};
use norn_storage::{Disk, DiskOp, FileName};

use self::identity::{Identity, begin, restart};
use self::takeover::Newest;
use crate::backend::Backend;
use crate::boot_error::BootError;
use crate::calls::Calls;
use crate::config::Config;
use crate::contact::Contact;
use crate::input::NodeEvent;
use crate::leases::calls::Leases;
use crate::log::Log;
use crate::log::writes::DiskWork;
use crate::membership::Membership;
use crate::outbox::Mail;
use crate::reads::Reads;
use crate::reads::long::LongRanges;
use crate::snapshot::Snapshots;
use crate::snapshot::import::wipe;
use crate::snapshot::replace::clear_leftovers;
use crate::state::State;
use crate::state::restored::Restored;
use crate::turn::Turn;
use crate::upkeep::Upkeep;
use crate::upkeep::images::Images;
use crate::{Node, Reader, Time};

impl Config {
    fn wal_options(&self) -> WalOptions {
        WalOptions { segment_bytes: self.wal_segment_bytes, spare_pieces: self.wal_spare_pieces }
    }

    fn raft(&self, id: u64, applied: Index) -> RaftConfig {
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

impl<R: Reader> Node<R> {
    /// Opens a node on a disk. `reader` is a second handle of the same disk, kept for reads. The
    /// error tells the operator what prevents the start, with file and offset if bytes are damaged.
    pub fn open<D: Disk>(
        disk: &mut D,
        reader: R,
        config: Config,
        now: Time,
    ) -> Result<Node<R>, BootError> {
        for dir in [&config.snap_dir, &config.rev_dir] {
            make_dir(disk, dir)?;
        }
        clear_leftovers(disk, &config)?;
        for name in disk.list(&config.snap_dir)? {
            if name.starts_with("tmp") {
                let file = FileName::new(format!("{}/{name}", config.snap_dir));
                disk.execute(&DiskOp::Remove { file })?;
            }
        }
        let (newest, identity) = if Wal::exists(disk, &config.wal_dir)? {
            restart(disk, &reader, &config)?
        } else {
            // A revision log without a WAL is left over from a start that did not get far.
            wipe(disk, &config.rev_dir)?;
            let dir = config.rev_dir.clone();
            let (log, recovered) =
                RevisionLog::open(disk, reader.clone(), dir, config.revlog_options())?;
            (Newest { log, recovered, notes: Vec::new() }, begin(disk, &config)?)
        };
        Node::assemble(config, newest, reader, identity, now)
    }

    fn assemble(
        config: Config,
        newest: Newest<R>,
        reader: R,
        identity: Identity,
        now: Time,
    ) -> Result<Node<R>, BootError> {
        assert!(config.tick_ms > 0, "time goes on in ticks of {} ms", config.tick_ms);
        assert!(config.compact_records > 0, "long work is done in pieces of no record");
        let Newest { log, recovered, notes } = newest;
        let applied = Index(log.applied_index());
        let restored = Restored::read(&log, recovered, &config)?;
        let (scanned_bytes, image) = (restored.scanned_bytes, restored.image);
        let image_refused = restored.image_refused.clone();
        let Identity { id, cluster_id, raft, wal, saved } = identity;
        let mut node = Node {
            log: Log { raft, wal, work: DiskWork::new(saved, applied) },
            contact: Contact::new(now, config.tick_ms),
            calls: Calls::default(),
            leases: Leases::new(now),
            reads: Reads::default(),
            long_ranges: LongRanges::default(),
            watchers: config.watchers(),
            membership: Membership::new(&config, now),
            mail: Mail::default(),
            snapshots: Snapshots::new(),
            upkeep: Upkeep::new(&config, now, &log, Images::new(scanned_bytes, image)),
            state: State::new(NodeId(id), cluster_id, Backend::new(log, reader), restored),
            turn: Turn::new(config, id, now),
            is_out: false,
        };
        let Node { turn, log, state, contact, .. } = &mut node;
        turn.tell(NodeEvent::MembersChanged);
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
            contact.advance_ticks(turn, &mut log.raft, 1);
        }
        Ok(node)
    }
}

/// Makes a directory, and syncs its name and those of its parents, so that they survive a crash.
fn make_dir<D: Disk>(disk: &mut D, dir: &FileName) -> Result<(), BootError> {
    disk.execute(&DiskOp::MakeDir { dir: dir.clone() })?;
    let mut path = dir.as_str();
    while let Some((parent, _)) = path.rsplit_once('/') {
        disk.execute(&DiskOp::SyncDir { dir: FileName::new(parent) })?;
        path = parent;
    }
    disk.execute(&DiskOp::SyncDir { dir: FileName::new("") })?;
    Ok(())
}
