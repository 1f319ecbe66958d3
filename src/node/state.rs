//! The replicated state: the result of applying committed entries, identical on every member.

pub(crate) mod alarms;
mod authorization;
pub(crate) mod buckets;
mod downgrade;
pub(crate) mod index_image;
pub(crate) mod lessor;
pub(crate) mod log_id;
pub(crate) mod restored;
mod rows;
pub(crate) mod terms;

use norn_mvcc::Store;
use norn_raft::{ConfState, Index, NodeId, Snapshot, Term};

use crate::auth::AuthStore;
use crate::backend::{Backend, ReadView};
use crate::encoding::wire::Header;
use crate::log::writes::WriteQueues;
use crate::members::Members;
use crate::state::alarms::Alarms;
use crate::state::lessor::Lessor;
use crate::state::log_id::LogId;
use crate::state::restored::RestoredState;
use crate::state::terms::Terms;
use crate::turn::Turn;

/// The state of a member, as of the entry `applied`.
pub(crate) struct State {
    pub(crate) id: NodeId,
    pub(crate) cluster_id: u64,
    pub(crate) log_id: LogId,
    pub(crate) terms: Terms,
    pub(crate) backend: Backend,
    pub(crate) store: Store,
    pub(crate) lessor: Lessor,
    pub(crate) members: Members,
    pub(crate) auth: AuthStore,
    pub(crate) alarms: Alarms,
    pub(crate) applied: Index,
    pub(crate) applied_term: Term,
    /// Version of the cluster, as `X.Y.0`. `None` until it is decided.
    pub(crate) cluster_version: Option<String>,
    /// The commit index at startup. Entries up to it are replayed, and no client waits for them.
    pub(crate) replay_until: Index,
}

impl State {
    /// Assembles the state from `backend` and the in-memory data restored from it.
    pub(crate) fn new(
        id: NodeId,
        cluster_id: u64,
        backend: Backend,
        restored: RestoredState,
        replay_until: Index,
    ) -> State {
        State {
            id,
            cluster_id,
            log_id: LogId::default(),
            terms: Terms::default(),
            applied: Index(backend.log.applied_index()),
            applied_term: Term(backend.log.term()),
            backend,
            store: restored.store,
            lessor: restored.lessor,
            members: restored.members,
            auth: restored.auth,
            alarms: Alarms::new(restored.alarms),
            cluster_version: restored.cluster_version,
            replay_until,
        }
    }

    /// The header of every reply: cluster, member, revision and term.
    pub(crate) fn header(&self) -> Header {
        Header {
            cluster_id: self.cluster_id,
            member_id: self.id.0,
            revision: self.store.current(),
            raft_term: self.applied_term.0,
        }
    }

    pub(crate) fn header_at(&self, revision: i64) -> Header {
        Header { revision, ..self.header() }
    }

    /// The keys at the present revision, for reading.
    pub(crate) fn view(&self) -> ReadView<'_> {
        ReadView { header: self.header(), store: &self.store, values: &self.backend }
    }

    /// Bytes on disk, and how many of them are in use.
    pub(crate) fn db_bytes(&self) -> (u64, u64) {
        (self.backend.log.size_on_disk(), self.backend.log.size_in_use())
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.members.member(self.id.0).is_some_and(|member| member.is_learner)
    }

    /// Stores the last request's changes to the auth tables.
    pub(crate) fn store_auth_changes(&mut self) {
        for (table, key, value) in self.auth.take_rows() {
            match value {
                Some(value) => self.backend.set(table, key, value),
                None => self.backend.unset(table, key),
            }
        }
    }

    /// Appends everything applied so far to the revision log as one batch.
    pub(crate) fn commit(&mut self, turn: &Turn, work: &mut WriteQueues) {
        let has_applied = std::mem::take(&mut work.has_applied);
        if !has_applied || turn.is_failed {
            return;
        }

        let index = self.applied.0;
        let term = self.applied_term.0;
        work.next_bulk.add_applied(|ops| self.backend.commit(index, term, ops));
    }

    /// A raft snapshot of the current state. Its data is the v2 store tree, the old form of the
    /// membership, for etcd 3.6 members.
    pub(crate) fn snapshot(&self, conf_state: ConfState) -> Snapshot {
        let mut json = self.members.v2_store_json(self.cluster_version.as_deref());
        self.log_id.add_to_snapshot_data(&mut json);
        self.terms.add_to_json(&mut json);

        Snapshot { data: json.into(), index: self.applied, term: self.applied_term, conf_state }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn threads_can_share_a_view() {
        fn assert_send_sync<T: Send + Sync>() {}
        assert_send_sync::<ReadView<'_>>();
    }
}
