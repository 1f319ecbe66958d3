//! The operator who does whatever the members advise, and the checks that hold after any accident.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::time::sleep;
use norn_harness::failure::{CheckResult, Failure};
use norn_membership::{Advice, Remedy};
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, Host};
use norn_storage::MemDisk;

use super::site::{REACTION_TIME, Site};
use super::tools::{self, Tool};
use crate::cluster_tier::auto::deployment::{Deployment, Pod};
use crate::cluster_tier::auto::operator::call;

/// Time between two looks at the advice.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Advice is renewed by a survey, which may wait for a machine that is off. The operator reads it
/// again after this long, before doing anything.
const READING_TIME: Duration = Duration::from_secs(4);
/// The time for which the recovery of a large store takes a survivor down.
const RECOVERY_TIME: Duration = Duration::from_secs(15);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);

const ADVICE_HELPS: &str = "Following the advice leads to one cluster of all listed members.";
const ADVICE_IS_SAFE: &str = "Following the advice loses no write that some disk has held.";
const REVISIONS_RISE: &str =
    "A client never sees a revision in two clusters, and never waits for one that will not come.";
const SPLIT_IS_REPORTED: &str =
    "Two clusters that have reached each other do not both serve, unless that is reported.";

/// Follows the advice of the listed members until they are one cluster, and checks its data.
pub(super) async fn follow_advice(site: &mut Site) -> CheckResult {
    let began = world::now();

    while !site.are_one_cluster(&site.hosts()) {
        if world::now() - began > CONVERGENCE_TIMEOUT {
            let mut all = Vec::new();
            for host in site.hosts() {
                all.push(format!("@{host}: {:?}", tools::advice(host).await));
            }
            return Err(Failure::new(ADVICE_HELPS, all.join("\n")));
        }
        sleep(LOOK_INTERVAL).await;

        for host in site.shuffled_hosts() {
            if let Some(advice) = lasting_advice(host).await {
                site.deployment.note(host, format!("follows: {advice}"));
                follow(site, host, &advice).await?;
                break;
            }
        }
    }

    check_writes(site).await
}

/// A member's advice, if it asks for a step and stays the same while the operator reads it.
async fn lasting_advice(host: Host) -> Option<Advice> {
    let needs_step =
        |advice: &Advice| !matches!(advice.remedy, Remedy::Wait | Remedy::RepairConnections);
    let first = tools::advice(host).await.filter(needs_step)?;

    sleep(READING_TIME).await;
    let second = tools::advice(host).await?;

    ((second.remedy, &second.member) == (first.remedy, &first.member)).then_some(second)
}

async fn follow(site: &mut Site, adviser: Host, advice: &Advice) -> CheckResult {
    let deployment = Rc::clone(&site.deployment);
    let is_named = |host: &Host| deployment.pod(*host).entry.name == advice.member;
    let named = site.hosts().into_iter().find(is_named);
    let host =
        named.ok_or_else(|| Failure::new(ADVICE_HELPS, format!("who is meant? {advice}")))?;

    match advice.remedy {
        Remedy::StartMembers => site.start(host),
        Remedy::FindDirectory => {
            let missing = || Failure::new(ADVICE_HELPS, format!("nothing is hidden: {advice}"));
            let hidden = site.hidden.remove(&host).ok_or_else(missing)?;

            site.stop(host);
            site.exchange_disk(host, hidden);
            site.start(host);
        }
        Remedy::Replace => replace(site, host),
        Remedy::Recover => recover(site, host).await?,
        // The choice is the operator's. This one gives up a member that has stopped.
        Remedy::ChooseCluster => {
            if site.serving_cluster(adviser).is_none() {
                replace(site, adviser);
            }
        }
        _ => return Err(Failure::new(ADVICE_IS_SAFE, format!("nothing calls for: {advice}"))),
    }

    Ok(())
}

/// Recovers a survivor. That takes time, in which it does not respond.
async fn recover(site: &mut Site, survivor: Host) -> CheckResult {
    site.stop(survivor);
    sleep(RECOVERY_TIME).await;
    recover_in_place(site, survivor, Tool::Recover)?;
    site.start(survivor);

    Ok(())
}

/// Moves a member's files aside, and starts it with the flags of the others.
fn replace(site: &mut Site, host: Host) {
    site.stop(host);
    site.empty_disk(host);
    site.hidden.remove(&host);

    site.deployment.pods.borrow_mut()[host].spec = site.deployment.spec(0);
    site.deployment.pods.borrow_mut()[host].extra_flags.clear();
    site.start(host);
}

/// Makes the data of a stopped member a cluster of its own.
pub(super) fn recover_in_place(site: &mut Site, host: Host, tool: Tool) -> CheckResult {
    recover_from(site, host, &world::disk_of(host), tool)
}

/// Makes a stopped member a cluster of its own, with the data on `copy`.
pub(super) fn recover_from(site: &mut Site, host: Host, copy: &MemDisk, tool: Tool) -> CheckResult {
    let entry = site.deployment.pod(host).entry;
    let token = format!("recovered-{}", site.rng.next());

    let members = std::slice::from_ref(&entry);
    let disk = tools::new_cluster(tool, copy, &entry.name, members, &token, site.read_clock())?;
    site.exchange_disk(host, site.new_volume(disk));

    Ok(())
}

/// Checks that every member has every acknowledged write whose loss is not excused.
pub(super) async fn check_writes(site: &mut Site) -> CheckResult {
    site.hidden.clear();
    record_revisions(site)?;
    let deployment = &site.deployment;

    let excused_after = deployment.excused_after.take();
    deployment.acknowledged.borrow_mut().retain(|write| {
        let is_held = excused_after.get(&write.cluster).is_none_or(|held| write.index_max <= *held);
        is_held && !deployment.rehearsals.borrow().contains(&write.cluster)
    });
    let acknowledged = deployment.acknowledged.borrow().clone();

    let key = Bytes::from_static(b"k");
    let range_end = Bytes::from_static(b"l");
    let all = pb::RangeRequest { key, range_end, keys_only: true, ..Default::default() };

    for host in site.hosts() {
        let began = world::now();
        let response = loop {
            match call::<pb::RangeResponse>(host, Method::Range, &all).await {
                Some(response) => break response,
                None if world::now() - began < REACTION_TIME => sleep(LOOK_INTERVAL).await,
                None => return Err(Failure::new(ADVICE_HELPS, format!("@{host} serves no read"))),
            }
        };

        // A forced cluster keeps its ID and its revisions, as in etcd.
        let header = response.header.expect("a response has a header");
        let mut later = site.revisions.range(header.revision + 1..);
        if let Some(seen) = later.find(|(_, cluster)| **cluster != header.cluster_id) {
            return Err(Failure::new(REVISIONS_RISE, format!("{header:?} is below {seen:?}")));
        }

        let keys: BTreeSet<&Bytes> = response.kvs.iter().map(|pair| &pair.key).collect();
        if let Some(lost) = acknowledged.iter().find(|write| !keys.contains(&write.key)) {
            return Err(Failure::new(ADVICE_IS_SAFE, format!("@{host} lacks {lost:x?}")));
        }
    }

    Ok(())
}

/// Checks that no two clusters have acknowledged the same revision.
fn record_revisions(site: &mut Site) -> CheckResult {
    let deployment = Rc::clone(&site.deployment);

    for write in deployment.acknowledged.borrow().iter() {
        // Rehearsals have no clients, and a member that bootstraps alone is no procedure.
        let is_exempt = deployment.rehearsals.borrow().contains(&write.cluster)
            || deployment.excused_after.borrow().get(&write.cluster) == Some(&0);
        if is_exempt {
            continue;
        }

        let first = *site.revisions.entry(write.revision).or_insert(write.cluster);
        if first != write.cluster {
            return Err(Failure::new(
                REVISIONS_RISE,
                format!("{write:x?} repeats one of {first:x}"),
            ));
        }
    }

    Ok(())
}

/// Fails the run if two clusters serve for long after one could reach the other, and one of them
/// does not report that.
pub(super) async fn watch_for_silent_splits(deployment: Rc<Deployment>) {
    let mut silent_since: BTreeMap<(u64, u64), Duration> = BTreeMap::new();

    loop {
        sleep(LOOK_INTERVAL).await;

        let mut silent = BTreeSet::new();
        for (pair, is_registered) in linked_clusters(&deployment) {
            let first_reports = reports_split(&deployment, pair.0).await;
            let second_reports = reports_split(&deployment, pair.1).await;

            // A copy at a URL that is only listed must not alarm the cluster that it is from.
            let is_reported = match is_registered {
                true => first_reports && second_reports,
                false => first_reports || second_reports,
            };
            if !is_reported {
                silent.insert(pair);
            }
        }

        silent_since.retain(|pair, _| silent.contains(pair));
        for pair in silent {
            let since = *silent_since.entry(pair).or_insert_with(world::now);
            if world::now() - since > REACTION_TIME {
                return deployment.fail(SPLIT_IS_REPORTED, format!("{pair:x?}"));
            }
        }
    }
}

fn serving_cluster(pod: &Pod) -> Option<u64> {
    pod.status.as_ref().filter(|status| status.has_leader).map(|status| status.cluster)
}

/// The pairs of serving clusters in which the list or the membership of the first leads to the
/// second, each with whether the membership does.
fn linked_clusters(deployment: &Deployment) -> BTreeSet<((u64, u64), bool)> {
    let mut pairs = BTreeSet::new();
    if deployment.is_partitioned.get() {
        return pairs;
    }

    let serving = deployment.hosts(|pod| pod.installation == 0 && serving_cluster(pod).is_some());
    let pods: Vec<Pod> = serving.into_iter().map(|host| deployment.pod(host)).collect();

    for pod in &pods {
        let members = &pod.status.as_ref().expect("it serves").members;
        let own = serving_cluster(pod).expect("it serves");

        for other in pods.iter().filter(|other| other.is_current) {
            let cluster = serving_cluster(other).expect("it serves");
            let is_member = members.iter().any(|member| member.peer_urls == [other.entry.url()]);

            if cluster != own && (is_member || pod.spec.list.contains(&other.entry)) {
                pairs.insert(((own, cluster), is_member));
            }
        }
    }

    pairs
}

/// Whether some member of a cluster says that it has met another.
pub(super) async fn reports_split(deployment: &Deployment, cluster: u64) -> bool {
    for host in deployment.hosts(|pod| serving_cluster(pod) == Some(cluster)) {
        if tools::advice(host).await.is_some_and(|advice| advice.remedy == Remedy::ChooseCluster) {
            return true;
        }
    }

    false
}
