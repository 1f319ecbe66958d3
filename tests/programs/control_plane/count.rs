//! Counts the apiserver's requests to its store: while idle, while pods are created, and while they
//! are deleted. `nornbench kube --nodes` is derived from these numbers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::control_plane::Report;
use crate::control_plane::features::{require_success, scale};
use crate::control_plane::processes::ControlPlane;

const IDLE_DURATION: Duration = Duration::from_secs(60);
/// Kinds with fewer requests are not shown.
const SHOWN_MIN: f64 = 10.0;
const DEPLOYMENT: &str = "counted";

pub(crate) async fn run_all(cluster: &mut ControlPlane, report: &mut Report, pods: usize) {
    count_requests_during(cluster, report, "nothing happens", async |_| {
        sleep(IDLE_DURATION).await;
        Ok(())
    })
    .await;
    let up = async |cluster: &mut ControlPlane| scale(cluster, DEPLOYMENT, pods).await;
    count_requests_during(cluster, report, &format!("{pods} pods start"), up).await;
    let down = async |cluster: &mut ControlPlane| scale(cluster, DEPLOYMENT, 1).await;
    count_requests_during(cluster, report, &format!("{} pods end", pods - 1), down).await;
}

async fn count_requests_during(
    cluster: &mut ControlPlane,
    report: &mut Report,
    name: &str,
    action: impl AsyncFnOnce(&mut ControlPlane) -> Result<(), String>,
) {
    let requests = report.step(cluster, name, async |cluster| {
        let start = Instant::now();
        let before = request_counts(cluster).await?;
        action(cluster).await?;
        let after = request_counts(cluster).await?;
        Ok((start.elapsed(), before, after))
    });
    let Some((took, before, after)) = requests.await else { return };
    for (kind, count) in after {
        let count = count - before.get(&kind).unwrap_or(&0.0);
        if count >= SHOWN_MIN {
            println!("       {count:8} {:8.1}/s {kind}", count / took.as_secs_f64());
        }
    }
}

/// Requests so far, by operation and resource.
async fn request_counts(cluster: &mut ControlPlane) -> Result<BTreeMap<String, f64>, String> {
    let metrics = require_success(cluster.api.get("/metrics").await)?;
    let lines = metrics.body.as_str().unwrap_or_default().lines();
    let counts = lines.filter_map(|line| line.strip_prefix("etcd_requests_total{"));
    Ok(counts
        .filter_map(|line| {
            let (kind, count) = line.rsplit_once("} ")?;
            Some((kind.replace('"', ""), count.parse().ok()?))
        })
        .collect())
}
