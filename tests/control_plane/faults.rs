//! Store faults under a running control plane. Nothing may be lost, stuck or delivered twice.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::checker::{self, Summary};
use crate::control_plane::{ControlPlane, QUOTA_BYTES, SETTLE_TIMEOUT};
use crate::features::{create_deployment, require_success, scale};
use crate::machines::COUNT;
use crate::{Report, wait_for};

/// How long a member is down: several election timeouts.
const DOWNTIME: Duration = Duration::from_secs(6);
/// Bytes of each write that fills the quota.
const LARGE_BYTES: u64 = 900 << 10;
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

pub async fn run_all(cluster: &mut ControlPlane, report: &mut Report) {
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
    report.step(cluster, "a backup is restored", restore_backup).await;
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
/// docs/configuration.md. Each secret has its own name: the apiserver compacts in the meantime, and
/// would free the old values of a single name.
async fn fill_and_clear_quota(cluster: &mut ControlPlane) -> Result<(), String> {
    let name = |n: u64| format!("large-{n}");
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
    require_success(cluster.api.get(&first).await).map_err(|e| format!("reads go on: {e}"))?;
    for n in 0..written {
        let path = format!("{SECRETS}/{}", name(n));
        require_success(cluster.api.delete(&path, &json!({})).await)
            .map_err(|e| format!("deletions go on: {e}"))?;
    }
    block_in_place(|| {
        let store = &cluster.store;
        let header = store.ctl(&["get", "any-key", "-w", "json"]).ok();
        let header: serde_json::Value = serde_json::from_str(&header).unwrap_or_default();
        store.ctl(&["compaction", &header["header"]["revision"].to_string()]).ok();
        store.ctl(&["defrag"]).ok();
        store.ctl(&["alarm", "disarm"]).ok();
    });
    scale(cluster, "web", 10).await
}

/// Incompressible random data, as base64 text.
fn random_base64(seed: u64) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut rng = norn_tests::rng::Rng::new(seed);
    (0..LARGE_BYTES).map(|_| char::from(DIGITS[rng.below(64) as usize])).collect()
}

/// Everything that was written after the backup is gone afterwards, also from the apiserver's
/// caches.
async fn restore_backup(cluster: &mut ControlPlane) -> Result<(), String> {
    create_deployment(cluster, "kept", 6).await?;
    let backup = cluster.path("backup.db");
    drop(std::fs::remove_file(&backup));
    let first = crate::store::client_url(1);
    let save = ["snapshot", "save", &backup.display().to_string()].map(str::to_owned);
    block_in_place(|| cluster.store.ctl_at(&first, &save.each_ref().map(String::as_str))).ok();
    create_deployment(cluster, "later", 4).await?;
    let kept = "/apis/apps/v1/namespaces/default/deployments/kept";
    require_success(cluster.api.delete(kept, &json!({})).await)?;
    let old = require_success(cluster.api.get("/api/v1/namespaces/default/pods").await)?;
    let old = old.body["metadata"]["resourceVersion"].as_str().unwrap_or("0").to_owned();
    block_in_place(|| cluster.store.restore(&backup));

    crate::features::wait_deployment(cluster, "kept", 6).await?;
    for (what, path) in [("a list of the cache", "?resourceVersion=0"), ("a list of the store", "")]
    {
        wait_for(what, SETTLE_TIMEOUT, async || {
            cluster.restart_exited();
            let list = require_success(
                cluster.api.get(&format!("/api/v1/namespaces/default/pods{path}")).await,
            )?;
            let pods = list.body["items"].as_array().cloned().unwrap_or_default();
            let of = |app: &str| {
                pods.iter().filter(|pod| pod["metadata"]["labels"]["app"] == app).count()
            };
            let (kept, later) = (of("kept"), of("later"));
            if (kept, later) == (6, 0) {
                Ok(())
            } else {
                Err(format!("{kept} kept, {later} later ones"))
            }
        })
        .await?;
    }
    // A client that resumes its watch is told to relist.
    let path = format!("/api/v1/namespaces/default/pods?watch=1&resourceVersion={old}");
    let mut watch = crate::api::Watch::open(&cluster.access, &path).await;
    let first = match &mut watch {
        Ok(watch) => {
            watch.next().await.map_or_else(String::new, |event| event["object"]["code"].to_string())
        }
        Err(refused) => refused.clone(),
    };
    if !first.contains("410") {
        return Err(format!("a watch from before the backup began with {first}"));
    }
    scale(cluster, "web", 7).await
}
