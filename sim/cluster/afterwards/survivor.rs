//! One member survives. It restarts with `--force-new-cluster`, and new members are added, as in
//! etcd's disaster recovery guide.

use std::rc::Rc;
use std::time::Duration;

use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::runtime::simulated::{self as world, Death};

use super::new_cluster::{Founding, give_up_the_old, insist, is_as_before, read_all, written};
use super::troubles::{Troubles, crash};
use super::{is_due, voters};
use crate::cluster::addresses::peer_url;
use crate::cluster::state::State;
use crate::rng::Rng;
use crate::tracing::history::{Failure, Verdict};

/// Time until the operator acts. Meanwhile everything that the survivor has applied becomes
/// durable.
const ALONE_FOR: Duration = Duration::from_secs(5);

pub async fn go_on_alone(state: &Rc<State>, rng: &mut Rng, visitor: usize) {
    let is_followed = state.raft.borrow().lost_at.is_none();
    if !is_due(&state.options, 8, 4) || !is_followed || state.options.machines() < 3 {
        return;
    }
    let with_revision = |host: usize| {
        let member = &state.members.borrow()[host];
        let (applied, ..) = member.place.filter(|_| !member.may_end && !member.is_rotten)?;
        Some((host, state.raft.borrow().model.at_index.get(&applied)?.0))
    };
    let fit: Vec<_> = voters(state).into_iter().filter_map(with_revision).collect();
    if fit.is_empty() {
        return;
    }
    let (survivor, revision) = *rng.pick(&fit);
    give_up_the_old(state, rng, visitor);
    let lost: Vec<usize> = (0..state.options.machines()).filter(|host| *host != survivor).collect();
    for host in &lost {
        crash(*host, Death::Power, rng);
        world::replace_disk(*host);
    }
    madsim::time::sleep(ALONE_FOR).await;
    if let Err(failure) = rebuild(rng, [survivor, lost[0], lost[1]], revision).await {
        state.fail(failure);
    }
}

/// `hosts`: the survivor and the machines of the new members. `revision`: one that it had applied.
async fn rebuild(rng: &mut Rng, hosts: [usize; 3], revision: i64) -> Verdict {
    let (troubles, [survivor, second, third]) = (Troubles::begin(rng), hosts);
    let command_line = |count: usize| {
        let founding = Founding { token: "sim", hosts: &hosts[..count], is_joined: count > 1 };
        founding.command_line(hosts[count - 1])
    };
    crash(survivor, Death::Power, rng);
    troubles.interrupt_starts(survivor);
    troubles.run(survivor, [command_line(1), vec!["--force-new-cluster".to_owned()]].concat());
    written(survivor, "forced").await?;
    crash(survivor, Death::Power, rng);
    troubles.run(survivor, command_line(1));
    written(survivor, "alone").await?;
    // A second voter would be needed for the quorum before it runs, so it begins as a learner.
    let promote = pb::MemberPromoteRequest { id: add(survivor, second, true).await? };
    troubles.run(second, command_line(2));
    insist::<()>(survivor, Method::MemberPromote, &promote, Some(Error::MemberNotLearner)).await?;
    add(survivor, third, false).await?;
    troubles.run(third, command_line(3));
    for host in hosts {
        // The last entries of the old cluster may have compacted this revision.
        if let Some(all) = read_all(host, revision).await? {
            is_as_before(host, revision, &all)?;
        }
    }
    troubles.check().await
}

/// Adds a member on this machine to the cluster. Returns its id.
async fn add(survivor: usize, host: usize, is_learner: bool) -> Result<u64, Failure> {
    let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(host)], is_learner };
    insist::<()>(survivor, Method::MemberAdd, &add, Some(Error::PeerUrlExists)).await?;
    let list = pb::MemberListRequest { linearizable: true };
    let list: pb::MemberListResponse =
        insist(survivor, Method::MemberList, &list, None).await?.unwrap_or_default();
    let added = list.members.iter().find(|member| member.peer_ur_ls == add.peer_ur_ls);
    let missing = || Failure::new("Who goes on alone gets new companions.", format!("{list:?}"));
    added.map(|member| member.id).ok_or_else(missing)
}
