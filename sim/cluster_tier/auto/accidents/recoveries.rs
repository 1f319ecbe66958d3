//! Recoveries and restores: needless, from the wrong member, twice at once, and after a failover.

use std::time::Duration;

use madsim::time::sleep;
use norn_harness::failure::CheckResult;
use norn_node::Method;
use norn_proto::etcdserverpb as pb;
use norn_server::platform::runtime::simulated::{self as world, Host};

use super::follower::{check_writes, recover_in_place};
use super::site::Site;
use super::tools::Tool;
use crate::cluster_tier::auto::operator;
use crate::workload;

/// An outage that outlasts every timeout of a member.
const LONG_OUTAGE: Duration = Duration::from_secs(15);

const FORCE: &str = "--force-new-cluster";

const CHECKS_FIRST: &str = "No new cluster serves beside a listed leader or newer data.";
const ONE_RECOVERY: &str = "Of two members that are recovered at once, one serves.";
const EXPIRES: &str = "A request for a new cluster that has failed its check never takes effect.";
const STOPS: &str = "The members of a superseded cluster stop serving, for good.";

pub(super) fn any_tool(site: &mut Site) -> Tool {
    *site.rng.pick(&[Tool::Recover, Tool::Restore])
}

fn set_flags(site: &Site, host: Host, flags: &[&str]) {
    let flags = flags.iter().map(|flag| (*flag).to_owned());
    site.deployment.pods.borrow_mut()[host].extra_flags = flags.collect();
}

/// Whether the machine runs the only member of a cluster.
fn is_alone(site: &Site, host: Host) -> bool {
    site.status(host).is_some_and(|status| status.has_leader && status.members.len() == 1)
}

/// One member is recovered or restored, although the others have a quorum.
pub(super) async fn recover_beside_quorum(site: &mut Site) -> CheckResult {
    let hosts = site.shuffled_hosts();
    let host = hosts[0];
    let others = &hosts[1..];

    site.stop(host);
    let tool = any_tool(site);
    recover_in_place(site, host, tool)?;

    site.start(host);
    site.observe(CHECKS_FIRST, "the member waits", || site.status(host).is_none()).await?;

    if site.rng.chance_permille(500) {
        site.isolate(&[host]);
        sleep(LONG_OUTAGE).await;
        site.observe(EXPIRES, "it still waits", || site.status(host).is_none()).await?;
        site.heal();
    }

    // Much later, it happens to be the first to start after a power failure.
    if site.rng.chance_permille(500) {
        site.stop_all(&hosts);

        site.start(host);
        site.observe(EXPIRES, "the member waits", || site.status(host).is_none()).await?;
        site.start_all(others);
    }
    Ok(())
}

/// One member is started with `--force-new-cluster`, although the others have a quorum.
pub(super) async fn force_beside_quorum(site: &mut Site) -> CheckResult {
    let host = site.shuffled_hosts()[0];

    site.stop(host);
    set_flags(site, host, &[FORCE]);
    site.start(host);

    site.expect(EXPIRES, "the member ignores the flag", || site.status(host).is_some()).await?;
    site.observe(EXPIRES, "the member keeps its peers", || !is_alone(site, host)).await?;

    restart_without_flags(site, host).await
}

/// The flag makes a survivor a cluster, which the others join. It then stays in the configuration.
pub(super) async fn forget_force(site: &mut Site) -> CheckResult {
    let hosts = site.shuffled_hosts();
    let host = hosts[0];
    let lost = &hosts[1..];

    site.stop_all(&hosts);
    site.keep_only_writes_on(&[host]);
    site.empty_disks(lost);

    set_flags(site, host, &[FORCE]);
    site.start_all(&hosts);
    site.wait_for_all().await?;

    // The forced cluster has kept the ID, so its own writes must not count as excused.
    check_writes(site).await?;

    site.stop_all(&hosts);
    site.start(host);
    site.observe(EXPIRES, "the member keeps its peers", || !is_alone(site, host)).await?;

    site.start_all(lost);
    restart_without_flags(site, host).await
}

async fn restart_without_flags(site: &Site, host: Host) -> CheckResult {
    site.stop(host);
    set_flags(site, host, &[]);
    site.start(host);

    site.wait_for_all().await
}

/// The majority is lost, and the operator recovers a survivor that was down for the last writes.
pub(super) async fn recover_older_survivor(site: &mut Site) -> CheckResult {
    let hosts = site.shuffled_hosts();
    let older = hosts[0];
    let newer = hosts[1];
    let lost = &hosts[2..];

    let term_before = term_of_a_write(newer).await;
    site.stop(older);
    let term_after = term_of_a_write(newer).await;

    // Within one term, the older log is a prefix that lacks the second write. The newer member has
    // not stored that this write is committed, so it will not apply it after its restart.
    let lacks_last_write = term_before.is_some() && term_before == term_after;
    if !lacks_last_write || site.rng.chance_permille(500) {
        let committed = |host| site.deployment.volume(&site.deployment.pod(host)).committed_index;
        let last = site.deployment.volume(&site.deployment.pod(older)).last_index;
        site.expect(CHECKS_FIRST, "there are more writes", || committed(newer) > last + 20).await?;
    }

    site.stop_all(&hosts);
    site.keep_only_writes_on(&[newer]);
    site.empty_disks(lost);

    site.start_all(&hosts[1..]);
    site.expect(CHECKS_FIRST, "the survivor runs", || site.status(newer).is_some()).await?;

    let tool = any_tool(site);
    recover_in_place(site, older, tool)?;

    // The command is repeated by mistake.
    if tool == Tool::Recover {
        recover_in_place(site, older, tool)?;
    }
    site.start(older);
    site.observe(CHECKS_FIRST, "the member waits", || site.status(older).is_none()).await
}

/// Writes a key that no check reads. `None` if the write is not acknowledged.
async fn term_of_a_write(host: Host) -> Option<u64> {
    let put = workload::put(&"last".into(), &"v".into(), 0);
    let response: pb::PutResponse = operator::call(host, Method::Put, &put).await?;

    Some(response.header?.raft_term)
}

/// The operator follows the steps for one host on two, at about the same time.
pub(super) async fn recover_twice(site: &mut Site) -> CheckResult {
    let hosts = site.shuffled_hosts();
    let (recovered, lost) = hosts.split_at(2);

    site.stop_all(&hosts);

    // Whichever starts first may serve before the other has responded.
    let held = |host: &&Host| site.deployment.volume(&site.deployment.pod(**host)).committed_index;
    site.keep_only_writes_on(&[*recovered.iter().min_by_key(held).expect("there are two")]);

    site.empty_disks(lost);
    let tool = any_tool(site);
    for &host in recovered {
        recover_in_place(site, host, tool)?;
    }

    for host in &hosts {
        site.start(*host);
        sleep(Duration::from_micros(site.rng.heavy_tailed(500))).await;
    }

    let serving = || recovered.iter().filter(|host| site.status(**host).is_some()).count();
    site.expect(ONE_RECOVERY, "one serves", || serving() > 0).await?;
    site.observe(ONE_RECOVERY, "only one serves", || serving() == 1).await
}

/// One member is recovered while the others are off or cut off. They return later.
pub(super) async fn fail_over(site: &mut Site) -> CheckResult {
    let hosts = site.shuffled_hosts();
    let host = hosts[0];
    let old = &hosts[1..];
    let old_cluster = site.serving_cluster(host);

    site.stop(host);
    site.keep_only_writes_on(&[host]);
    if site.rng.chance_permille(500) {
        site.isolate(old);
    } else {
        site.switch_off_all(old);
    }

    let tool = any_tool(site);
    recover_in_place(site, host, tool)?;
    site.start(host);
    site.wait_for(host).await?;
    site.pause().await;

    site.heal();
    site.start_all(old);

    let has_stopped = |host: &Host| site.deployment.pod(*host).is_superseded;
    site.expect(STOPS, "the old members stop", || old.iter().all(has_stopped)).await?;

    let is_saved = |host: &Host| world::is_running(*host) && site.status(*host).is_none();
    site.expect(STOPS, "they start over", || old.iter().all(is_saved)).await?;

    // They remember it, also while their successor is down.
    if site.rng.chance_permille(500) {
        site.stop_all(&hosts);
        site.start_all(old);

        let serves = |host: &Host| site.serving_cluster(*host) == old_cluster;
        site.observe(STOPS, "the old members stay idle", || !old.iter().any(serves)).await?;
        site.start(host);
    }

    if site.rng.chance_permille(400) {
        keep_old_side(site, host, old).await?;
    }
    Ok(())
}

/// The operator gives up the successor on `host`, by recovering one of the members that it has
/// stopped. The successor then returns.
async fn keep_old_side(site: &mut Site, host: Host, old: &[Host]) -> CheckResult {
    site.give_up_writes_of(host).await?;
    site.stop_all(&site.hosts());

    let committed =
        |host: &&Host| site.deployment.volume(&site.deployment.pod(**host)).committed_index;
    let kept = *old.iter().max_by_key(committed).expect("there are old members");
    site.keep_only_writes_on(&[kept]);

    recover_in_place(site, kept, Tool::Recover)?;
    site.start(kept);
    site.wait_for(kept).await?;

    site.start(host);
    site.expect(STOPS, "the earlier recovery stops", || site.deployment.pod(host).is_superseded)
        .await?;

    site.start_all(old);
    Ok(())
}
