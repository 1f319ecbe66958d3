//! Mistakes in `--initial-cluster`, and in what the members of one list start from.

use norn_harness::failure::CheckResult;

use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};

use super::site::{Site, entry};
use super::tools::{self, Tool};
use crate::cluster_tier::auto::deployment::Spec;

const ONE_ENTRY_EACH: &str = "Servers that take one entry for theirs start no cluster.";
const STOPS: &str = "A wiped member that its old leader reaches stops serving.";
const SAME_BEGINNING: &str = "The members of a cluster begin with the same data.";

fn delete_all(site: &Site, hosts: &[Host]) {
    for &host in hosts {
        site.deployment.delete(host, CrashKind::Process);
    }
}

/// A template gives every entry of another cluster's list the same name.
pub(super) async fn repeat_name(site: &mut Site) -> CheckResult {
    let list = (0..3).map(|number| entry("etcd", number)).collect();
    let hosts = site.add_installation(Spec { list, state: "auto" });

    for host in &hosts {
        site.start(*host);
        site.pause().await;
    }

    let none_runs = || hosts.iter().all(|host| site.status(*host).is_none());
    let result = site.observe(ONE_ENTRY_EACH, "all wait", none_runs).await;

    delete_all(site, &hosts);
    result
}

/// A member loses its disk. Its list is from the time when it was the only one.
pub(super) async fn wipe_with_short_list(site: &mut Site) -> CheckResult {
    let host = site.shuffled_hosts()[0];
    let list = vec![site.deployment.pod(host).entry];

    site.stop(host);
    site.empty_disk(host);
    site.deployment.pods.borrow_mut()[host].spec = Spec { list, state: "auto" };

    let is_cut_off = site.rng.chance_permille(500);
    if is_cut_off {
        site.isolate(&[host]);
    }
    site.start(host);
    site.pause().await;
    site.heal();

    site.expect(STOPS, "the member stops", || site.deployment.pod(host).is_superseded).await?;

    // What it has acknowledged meanwhile is in the directory that the operator chooses to give up.
    let volume = site.deployment.volume(&site.deployment.pod(host));
    let (cluster, _) = volume.identity.expect("it has run");
    site.deployment.excused_after.borrow_mut().insert(cluster, 0);
    Ok(())
}

/// Another cluster is restored with `new`, but only on some of its members.
pub(super) async fn restore_on_one_member(site: &mut Site) -> CheckResult {
    let original = site.hosts()[0];
    let has_keys = || site.status(original).is_some_and(|status| status.revision > 10);
    site.expect(SAME_BEGINNING, "there are keys", has_keys).await?;
    let snapshot = world::disk_of(original).snapshot_image();

    let list: Vec<_> = (0..3).map(|number| entry(&format!("n{number}"), number)).collect();
    let mut hosts = site.add_installation(Spec { list: list.clone(), state: "new" });
    let token = format!("t{}", site.deployment.pod(hosts[0]).installation);

    let now = site.read_clock();
    let restored = site.rng.between(1, 2) as usize;
    for (host, entry) in hosts.iter().zip(&list).take(restored) {
        let disk = tools::new_cluster(Tool::Restore, &snapshot, &entry.name, &list, &token, now)?;
        site.exchange_disk(*host, site.new_volume(disk));
    }

    hosts.sort_by_cached_key(|_| site.rng.next());
    for host in &hosts {
        site.deployment.pods.borrow_mut()[*host].is_expected_to_exit = true;
        site.start(*host);
        site.pause().await;
    }

    // No client writes to this cluster, so a member's revision is the one that it began with.
    let agree = || {
        let statuses = hosts.iter().filter_map(|host| site.status(*host));
        let followers = statuses.filter(|status| status.has_leaders_entries);
        let revisions: Vec<i64> = followers.map(|status| status.revision).collect();

        revisions.windows(2).all(|pair| pair[0] == pair[1])
    };
    let result = site.observe(SAME_BEGINNING, "the members agree", agree).await;

    delete_all(site, &hosts);
    result
}
