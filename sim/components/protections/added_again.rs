//! A start script finds no `member/snap/db`, so it removes the member, adds it again, and starts it
//! on its old directory. The member must join and keep its old files, whenever it crashes.

use std::time::Duration;

use madsim::time::sleep;
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_node::{Config, Method};
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::net::address;
use norn_server::platform::runtime::simulated::{self as world, Host};
use norn_storage::DiskRead as _;

use super::Episode;
use super::cluster::{Cluster, POLL_INTERVAL, Retention};
use crate::components::protocols::Check;

pub(super) const EPISODE: Episode = Episode {
    name: "added again",
    invariant: "A member that is removed and added again joins, and keeps its old files.",
    run: |rng, steps| Box::pin(run(rng, steps)),
};

const MEMBERS: usize = 3;
const SURVIVOR: Host = 0;
const REPLACED: Host = 2;
/// The syncs from the start of the removed member to its first one with the new ID.
const SYNCS_MAX: u64 = 40;

async fn run(rng: Rng, steps: Steps) -> Check {
    let mut cluster = Cluster::begin(rng, steps, MEMBERS, Retention::All);
    (0..MEMBERS).for_each(|host| cluster.start(host));
    cluster.put(REPLACED, "key", "value").await?;

    // A member that still runs applies its own removal, and exits.
    let is_stopped_first = cluster.rng.chance_permille(700);
    if is_stopped_first {
        cluster.crash(REPLACED);
    }
    remove(&cluster).await?;
    cluster.crash(REPLACED);
    add(&cluster).await?;

    cluster.add_flag(REPLACED, "--initial-cluster-state=existing");
    if cluster.keeps_next_step() {
        crash_at_a_sync(&mut cluster).await;
    }
    cluster.start(REPLACED);

    let has_key = async || (cluster.get(REPLACED, "key").await? == "value").then_some(());
    cluster.until("the member joins", has_key).await?;
    check_old_files()
}

async fn remove(cluster: &Cluster) -> Check {
    let id = cluster.observations.borrow().member_ids[REPLACED];

    let is_removed = async || {
        let _ = cluster
            .call::<()>(SURVIVOR, Method::MemberRemove, &pb::MemberRemoveRequest { id })
            .await;
        (count_members(cluster).await? < MEMBERS).then_some(())
    };
    cluster.until("the member is removed", is_removed).await
}

async fn add(cluster: &Cluster) -> Check {
    let peer_ur_ls = vec![format!("http://{}:2380", address(REPLACED))];
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner: false };

    let is_added = async || {
        let _ = cluster.call::<()>(SURVIVOR, Method::MemberAdd, &request).await;
        (count_members(cluster).await? == MEMBERS).then_some(())
    };
    cluster.until("the member is added", is_added).await
}

async fn count_members(cluster: &Cluster) -> Option<usize> {
    let request = pb::MemberListRequest { linearizable: true };
    let list: pb::MemberListResponse =
        cluster.call(SURVIVOR, Method::MemberList, &request).await.ok()?;

    Some(list.members.len())
}

/// The steps of a start take no simulated time, so the disk stops at a drawn sync instead.
async fn crash_at_a_sync(cluster: &mut Cluster) {
    let disk = world::disk_of(REPLACED);
    disk.freeze_at_sync(cluster.rng.between(1, SYNCS_MAX));
    cluster.start(REPLACED);

    let deadline = world::now() + 10 * POLL_INTERVAL;
    while !disk.is_frozen() && world::now() < deadline {
        sleep(Duration::from_millis(10)).await;
    }
    cluster.crash(REPLACED);
}

fn check_old_files() -> Check {
    let disk = world::disk_of(REPLACED);
    let kept = Config::offline().quarantine_dir().join("removed-1-member");

    for part in ["rev", "wal"].map(|name| kept.join(name)) {
        if disk.list(&part).unwrap_or_default().is_empty() {
            return Err(format!("{part} is missing"));
        }
    }
    Ok(())
}
