//! Accidents after which the copies of the data hold different histories.

use madsim::time::sleep;
use norn_harness::failure::{CheckResult, Failure};
use norn_membership::Remedy;
use norn_server::platform::runtime::simulated::{self as world, Host};

use super::copies::copy_of;
use super::follower::{recover_from, recover_in_place};
use super::recoveries::any_tool;
use super::site::{POLL_INTERVAL, REACTION_TIME, Site};
use super::tools::{self, Tool};

/// So many entries make one copy clearly newer than another.
const LEAD_ENTRIES: u64 = 10;

const TAKES_WRITES: &str = "A cluster with a quorum takes writes.";
const KEEPS_ITS_HISTORY: &str =
    "A member whose committed entries the leader contradicts keeps them, and asks for a choice.";
const STOPS_ALONE: &str = "A member that was rolled back does not serve beside its majority.";

fn committed(site: &Site, host: Host) -> u64 {
    site.deployment.volume(&site.deployment.pod(host)).committed_index
}

/// Waits until a member knows that some entries after `index` are committed.
async fn wait_for_writes(site: &Site, host: Host, index: u64) -> CheckResult {
    let has_writes = || committed(site, host) > index + LEAD_ENTRIES;
    site.expect(TAKES_WRITES, "there are more writes", has_writes).await
}

/// The leader is cut off, and appends entries that are never committed. Only it and one member of a
/// later term keep their disks.
pub(super) async fn keep_diverged_survivors(site: &mut Site) -> CheckResult {
    let mut hosts = site.shuffled_hosts();
    hosts.sort_by_key(|host| !site.status(*host).is_some_and(|status| status.is_leader));
    let deposed = hosts[0];
    let follower = hosts[1];

    site.isolate(&[deposed]);
    site.run_for_a_while().await;
    wait_for_writes(site, follower, committed(site, deposed)).await?;

    site.stop_all(&hosts);
    site.heal();
    site.keep_only_writes_on(&[follower]);
    site.empty_disks(&hosts[2..]);

    site.start_all(&hosts);
    Ok(())
}

/// The disks of a majority go back to an earlier state, and those members start first.
pub(super) async fn roll_back_majority(site: &mut Site) -> CheckResult {
    // A snapshot names no earlier entry, so it would replace the later history unnoticed.
    if site.deployment.has_short_logs() {
        return Ok(());
    }

    let hosts = site.shuffled_hosts();
    let (rolled_back, intact) = hosts.split_at(hosts.len() / 2 + 1);
    let survivor = intact[0];

    let copies: Vec<_> = rolled_back.iter().map(|host| copy_of(*host)).collect();
    let ends =
        hosts.iter().map(|host| site.deployment.volume(&site.deployment.pod(*host)).last_index);
    wait_for_writes(site, survivor, ends.max().unwrap_or(0) + LEAD_ENTRIES).await?;

    site.stop_all(&hosts);
    site.keep_only_writes_on(&[survivor]);
    let acknowledged_before = site.deployment.acknowledged.borrow().len();

    for (host, copy) in rolled_back.iter().zip(copies) {
        site.exchange_disk(*host, site.new_volume(copy));
        site.start(*host);
    }
    site.wait_for(rolled_back[0]).await?;
    site.run_for_a_while().await;

    site.deployment.pods.borrow_mut()[survivor].may_fail = true;
    site.start(survivor);
    wait_for_choice(survivor).await?;

    // The operator keeps the survivor's history.
    site.stop_all(&hosts);
    site.run_for_a_while().await;
    site.deployment.acknowledged.borrow_mut().truncate(acknowledged_before);

    recover_in_place(site, survivor, Tool::Recover)?;
    for &host in hosts.iter().filter(|host| **host != survivor) {
        site.empty_disk(host);
    }
    site.start_all(&hosts);
    Ok(())
}

/// A recovered member returns to the time at which it was alone, after the others have joined it.
pub(super) async fn roll_back_survivor(site: &mut Site) -> CheckResult {
    let hosts = site.shuffled_hosts();
    let (survivor, others) = (hosts[0], &hosts[1..]);

    site.stop_all(&hosts);
    site.keep_only_writes_on(&[survivor]);
    site.empty_disks(others);

    recover_in_place(site, survivor, Tool::Recover)?;
    site.start(survivor);
    site.wait_for(survivor).await?;
    site.run_for_a_while().await;
    let copy = copy_of(survivor);

    site.start_all(others);
    site.wait_for_all().await?;
    site.stop(survivor);
    site.run_for_a_while().await;

    // Until a leader reaches it, the member acknowledges writes, which the operator gives up.
    let acknowledged_before = site.deployment.acknowledged.borrow().len();
    site.exchange_disk(survivor, site.new_volume(copy));
    site.deployment.pods.borrow_mut()[survivor].may_fail = true;
    site.start(survivor);

    wait_for_choice(survivor).await?;
    site.expect(STOPS_ALONE, "it stops", || site.status(survivor).is_none()).await?;
    site.observe(STOPS_ALONE, "it stays idle", || site.status(survivor).is_none()).await?;

    site.deployment.acknowledged.borrow_mut().truncate(acknowledged_before);
    Ok(())
}

async fn wait_for_choice(host: Host) -> CheckResult {
    let began = world::now();

    loop {
        let advice = tools::advice(host).await;
        if advice.as_ref().is_some_and(|advice| advice.remedy == Remedy::ChooseCluster) {
            return Ok(());
        }
        if world::now() - began > REACTION_TIME {
            return Err(Failure::new(KEEPS_ITS_HISTORY, format!("its advice is {advice:?}")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// All disks are lost, twice. The second recovery has only a copy from before the first one.
pub(super) async fn restore_older_backup(site: &mut Site) -> CheckResult {
    let first = site.shuffled_hosts()[0];

    // Only what was committed before a copy is sure to be in it.
    site.stop(first);
    let older = copy_of(first);
    site.keep_only_writes_on(&[first]);
    site.start(first);
    site.wait_for_all().await?;

    wait_for_writes(site, first, committed(site, first)).await?;
    site.stop(first);
    let newer = copy_of(first);

    for (copy, is_given_up) in [(newer, true), (older, false)] {
        let hosts = site.shuffled_hosts();
        site.stop_all(&hosts);
        site.empty_disks(&hosts);

        let tool = any_tool(site);
        recover_from(site, hosts[0], &copy, tool)?;
        site.start_all(&hosts);
        site.wait_for_all().await?;
        site.run_for_a_while().await;

        if is_given_up {
            site.give_up_writes_of(hosts[0]).await?;
        }
    }
    Ok(())
}
