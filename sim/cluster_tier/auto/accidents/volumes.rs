//! Volumes that are mounted late, that return, and that are lost.

use norn_harness::failure::{CheckResult, Failure};

use norn_server::platform::runtime::simulated::{self as world, Host};

use super::site::{Site, Unmounted};

const FINDS_ITS_DATA: &str = "A member whose volume is mounted late starts on it, as itself.";

/// After a power failure, the members start before their volumes are mounted.
pub(super) async fn mount_late(site: &mut Site) -> CheckResult {
    let hosts = site.hosts();
    let identity = |site: &Site, host: &Host| site.status(*host).map(|own| (own.cluster, own.id));
    let before: Vec<_> = hosts.iter().map(|host| identity(site, host)).collect();

    site.switch_off_all(&hosts);
    let mut volumes: Vec<Unmounted> = hosts.iter().map(|host| site.empty_disk(*host)).collect();

    // With `auto`, they would bootstrap if the first one were up too.
    let first = hosts[0];
    let others = &hosts[1..];
    volumes.remove(0);
    site.start_all(others);
    site.pause().await;

    for (host, volume) in others.iter().zip(volumes) {
        mount(site, *host, volume);
    }

    // Its volume is lost. It starts while the others still run on what they have inspected.
    site.start(first);

    let others_serve = || others.iter().all(|host| site.serving_cluster(*host).is_some());
    site.expect(FINDS_ITS_DATA, "the members serve", others_serve).await?;

    let after: Vec<_> = others.iter().map(|host| identity(site, host)).collect();
    let cluster = |identity: Option<(u64, u64)>| identity.map(|(cluster, _)| cluster);
    let first_cluster = cluster(identity(site, &first));
    if after != before[1..] || first_cluster.is_some_and(|own| Some(own) != cluster(before[0])) {
        return Err(Failure::new(FINDS_ITS_DATA, format!("{before:x?}, and now {after:x?}")));
    }
    Ok(())
}

/// Mounts a volume under a running process.
fn mount(site: &Site, host: Host, volume: Unmounted) {
    site.deployment.note(host, "its volume is mounted");
    world::mount_volume(host, volume.disk);

    let pod = &mut site.deployment.pods.borrow_mut()[host];
    pod.volume = volume.volume;
    pod.may_fail = true;
}

/// Members start without their volumes, one after the other, and replace themselves. At the next
/// boot the volumes are back, and hide the directories that vote.
pub(super) async fn hide_successors(site: &mut Site) -> CheckResult {
    let mut hosts = site.shuffled_hosts();
    hosts.truncate(site.rng.between(1, hosts.len() as u64) as usize);

    let mut volumes = Vec::new();
    for host in &hosts {
        site.stop(*host);
        volumes.push(site.empty_disk(*host));
        site.start(*host);

        site.wait_for(*host).await?;
        site.wait_for_all().await?;
        site.pause().await;
    }

    // The hidden directories may be the only ones with the last writes.
    if hosts.len() > site.hosts().len() / 2 {
        let others = site.hosts().into_iter().filter(|host| !hosts.contains(host));
        for host in others {
            site.switch_off(host);
        }
        site.run_for_a_while().await;
    }

    site.switch_off_all(&site.hosts());
    for (host, volume) in hosts.into_iter().zip(volumes) {
        let hidden = site.exchange_disk(host, volume);
        site.hidden.insert(host, hidden);
    }

    for host in site.shuffled_hosts() {
        site.start(host);
        site.pause().await;
    }
    Ok(())
}

/// A majority loses its volumes. The survivors are not equally far, and some are down.
pub(super) async fn lose_majority(site: &mut Site) -> CheckResult {
    let hosts = site.shuffled_hosts();
    let (survivors, lost) = hosts.split_at(hosts.len() / 2);

    if let [_, lagging] = survivors {
        site.stop(*lagging);
        site.run_for_a_while().await;
    }

    site.stop_all(&hosts);
    site.keep_only_writes_on(survivors);

    for host in &hosts {
        if lost.contains(host) {
            site.empty_disk(*host);
        }
        if *host == lost[0] || site.rng.chance_permille(800) {
            site.start(*host);
        }
    }
    Ok(())
}
