//! Restores the state from the revision log, at startup or after installing a snapshot.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use norn_mvcc::{KeyIndex, KeyValue, Revision, Store};
use norn_proto::{etcdserverpb as pb, leasepb};
use norn_raft::{Index, Term};
use norn_storage::revlog::{InspectedLog, RevisionLog, Table};
use prost::Message;

use crate::auth::AuthStore;
use crate::backend::Backend;
use crate::config::Config;
use crate::error::boot::BootError;
use crate::members::{Member, Members};
use crate::state::lessor::Lessor;
use crate::state::{State, index_image};
use crate::versions::{CLUSTER_VERSION, parse_version};

/// The in-memory state read from the revision log.
pub(crate) struct RestoredState {
    pub(crate) store: Store,
    pub(crate) lessor: Lessor,
    pub(crate) members: Members,
    pub(crate) auth: AuthStore,
    pub(crate) alarms: BTreeSet<(u64, i32)>,
    pub(crate) cluster_version: Option<String>,
    /// Revision of the image that the index was loaded from, or `None` if it was built from the log
    /// alone. `scanned_bytes` counts the bytes read after the image.
    pub(crate) image: Option<i64>,
    pub(crate) scanned_bytes: u64,
    /// Reason why an existing image was not used for the index.
    pub(crate) image_refused: Option<String>,
}

impl RestoredState {
    /// Rebuilds the state from all revisions of a log.
    pub(crate) fn scan(log: &RevisionLog, config: &Config) -> Result<RestoredState, BootError> {
        let mut keys = KeyLoader::with_leases(log, config)?;
        keys.replay_log(log, None)?;

        RestoredState::from_keys(log, keys)
    }

    /// Rebuilds the state that a start has found, from its index image if that is usable.
    pub(crate) fn read(store: &InspectedLog, config: &Config) -> Result<RestoredState, BootError> {
        let log = store.log();
        let recovered = store.recovered();
        let mut keys = KeyLoader::with_leases(log, config)?;
        let mut image = None;
        let mut image_refused = recovered.index_damage.as_ref().map(ToString::to_string);

        if let Some((main, bytes)) = recovered.index_image.as_ref().or(store.outdated_index_image())
        {
            match keys.load_image(log, *main, bytes) {
                Ok(()) => image = Some(*main),
                Err(reason) => {
                    keys.lessor.detach_all();
                    image_refused = Some(format!("image of revision {main}: {reason}"));
                }
            }
        }

        keys.replay_log(log, image)?;
        Ok(RestoredState { image, image_refused, ..RestoredState::from_keys(log, keys)? })
    }

    /// Completes the state from keys and leases that were already read.
    pub(crate) fn from_keys(
        log: &RevisionLog,
        keys: KeyLoader,
    ) -> Result<RestoredState, BootError> {
        let meta = log.table(Table::Meta);
        // As in etcd, -1 means that there was no compaction.
        let stored_revision = |key: &[u8]| {
            let stored = meta.get(key).and_then(|value| Revision::from_bytes(&value));
            stored.map_or(-1, |(revision, _)| revision.main)
        };
        let finished = stored_revision(b"finishedCompactRev");
        let scheduled = stored_revision(b"scheduledCompactRev");
        let last = keys.last.max(log.last_main());
        let mut store = Store::restore(keys.index, last, finished, scheduled);

        let attached = keys.lessor.attached(Bound::Unbounded);
        store.restore_leases(attached.map(|(key, lease)| (&key[..], lease)));

        let cluster_version = stored_cluster_version(log);
        if let Some(version) = &cluster_version
            && parse_version(version) > parse_version(CLUSTER_VERSION)
        {
            return Err(BootError(format!(
                "invalid downgrade; server version is lower than determined cluster version: \
                 {CLUSTER_VERSION} < {version}"
            )));
        }

        Ok(RestoredState {
            store,
            auth: stored_auth(log)?,
            lessor: keys.lessor,
            members: stored_members(log)?,
            alarms: stored_alarms(log)?,
            cluster_version,
            image: None,
            scanned_bytes: keys.bytes,
            image_refused: None,
        })
    }
}

impl State {
    /// Marks the revisions of a finished compaction as dead again, unless a checkpoint has them.
    pub(crate) fn skip_finished_compaction(&mut self) {
        let log = &mut self.backend.log;

        self.store.skip_finished_compaction(&mut |revision| {
            log.mark_dead(revision.main, revision.sub);
        });
    }

    /// Replaces the state with that of a received snapshot, stored in `log`.
    pub(crate) fn replace(&mut self, log: RevisionLog, new: RestoredState) {
        let before = self.applied;
        let applied = Index(log.applied_index());
        assert!(applied >= before, "a snapshot of entry {applied} replaces entry {before}");

        self.applied = applied;
        self.applied_term = Term(log.term());
        self.backend = Backend::new(log, self.backend.reader().clone());
        self.store = new.store;
        self.lessor = new.lessor;
        self.members = new.members;
        let mut before = std::mem::replace(&mut self.auth, new.auth);
        self.auth.take_tokens(&mut before);
        self.alarms.raised = new.alarms;
        self.cluster_version = new.cluster_version;
    }
}

pub(crate) fn stored_cluster_version(log: &RevisionLog) -> Option<String> {
    let version = log.table(Table::Cluster).get(&b"clusterVersion"[..])?;
    Some(String::from_utf8_lossy(&version).into_owned())
}

pub(super) fn stored_alarms(log: &RevisionLog) -> Result<BTreeSet<(u64, i32)>, BootError> {
    let decode = |(key, _)| match pb::AlarmMember::decode(key) {
        Ok(alarm) => Ok((alarm.member_id, alarm.alarm)),
        Err(error) => Err(BootError(format!("stored alarm: {error}"))),
    };
    log.table(Table::Alarm).iter().map(decode).collect()
}

pub(super) fn stored_auth(log: &RevisionLog) -> Result<AuthStore, BootError> {
    let values = |table| log.table(table).iter().map(|(_, value)| value);
    let get = |key: &[u8]| log.table(Table::Auth).get(key);
    AuthStore::read(get, values(Table::AuthUsers), values(Table::AuthRoles)).map_err(BootError)
}

pub(crate) fn stored_members(log: &RevisionLog) -> Result<Members, BootError> {
    let mut members = Vec::new();
    for (_, json) in log.table(Table::Members).iter() {
        let member = Member::from_json(&json)
            .map_err(|error| BootError(format!("stored member: {error}")))?;
        members.push(member);
    }

    let removed = log.table(Table::MembersRemoved).iter();
    let removed = removed
        .filter_map(|(key, _)| u64::from_str_radix(std::str::from_utf8(&key).ok()?, 16).ok())
        .collect();
    Ok(Members::new(members, removed))
}

/// Rebuilds the key index and the leases: first all leases, then the revisions.
pub(crate) struct KeyLoader {
    index: KeyIndex,
    lessor: Lessor,
    /// Main revision that was read last.
    last: i64,
    /// Bytes of the revisions that were read.
    bytes: u64,
}

impl KeyLoader {
    pub(crate) fn new(config: &Config) -> KeyLoader {
        let lessor = Lessor::new(config.lease_ttl_min());
        KeyLoader { index: KeyIndex::new(), lessor, last: 1, bytes: 0 }
    }

    fn with_leases(log: &RevisionLog, config: &Config) -> Result<KeyLoader, BootError> {
        let mut keys = KeyLoader::new(config);
        for (_, value) in log.table(Table::Lease).iter() {
            keys.add_lease(value)?;
        }

        Ok(keys)
    }

    /// Loads the image of the revision `main`. The error says why it is unusable.
    fn load_image(
        &mut self,
        log: &RevisionLog,
        main: i64,
        image: &[u8],
    ) -> Result<(), &'static str> {
        // An empty store is at revision 1.
        let last = log.last_main().max(1);

        self.index = if log.dead_records_since_index() == Some(0) {
            index_image::decode(image, last, &mut self.lessor)?
        } else {
            // Records may have died since the image. Those are left out, and the rest must be all
            // that the log has up to `main`.
            let mut live_count = 0;
            let mut is_live = |revision: Revision| {
                let is_live = log.value_bytes(revision.main, revision.sub).is_some();
                live_count += usize::from(is_live);
                is_live
            };
            let index = index_image::decode_outdated(image, last, &mut self.lessor, &mut is_live)?;

            if live_count != log.scan_lengths((0, 0), main).count() {
                return Err("it lacks revisions of the log");
            }
            index
        };

        self.last = main;
        Ok(())
    }

    pub(crate) fn add_lease(&mut self, value: Bytes) -> Result<(), BootError> {
        let lease = leasepb::Lease::decode(value)
            .map_err(|error| BootError(format!("stored lease: {error}")))?;
        self.lessor.restore(lease.id, lease.ttl, lease.remaining_ttl);
        Ok(())
    }

    /// Adds a record to the index, and updates its key's lease. Records must come in order.
    pub(crate) fn add_revision(
        &mut self,
        revision: Revision,
        is_tombstone: bool,
        record: &Bytes,
    ) -> Result<(), BootError> {
        let kv = KeyValue::decode(record)
            .map_err(|error| BootError(format!("revision {revision}: {error}")))?;

        self.index.restore(&kv.key, revision, is_tombstone, kv.create_revision, kv.version);
        if is_tombstone {
            self.lessor.detach(&kv.key);
        } else {
            // The lease may be gone. Then the key was put again without it, or is about to be
            // deleted.
            self.lessor.attach(&kv.key, kv.lease);
        }

        self.last = revision.main;
        self.bytes += record.len() as u64;
        Ok(())
    }

    /// Adds the revisions after `image`, or all for `None`, up to the end of the log (`i64::MAX`).
    fn replay_log(&mut self, log: &RevisionLog, image: Option<i64>) -> Result<(), BootError> {
        let mut failed = None;
        let from = (image.map_or(0, |main| main + 1), 0);

        log.scan(from, i64::MAX, &mut |main, sub, is_tombstone, record| {
            let revision = Revision::new(main, sub);
            match self.add_revision(revision, is_tombstone, record) {
                Ok(()) => ControlFlow::Continue(()),
                Err(error) => {
                    failed = Some(error);
                    ControlFlow::Break(())
                }
            }
        })?;

        failed.map_or(Ok(()), Err)
    }
}
