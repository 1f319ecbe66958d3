//! Inspection of a node, for status pages and tests.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{KeyRange, KvHash, Store};
use norn_raft::{NodeId, RawNode};

use crate::calls::state_hash;
use crate::encoding::wire::Header;
use crate::members::Members;
use crate::peers::filter::{LogOrigin, log_origin, needs_bootstrap_check};
use crate::peers::health::Condition;
use crate::reconfiguration::join::{JoinRefusal, JoinStep, Leader};
use crate::reconfiguration::publish::members_in_log;
use crate::state::State;
use crate::state::lessor::Lessor;
use crate::turn::counters::Counters;
use crate::turn::dropped::DropReason;
use crate::watch::watchers::Watchers;
use crate::{Config, Credentials, Error, JoinRequest, JournalEvent, Node, Time};

/// Accessors that do not affect the node's behaviour.
impl Node {
    pub fn id(&self) -> u64 {
        self.state.id.0
    }

    /// Whether the node has failed permanently.
    pub fn has_failed(&self) -> bool {
        self.turn.is_failed
    }

    pub fn cluster_id(&self) -> u64 {
        self.state.cluster_id
    }

    pub fn config(&self) -> &Config {
        &self.turn.config
    }

    pub fn now(&self) -> Time {
        self.turn.now
    }

    pub fn raft(&self) -> &RawNode {
        &self.log.raft
    }

    /// The record of the applied entries' terms.
    pub fn terms(&self) -> &crate::Terms {
        &self.state.terms
    }

    pub fn store(&self) -> &Store {
        &self.state.store
    }

    /// Computes the hash of all keys at a revision synchronously; 0 means the current revision.
    /// Only for callers that keep no client waiting. The errors are those of HashKV.
    pub fn hash(&self, revision: i64) -> Result<KvHash, Error> {
        let mut scan = match self.state.store.hash(revision).map_err(Error::from_infallible)? {
            Ok(known) => return Ok(known),
            Err(scan) => scan,
        };

        let State { store, backend, .. } = &self.state;
        loop {
            // A step has no limit on its records, but may still stop at a page cache miss.
            if let Some(hash) = scan.step(store.index(), backend, usize::MAX)? {
                return Ok(hash);
            }
        }
    }

    pub fn lessor(&self) -> &Lessor {
        &self.state.lessor
    }

    /// The members, including names and URLs from unapplied entries. Initial members use this to
    /// tell whether one of them has run before: after a restart, that may only show in entries not
    /// yet known to be committed.
    pub fn members_in_log(&self) -> Members {
        members_in_log(&self.state, &self.log.raft)
    }

    /// Whether the other initial members must confirm that this member is new, because its log has
    /// only the bootstrap entries.
    pub fn needs_bootstrap_check(&self) -> bool {
        needs_bootstrap_check(&self.turn, &self.log.raft, &self.state)
    }

    /// What has created the log. `None` once a leader has written to it.
    pub fn log_origin(&self) -> Option<LogOrigin> {
        log_origin(&self.log.raft)
    }

    /// Whether a member of another cluster with the same ID has recently sent messages.
    pub fn has_met_other_log(&self) -> bool {
        let is_recent = |reason| self.turn.drops.is_recent(reason, self.turn.now);
        is_recent(DropReason::OtherLog) || is_recent(DropReason::NeverAdded)
    }

    /// Whether this member leads, and a follower has recently shown other committed entries.
    pub fn is_contradicted_by_follower(&self) -> bool {
        self.is_leader() && self.turn.drops.is_recent(DropReason::BeyondLog, self.turn.now)
    }

    /// What [`crate::NodeInput::Join`] would do now.
    ///
    /// # Errors
    /// The request would change nothing.
    pub fn join_step(&self, request: &JoinRequest) -> Result<JoinStep, JoinRefusal> {
        Leader::of(&self.turn, &self.log.raft, &self.state, &self.liveness).decide(request)
    }

    /// Number of members that were replaced since startup, because they had lost their data.
    pub fn member_replacements(&self) -> u64 {
        self.membership.changes.replacements
    }

    /// Whether requests arrive at a rate that a snapshot transfer must leave CPU time for.
    pub fn is_under_load(&self) -> bool {
        self.turn.request_rate.is_under_load(self.turn.now)
    }

    pub fn members(&self) -> &Members {
        &self.state.members
    }

    pub fn watchers(&self) -> &Watchers {
        &self.watchers
    }

    /// Activations minus deactivations of each alarm since startup, by member and type.
    pub fn alarm_counts(&self) -> impl Iterator<Item = ((u64, i32), i64)> + '_ {
        self.state.alarms.counts.iter().map(|(alarm, count)| (*alarm, *count))
    }

    pub fn is_auth_enabled(&self) -> bool {
        self.state.auth.is_enabled()
    }

    /// The user that credentials name, for reports. This does not authorize anything: the
    /// credentials may have expired.
    pub fn user_name<'a>(&'a self, credentials: &'a Credentials) -> Option<&'a str> {
        match credentials {
            Credentials::None | Credentials::Server => None,
            Credentials::Token(token) => self.state.auth.tokens().owner(token),
            Credentials::Jwt { user, .. } | Credentials::Name(user) => Some(user),
        }
    }

    /// Makes the node record what it proposes and applies. The host must then call
    /// [`Node::take_journal`] after each turn.
    pub fn enable_journal(&mut self) {
        self.turn.journal.is_enabled = true;
    }

    /// The events since the last call, in order.
    pub fn take_journal(&mut self) -> Vec<JournalEvent> {
        std::mem::take(&mut self.turn.journal.events)
    }

    /// Revision of the user store: 1, plus the number of changes to users, roles and permissions.
    pub fn auth_revision(&self) -> u64 {
        self.state.auth.revision()
    }

    pub fn alarms(&self) -> impl Iterator<Item = (u64, i32)> + '_ {
        self.state.alarms.raised.iter().copied()
    }

    pub fn counters(&self) -> &Counters {
        &self.turn.counters
    }

    pub fn applied(&self) -> u64 {
        self.state.applied.0
    }

    pub fn applied_term(&self) -> u64 {
        self.state.applied_term.0
    }

    pub fn cluster_version(&self) -> Option<&str> {
        self.state.cluster_version.as_deref()
    }

    pub fn storage_version(&self) -> Option<String> {
        self.state.storage_version()
    }

    /// The target version of the downgrade, if one is enabled.
    pub fn downgrade_target(&self) -> Option<String> {
        self.state.downgrade_target()
    }

    /// The Downgrade response: a header and the current cluster version.
    pub fn downgrade_reply(&self) -> Bytes {
        self.state.downgrade_reply()
    }

    /// Checksums of the stored leases, alarms, users, roles and members, with the applied index at
    /// which they were taken. Members that have applied the same entries have the same checksums.
    pub fn table_hashes(&self) -> (u64, Vec<(&'static str, u32)>) {
        let backend = &self.state.backend;
        (backend.log.applied_index(), state_hash::table_checksums(backend))
    }

    /// Users with the names of their roles.
    pub fn users(&self) -> impl Iterator<Item = (&str, &[String])> {
        let auth = &self.state.auth;
        auth.users().map(|name| (name.as_str(), auth.user_roles(name).unwrap_or_default()))
    }

    /// Roles with their permissions.
    pub fn roles(&self) -> impl Iterator<Item = (&str, Vec<norn_proto::authpb::Permission>)> {
        let auth = &self.state.auth;
        auth.roles().map(|name| (name.as_str(), auth.permissions(name).unwrap_or_default()))
    }

    /// The header of every reply: cluster, member, revision and term.
    pub fn header(&self) -> Header {
        self.state.header()
    }

    /// Whether a restart would know every membership change that this node has applied.
    pub fn is_membership_durable(&self) -> bool {
        self.log.work.is_membership_durable()
    }

    /// The newest commit index that was synced since startup. 0 if there is none.
    pub fn durable_commit(&self) -> u64 {
        self.log.work.durable_commit()
    }

    /// Numbers of leader changes since startup, by the reason that this member saw.
    pub fn leader_changes_by_reason(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.failover.counts()
    }

    /// Whether this member is neither slow, stalled, full nor repairing its store.
    pub fn is_healthy(&self) -> bool {
        self.health.condition == Condition::Healthy
    }

    /// Whether this member keeps up with the cluster. If not, it rejects requests that need the
    /// log, and the host should end its watch streams, so that clients move to another member.
    pub fn serves_clients(&self) -> bool {
        self.health.serves_clients(&self.turn)
    }

    /// False if this member's disk has stalled for seconds, or its WAL waits for space. Unlike
    /// [`Node::serves_clients`], this is also false if no other member can commit either.
    pub fn can_write(&self) -> bool {
        self.health.can_write(&self.turn, &self.log)
    }

    /// Whether a write has just failed for lack of disk space.
    pub fn lacks_disk_space(&self) -> bool {
        self.health.disk.lacks_space(&self.turn)
    }

    /// Whether the host should give up exported files, so that writes get their space.
    pub fn needs_space_of_exports(&self) -> bool {
        self.lacks_disk_space() || self.health.space.is_out()
    }

    /// Milliseconds for which the disk has stalled a write or committed entries.
    pub fn disk_stall_ms(&self) -> u64 {
        u64::from(self.health.disk.stall_ticks()) * self.turn.config.tick_ms
    }

    /// Bytes on disk, and how many of them are in use.
    pub fn db_bytes(&self) -> (u64, u64) {
        self.state.db_bytes()
    }

    /// The number of revisions in the index, and the number that the disk has to keep. They differ
    /// only during a compaction.
    pub fn revision_counts(&self) -> (u64, u64) {
        let mut indexed = 0;
        self.state.store.index().visit_histories(&KeyRange::all(), |_, history| {
            indexed += history.revisions().count() as u64;
            ControlFlow::Continue(())
        });

        (indexed, self.state.backend.log.live_revisions())
    }

    /// Number of large responses that the host is reading in chunks.
    pub fn large_read_count(&self) -> usize {
        self.large_reads.reader_count()
    }

    /// The replicated state and everything that is derived from it, as text by name. Members that
    /// have applied the same entries have the same rows, except for a raised lease TTL. It reads no
    /// values, and takes time in proportion to the number of revisions. The format is not stable.
    pub fn state_rows(&self) -> BTreeMap<String, String> {
        self.state.rows()
    }

    /// The current key counts of the prefixes that have come near their key limit. A prefix is
    /// listed once it has reached half of its limit, or a request would bring it there. If there
    /// are many such prefixes, only those closest to their limits are kept.
    pub fn prefix_usage(&self) -> Vec<crate::PrefixUsage> {
        self.calls.key_limits.usage(self.state.store.index())
    }

    /// The limits in force, each with whether some key may match its pattern.
    pub fn key_limits(&self) -> Vec<(crate::KeyLimit, bool)> {
        self.calls.key_limits.in_force(self.state.store.index())
    }

    /// Number of requests that were rejected for a [`KeyLimit`](crate::KeyLimit).
    pub fn key_limit_rejections(&self) -> u64 {
        self.calls.key_limits.rejections
    }

    /// Number of times that the WAL could not be read for a member that lags. The node goes on, so
    /// its host should [verify](Self::scrub_targets) the files.
    pub fn wal_read_errors(&self) -> u64 {
        self.catch_up.read_errors
    }

    /// Number of entries that this member has read from its WAL for others.
    pub fn entries_sent_from_wal(&self) -> u64 {
        self.catch_up.entries_sent
    }

    /// Number of running and queued exports.
    pub fn export_count(&self) -> usize {
        self.snapshots.exports.len()
    }

    /// Whether a snapshot from a leader is waiting to be installed.
    pub fn is_installing_snapshot(&self) -> bool {
        !self.snapshots.received.waiting.is_empty()
    }

    pub fn proposals_pending(&self) -> usize {
        self.calls.proposals.len()
    }

    /// When the live connection to the member `id` was established.
    pub fn active_since(&self, id: u64) -> Option<Time> {
        self.liveness.peers.get(&NodeId(id))?.active_since
    }

    /// The major and minor version that the member `id` runs. `None` if it is not known.
    pub fn version_of(&self, id: u64) -> Option<(u64, u64)> {
        self.liveness.peers.get(&NodeId(id))?.version
    }

    /// Whether a leader is known.
    pub fn has_leader(&self) -> bool {
        self.log.has_leader()
    }

    /// Whether a message from this peer has arrived within an election timeout.
    pub fn has_heard(&self, id: u64) -> bool {
        self.liveness.has_heard(&self.turn, NodeId(id), self.turn.config.election_ms())
    }

    /// The leader, if it is this member or was heard within an election timeout. A learner never
    /// campaigns, so it would remember its last leader forever.
    pub fn live_leader(&self) -> Option<u64> {
        let leader = self.log.raft.leader();

        (self.has_heard(leader.0) || self.is_leader()).then_some(leader.0)
    }

    pub fn is_leader(&self) -> bool {
        self.log.raft.is_leader()
    }

    pub fn is_learner(&self) -> bool {
        self.state.is_learner()
    }
}
