//! The state as rows of text, which the simulator compares with its model.
//!
//! Each part destructures its type without `..`. A new field therefore does not compile until it
//! has a row, or a reason why members may differ in it.

use std::collections::{BTreeMap, BTreeSet};

use norn_proto::leasepb;
use norn_storage::revlog::Table;
use prost::Message as _;

use super::State;
use super::alarms::Alarms;
use super::restored::{stored_alarms, stored_auth, stored_cluster_version, stored_members};
use crate::auth::AuthStore;
use crate::error::boot::BootError;
use crate::members::Members;

impl State {
    /// A description of each part of the replicated state, by name.
    pub(crate) fn rows(&self) -> BTreeMap<String, String> {
        let State {
            backend,
            store,
            lessor,
            members,
            auth,
            // The ignored fields only cover the time since this member started.
            alarms: Alarms { raised, counts: _, proposed: _ },
            applied,
            applied_term,
            cluster_version,
            // These identify the member, its log and its start.
            id: _,
            cluster_id: _,
            log_id: _,
            terms: _,
            replay_until: _,
        } = self;

        let mut rows = BTreeMap::new();
        let mut add = |name: String, value: String| {
            rows.insert(name, value);
        };
        add("applied".into(), format!("{} in term {}", applied.0, applied_term.0));
        add("storage version".into(), format!("{:?}", self.storage_version()));
        add("downgrade".into(), format!("{:?}", self.downgrade_target()));

        let mut checkpoints = BTreeMap::new();
        for (key, row) in backend.log.table(Table::Lease).iter() {
            let leasepb::Lease { id, ttl, remaining_ttl } =
                leasepb::Lease::decode(row).unwrap_or_default();
            let name = key.first_chunk().map_or(0, |id| i64::from_be_bytes(*id));
            add(format!("stored lease {name}"), format!("{id}: {remaining_ttl} of {ttl} s"));
            checkpoints.insert(id, remaining_ttl);
        }

        store.rows(&mut add);
        lessor.rows(&checkpoints, &mut add);

        // A row that a restart would change is added a second time.
        let log = &backend.log;
        let read = || Ok((stored_members(log)?, stored_auth(log)?, stored_alarms(log)?));
        let (stored_members, stored_auth, stored_alarms) = match read() {
            Ok(stored) => stored,
            Err(BootError(reason)) => return BTreeMap::from([("stored tables".into(), reason)]),
        };

        let live = table_rows(members, auth, raised, cluster_version.as_deref());
        let stored_version = stored_cluster_version(log);
        let stored =
            table_rows(&stored_members, &stored_auth, &stored_alarms, stored_version.as_deref());
        for name in live.keys().chain(stored.keys()) {
            if live.get(name) != stored.get(name) {
                add(format!("{name}, after a restart"), format!("{:?}", stored.get(name)));
            }
        }

        rows.extend(live);
        rows
    }
}

/// The rows of the parts that are both in memory and in the tables of the revision log.
fn table_rows(
    members: &Members,
    auth: &AuthStore,
    alarms: &BTreeSet<(u64, i32)>,
    cluster_version: Option<&str>,
) -> BTreeMap<String, String> {
    let mut rows = BTreeMap::new();
    let mut add = |name: String, value: String| {
        rows.insert(name, value);
    };

    add("cluster version".into(), format!("{cluster_version:?}"));
    for (id, kind) in alarms {
        add(format!("alarm {kind} of {id:x}"), String::new());
    }
    members.rows(&mut add);
    auth.rows(&mut add);
    rows
}
