//! The state as rows of text, which the simulator compares with its model.
//!
//! Each part destructures its type without `..`. A new field therefore does not compile until it
//! has a row, or a reason why members may differ in it.

use std::collections::BTreeMap;

use norn_proto::leasepb;
use norn_storage::revlog::Table;
use prost::Message as _;

use super::State;
use super::alarms::Alarms;
use crate::Reader;

impl<R: Reader> State<R> {
    pub(crate) fn rows(&self) -> BTreeMap<String, String> {
        let State {
            backend,
            store,
            lessor,
            members,
            auth,
            // The others count since the start of this member.
            alarms: Alarms { raised, counts: _, proposed: _ },
            applied,
            applied_term,
            cluster_version,
            // These identify the member, its log and its start.
            id: _,
            cluster_id: _,
            log_id: _,
            replay_until: _,
        } = self;
        let mut rows = BTreeMap::new();
        let mut add = |name: String, value: String| drop(rows.insert(name, value));
        add("applied".into(), format!("{} in term {}", applied.0, applied_term.0));
        add("cluster version".into(), format!("{cluster_version:?}"));
        add("storage version".into(), format!("{:?}", self.storage_version()));
        add("downgrade".into(), format!("{:?}", self.downgrade_target()));
        raised.iter().for_each(|(id, kind)| add(format!("alarm {kind} of {id:x}"), String::new()));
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
        members.rows(&mut add);
        auth.rows(&mut add);
        rows
    }
}
