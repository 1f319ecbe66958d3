//! One member survives. It restarts with `--force-new-cluster`, and new members are added, as in
//! etcd's disaster recovery guide.

use std::rc::Rc;
use std::time::Duration;

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, CrashKind};

use super::new_cluster::{
    InitialCluster, abandon_old_cluster, call_with_retries, check_matches_old_cluster,
    check_writable, read_all,
};
use super::rebuild_faults::{RebuildFaults, crash};
use crate::cluster_tier::addresses::peer_url;
use crate::cluster_tier::state::State;
use crate::run_plan::focus::Focus;

/// Time until the operator acts. Meanwhile everything that the survivor has applied becomes
/// durable.
const OPERATOR_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn force_new_cluster(state: &Rc<State>, rng: &mut Rng, client_host: usize) {
    let is_followed = state.raft.borrow().lost_at.is_none();
    if !state.options.has_part("survivor", 8, &[Focus::Membership])
        || !is_followed
        || state.options.machines() < 3
    {
        return;
    }

    // The survivor is a healthy voter, whose revision the model knows.
    let with_revision = |host: usize| {
        let member = &state.members.borrow()[host];
        let (applied, ..) = member.place.filter(|_| !member.may_end && !member.is_rotten)?;
        Some((host, state.raft.borrow().model.at_index.get(&applied)?.0))
    };
    let candidates: Vec<_> = state.running_voters().into_iter().filter_map(with_revision).collect();
    if candidates.is_empty() {
        return;
    }
    let (survivor, revision) = *rng.pick(&candidates);

    abandon_old_cluster(state, rng, client_host);
    let lost: Vec<usize> = (0..state.options.machines()).filter(|host| *host != survivor).collect();
    for host in &lost {
        crash(*host, CrashKind::Power, rng);
        world::replace_disk(*host);
    }

    madsim::time::sleep(OPERATOR_DELAY).await;
    if let Err(failure) = rebuild(rng, [survivor, lost[0], lost[1]], revision).await {
        state.fail(failure);
    }
}

/// `hosts`: the survivor and the machines of the new members. `revision`: one that it had applied.
async fn rebuild(rng: &mut Rng, hosts: [usize; 3], revision: i64) -> CheckResult {
    let faults = RebuildFaults::begin(rng);
    let [survivor, second, third] = hosts;
    let command_line = |count: usize| {
        let bootstrap =
            InitialCluster { token: "sim", hosts: &hosts[..count], is_joined: count > 1 };
        bootstrap.command_line(hosts[count - 1])
    };

    // 1. The survivor forces a new cluster.
    crash(survivor, CrashKind::Power, rng);
    faults.interrupt_starts(survivor);
    faults.run(survivor, [command_line(1), vec!["--force-new-cluster".to_owned()]].concat());
    check_writable(survivor, "forced").await?;

    // 2. It must also work after a restart without the flag.
    crash(survivor, CrashKind::Power, rng);
    faults.run(survivor, command_line(1));
    check_writable(survivor, "alone").await?;

    // 3. A second voter would be needed for the quorum before it runs, so it begins as a learner.
    let learner_id = add_member(survivor, second, true).await?;
    let promote = pb::MemberPromoteRequest { id: learner_id };
    faults.run(second, command_line(2));
    let promote_at = |host| {
        let expected = Some(Error::MemberNotLearner);
        call_with_retries::<()>(host, Method::MemberPromote, &promote, expected)
    };
    // If the response was lost, the promoted member may lead by now. A follower forwards only a
    // token to it, not the user of a client certificate.
    match promote_at(survivor).await {
        Err(failure) if failure.detail.contains(&Error::UserEmpty.to_string()) => {
            promote_at(second).await?
        }
        result => result?,
    };

    // 4. The third member joins as a voter.
    add_member(survivor, third, false).await?;
    faults.run(third, command_line(3));

    for host in hosts {
        // The last entries of the old cluster may have compacted this revision.
        if let Some(all) = read_all(host, revision).await? {
            check_matches_old_cluster(host, revision, &all)?;
        }
    }
    faults.check().await
}

/// Adds a member on this machine to the cluster. Returns its id.
async fn add_member(survivor: usize, host: usize, is_learner: bool) -> Result<u64, Failure> {
    let add = pb::MemberAddRequest { peer_ur_ls: vec![peer_url(host)], is_learner };
    // If an attempt has timed out and taken effect, its retries get one of several errors.
    let result =
        call_with_retries::<()>(survivor, Method::MemberAdd, &add, Some(Error::PeerUrlExists))
            .await;

    let list = pb::MemberListRequest { linearizable: true };
    let list: pb::MemberListResponse =
        call_with_retries(survivor, Method::MemberList, &list, None).await?.unwrap_or_default();
    let added = list.members.iter().find(|member| member.peer_ur_ls == add.peer_ur_ls);
    let missing =
        || Failure::new("Members can join a forced new cluster.", format!("{result:?}\n{list:?}"));
    added.map(|member| member.id).ok_or_else(missing)
}
