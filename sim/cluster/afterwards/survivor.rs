//! One member of a cluster is left. It goes on alone with `--force-new-cluster`, and gets new companions, as etcd's runbook has it.

use std::rc::Rc;
use std::time::Duration;

use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::runtime::simulated::{self as world, Death};
use prost::Message;

use super::new_cluster::{Founding, begin, has_all, start_member, written};
use super::{LOOK_EVERY, PATIENCE, fail, is_due, visit, voters};
use crate::cluster::addresses::peer_url;
use crate::cluster::state::{State, state};

/// Time in which all that is written gets to the disks.
const SETTLES_FOR: Duration = Duration::from_secs(2);
/// So often the new cluster is asked to take a member.
const TRIES: usize = 100;

pub async fn go_on_alone(state: &Rc<State>, visitor: usize) {
    let members = voters(state);
    let is_followed = state.raft.borrow().lost_at.is_none();
    if !is_due(&state.options, 8, 4) || !is_followed || members.len() < 3 {
        return;
    }
    madsim::time::sleep(SETTLES_FOR).await;
    let place = |host: &usize| state.members.borrow()[*host].place;
    let Some(survivor) = members.iter().copied().max_by_key(place) else { return };
    state.is_over.set(true);
    let revision = state.raft.borrow().model.revision;
    for host in 0..visitor {
        world::kill(host, Death::Power, state.options.seed);
    }
    let mut hosts = vec![survivor];
    let alone = Founding { token: "sim", hosts: &hosts, is_joined: false };
    start_member(state, survivor, alone, &["--force-new-cluster"]);
    visit(visitor, move || has_everything(survivor, revision)).await;
    world::kill(survivor, Death::Process, 0);
    start_member(state, survivor, alone, &[]);
    for host in members.into_iter().filter(|host| *host != survivor).take(2) {
        visit(visitor, move || add(survivor, host)).await;
        if state.has_failed() {
            return;
        }
        hosts.push(host);
        begin(state, host, Founding { token: "sim", hosts: &hosts, is_joined: true });
        visit(visitor, move || has_everything(host, revision)).await;
    }
}

async fn has_everything(host: usize, revision: i64) {
    let Some(channel) = written(host, "survived").await else { return };
    if let Err(failure) = has_all(&channel, revision, 0).await {
        state().fail(failure);
    }
}

/// Adds a member on this machine to the cluster.
async fn add(survivor: usize, host: usize) {
    let Some(channel) = written(survivor, "alone").await else { return };
    let peer_ur_ls = vec![peer_url(host)];
    let add = pb::MemberAddRequest { peer_ur_ls, is_learner: false }.encode_to_vec();
    let mut answer = None;
    for _ in 0..TRIES {
        let asked = channel.call(Method::MemberAdd, add.clone().into(), PATIENCE, false).await;
        if asked.is_ok() {
            return;
        }
        // (A member that has just joined counts a little later.)
        answer = Some(asked);
        madsim::time::sleep(LOOK_EVERY).await;
    }
    fail("Who goes on alone gets new companions.", format!("n{}: {answer:?}", host + 1));
}
