//! Store faults under a running control plane. Nothing may be lost, stuck or delivered twice.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::control_plane::Report;
use crate::control_plane::checker::{self, Summary};
use crate::control_plane::features::{require_success, scale};
use crate::control_plane::machines::COUNT;
use crate::control_plane::processes::{ControlPlane, QUOTA_BYTES};

/// How long a member is down: several election timeouts.
const DOWNTIME: Duration = Duration::from_secs(6);
/// Bytes of each write that fills the quota.
const LARGE_BYTES: u64 = 900 << 10;
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

pub(crate) async fn run_all(cluster: &mut ControlPlane, report: &mut Report) {
    fault_under_load(cluster, report, "the leader is killed", async |cluster| {
        let leader = cluster.store.leader();
        cluster.store.members[leader - 1].kill();
        sleep(DOWNTIME).await;
        cluster.store.members[leader - 1].start();
    })
    .await;

    fault_under_load(cluster, report, "a follower is paused", async |cluster| {
        let follower = cluster.store.leader() % COUNT + 1;
        pause(cluster, follower).await;
    })
    .await;

    fault_under_load(cluster, report, "the leader is paused", async |cluster| {
        let leader = cluster.store.leader();
        pause(cluster, leader).await;
    })
    .await;

    fault_under_load(
        cluster,
        report,
        "a member loses its disk, and is replaced",
        async |cluster| {
            let lost = cluster.store.leader() % COUNT + 1;
            cluster.store.replace(lost);
        },
    )
    .await;

    report
        .step(cluster, "the quota fills, and is cleared as documented", fill_and_clear_quota)
        .await;
}

async fn pause(cluster: &ControlPlane, machine: usize) {
    let member = &cluster.store.members[machine - 1];
    member.signal(Signal::STOP);
    sleep(DOWNTIME).await;
    member.signal(Signal::CONT);
}

/// Injects a fault while clients write and watch. Afterwards the controllers must still work.
async fn fault_under_load(
    cluster: &mut ControlPlane,
    report: &mut Report,
    name: &'static str,
    fault: impl AsyncFnOnce(&mut ControlPlane),
) {
    let label = format!("c{}", report.steps());
    let summary = report.step(cluster, name, async |cluster| {
        let checker = checker::start(&cluster.access, label).await?;
        fault(cluster).await;
        let summary = checker.finish().await?;

        let replicas = if summary.writes % 2 == 0 { 6 } else { 9 };
        scale(cluster, "web", replicas).await?;
        Ok(summary)
    });

    if let Some(summary) = summary.await {
        let Summary { writes, failed, longest_wait, failure, problems } = summary;
        let failure = failure.map_or_else(String::new, |message| format!(" ({message})"));
        println!(
            "       {writes} writes, {failed} failed{failure}, longest wait {longest_wait:.1?}"
        );
        report.add(name, problems);
    }
}

/// Writes large secrets until the store rejects one, then frees the space with the steps of
/// docs/operating/runbooks.md. Each secret has its own name: the apiserver compacts in the
/// meantime, and would free the old values of a single name.
async fn fill_and_clear_quota(cluster: &mut ControlPlane) -> Result<(), String> {
    let name = |number: u64| format!("large-{number}");
    let mut written = 0;

    let refused = loop {
        let secret = json!({
            "metadata": {"name": name(written)},
            "data": {"d": random_base64(written)},
        });
        let response = cluster.api.post(SECRETS, &secret).await?;
        if !response.is_success() {
            break response.message().to_owned();
        }

        written += 1;
        if written > 3 * QUOTA_BYTES / LARGE_BYTES {
            return Err(format!("{written} secrets of {LARGE_BYTES} bytes did not fill the quota"));
        }
    };
    if !refused.contains("database space exceeded") {
        return Err(format!("the full store returned: {refused}"));
    }

    let first = format!("{SECRETS}/{}", name(0));
    require_success(cluster.api.get(&first).await)
        .map_err(|error| format!("reads go on: {error}"))?;

    for number in 0..written {
        let path = format!("{SECRETS}/{}", name(number));
        require_success(cluster.api.delete(&path, &json!({})).await)
            .map_err(|error| format!("deletions go on: {error}"))?;
    }

    block_in_place(|| free_space(cluster));

    scale(cluster, "web", 10).await
}

/// Compacts, defragments, and disarms the alarm.
fn free_space(cluster: &ControlPlane) {
    let store = &cluster.store;
    let response = store.ctl(&["get", "any-key", "-w", "json"]).ok();
    let response: serde_json::Value = serde_json::from_str(&response).unwrap_or_default();
    let revision = response["header"]["revision"].to_string();

    store.ctl(&["compaction", &revision]).ok();
    store.ctl(&["defrag"]).ok();
    store.ctl(&["alarm", "disarm"]).ok();
}

/// Incompressible random data, as base64 text.
fn random_base64(seed: u64) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut rng = norn_tests::rng::Rng::new(seed);
    (0..LARGE_BYTES).map(|_| char::from(DIGITS[rng.below(64) as usize])).collect()
}
