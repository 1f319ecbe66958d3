//! Copies of a member's directory, which run beside the cluster.

use std::time::Duration;

use madsim::time::sleep;
use norn_harness::failure::{CheckResult, Failure};
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};
use norn_storage::MemDisk;

use super::follower::reports_split;
use super::site::{POLL_INTERVAL, REACTION_TIME, Site, entry};
use super::tools::{self, Tool};
use crate::cluster_tier::auto::deployment::{Entry, Spec};

/// A copy detects its original only if that accepts a connection within 300 ms.
const TIMELY_LINK_DELAY: Duration = Duration::from_millis(140);
const UNDISTURBED: &str = "A rehearsal on a copy never stops an established cluster.";
const REPORTED: &str = "Two clusters that meet both report it.";
const ONE_IDENTITY: &str = "A copy of a running member does not run.";

/// Where a rehearsal runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// On another host, with a list of its own.
    Elsewhere,
    /// On another host with the cluster's list, behind a firewall that is then opened.
    ElsewhereWithList,
    /// At the URL of a member that is stopped, with a list of its own. It waits.
    AtMemberUrl,
    /// The same, with a copy of another member, behind a firewall that is then opened.
    AtMemberUrlBehindFirewall,
}

/// A copy of a member's disk, as a snapshot of its volume would have it.
pub(super) fn copy_of(host: Host) -> MemDisk {
    world::disk_of(host).snapshot_image()
}

/// Creates a pod that runs on `disk`. Its host name leads to it.
fn create_pod(site: &Site, entry: &Entry, list: Vec<Entry>, disk: MemDisk) -> Host {
    let host = site.deployment.create(0, entry.clone());
    site.exchange_disk(host, site.new_volume(disk));
    site.deployment.pods.borrow_mut()[host].spec = Spec { list, state: "join" };

    host
}

/// Deletes a pod, and gives its host name back to the pod that had it.
fn delete_pod(site: &Site, host: Host) {
    site.deployment.delete(host, CrashKind::Process);
    forget_name(site, host);
}

fn forget_name(site: &Site, host: Host) {
    let host_name = site.deployment.pod(host).entry.host_name;
    let records = &mut site.deployment.installations.borrow_mut()[0].records;

    records.get_mut(&host_name).expect("the pod had a record").retain(|other| *other != host);
}

/// A recovery or a restore is rehearsed with a copy.
pub(super) async fn rehearse(site: &mut Site) -> CheckResult {
    use Place::{AtMemberUrl, AtMemberUrlBehindFirewall, Elsewhere, ElsewhereWithList};

    let place =
        *site.rng.pick(&[Elsewhere, ElsewhereWithList, AtMemberUrl, AtMemberUrlBehindFirewall]);

    // Only its declaration tells a rehearsal at a member's URL from a failover.
    let tool = match place {
        AtMemberUrlBehindFirewall => Tool::Rehearse,
        _ => *site.rng.pick(&[Tool::Rehearse, Tool::Recover, Tool::Restore]),
    };
    let hosts = site.shuffled_hosts();
    let production = site.serving_cluster(hosts[1]).expect("the cluster serves");
    site.deployment.note(hosts[0], format!("{place:?} {tool:?}"));

    // The report of a meeting in an earlier accident lasts for a while.
    let has_reported = reports_split(&site.deployment, production).await;

    let (own, others) = match place {
        Elsewhere | ElsewhereWithList => (entry("rehearsal", 99), &hosts[..]),
        AtMemberUrl | AtMemberUrlBehindFirewall => {
            site.stop(hosts[0]);
            (site.deployment.pod(hosts[0]).entry, &hosts[1..])
        }
    };
    let mut list = vec![own.clone()];
    if place == ElsewhereWithList {
        list.extend(site.deployment.spec(0).list);
    }

    let copied = copy_of(if place == AtMemberUrlBehindFirewall { hosts[1] } else { hosts[0] });
    let token = format!("rehearsal-{}", site.rng.next());
    let disk = tools::new_cluster(tool, &copied, &own.name, &list[..1], &token, site.read_clock())?;
    let host = create_pod(site, &own, list, disk);

    if matches!(place, ElsewhereWithList | AtMemberUrlBehindFirewall) {
        site.isolate(&[host]);
    }
    site.start(host);

    if place == AtMemberUrl {
        site.observe(UNDISTURBED, "the copy waits", || site.status(host).is_none()).await?;
        delete_pod(site, host);
        site.start(hosts[0]);
        return Ok(());
    }
    site.wait_for(host).await?;

    let rehearsal = site.serving_cluster(host).expect("it serves");
    site.deployment.rehearsals.borrow_mut().insert(rehearsal);
    site.heal();

    let is_running = |host: &Host| !site.deployment.pod(*host).is_superseded;

    // Production's clients may reach a copy only at the URL of a member.
    let reporters = match place {
        Elsewhere => Vec::new(),
        ElsewhereWithList => vec![rehearsal],
        AtMemberUrl | AtMemberUrlBehindFirewall => vec![rehearsal, production],
    };
    let began = world::now();
    while !all_report(site, &reporters).await {
        if !others.iter().all(is_running) {
            break;
        }
        if world::now() - began > REACTION_TIME {
            return Err(Failure::new(REPORTED, format!("{production:x} and {rehearsal:x}")));
        }
        sleep(10 * POLL_INTERVAL).await;
    }
    site.observe(UNDISTURBED, "the members keep running", || others.iter().all(is_running)).await?;

    let must_be_silent = !has_reported && !reporters.contains(&production);
    if must_be_silent && reports_split(&site.deployment, production).await {
        return Err(Failure::new(UNDISTURBED, "the cluster reports a split".to_owned()));
    }

    delete_pod(site, host);
    site.start(hosts[0]);
    Ok(())
}

async fn all_report(site: &Site, clusters: &[u64]) -> bool {
    for cluster in clusters {
        if !reports_split(&site.deployment, *cluster).await {
            return false;
        }
    }
    true
}

/// A copy of a running member is started: with that member's flags, or as a new member.
pub(super) async fn clone_member(site: &mut Site) -> CheckResult {
    let original = site.shuffled_hosts()[0];
    let mut list = site.deployment.spec(0).list;

    let own = if site.rng.chance_permille(700) {
        site.deployment.pod(original).entry
    } else {
        entry("added", 98)
    };
    let is_added = !list.contains(&own);
    if is_added {
        list.push(own.clone());
    }

    // A copy of a running member has what was last written to its store.
    site.run_for_a_while().await;
    let host = create_pod(site, &own, list, copy_of(original));
    forget_name(site, host);

    // It exits if it can tell by itself that the directory is another member's.
    site.deployment.pods.borrow_mut()[host].is_expected_to_exit = is_added;
    site.deployment.link_delay_max.set(TIMELY_LINK_DELAY);
    site.start(host);

    let result = site.observe(ONE_IDENTITY, "the copy waits", || site.status(host).is_none()).await;
    site.deployment.link_delay_max.set(Duration::MAX);
    site.deployment.delete(host, CrashKind::Process);
    result
}
