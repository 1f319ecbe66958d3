//! A cluster is replaced by another one at the same addresses.

use std::rc::Rc;
use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::runtime::simulated::{self as world, Death};
use prost::Message;

use super::new_cluster::{Founding, begin, written};
use super::{PATIENCE, fail, is_due, visit, write};
use crate::cluster::state::State;

/// Time in which the members of a new cluster compare their data a few times.
const COMPARES_FOR: Duration = Duration::from_secs(4);

/// A cluster is replaced in place: two members of the next one are there, and meet the last member of the old one at the address of their
/// third. Both clusters are new, because the members that ran until now have compacted what could be compared. Nothing is judged after this.
pub async fn replace_in_place(state: &Rc<State>, visitor: usize) {
    if !is_due(&state.options, 4, 1) || state.options.nodes != 3 {
        return;
    }
    state.is_over.set(true);
    for host in 0..visitor {
        world::kill(host, Death::Process, 0);
    }
    (0..3).for_each(|host| begin(state, host, Founding::of_three("old")));
    visit(visitor, || async {
        written(0, "old").await;
    })
    .await;
    for host in 0..2 {
        world::kill(host, Death::Process, 0);
        begin(state, host, Founding::of_three("next"));
    }
    visit(visitor, || async {
        let Some(channel) = written(0, "next").await else { return };
        madsim::time::sleep(COMPARES_FOR).await;
        let list = pb::AlarmRequest::default().encode_to_vec().into();
        let alarms = channel.call(Method::Alarm, list, PATIENCE, false).await;
        let alarms = alarms.map(|answer| pb::AlarmResponse::decode(answer).expect("alarms").alarms);
        let written = write(&channel, "more").await;
        if !matches!(&alarms, Ok(alarms) if alarms.is_empty()) || written.is_err() {
            let detail = format!("alarms: {alarms:?}; a write: {written:?}");
            fail("A cluster counts its own members' answers only.", detail);
        }
    })
    .await;
}
