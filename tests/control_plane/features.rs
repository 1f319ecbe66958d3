//! Everyday operations of a Kubernetes cluster's users.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::api::{Answer, Watch};
use crate::control_plane::{COMPACTION_SECONDS, ControlPlane, EVENT_SECONDS, SETTLE_LIMIT};
use crate::{Report, nodes as fake_nodes, wait_for};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";
/// Number of objects in the list that is read in pages.
const MANY: usize = 1200;
const PAGE: usize = 500;

pub async fn nodes(cluster: &mut ControlPlane, count: usize) -> Result<(), String> {
    fake_nodes::start(&cluster.access, count).await?;
    wait_for("ready nodes", SETTLE_LIMIT * 3, async || {
        cluster.revive();
        let list = good(cluster.api.get("/api/v1/nodes").await)?;
        let nodes = list.body["items"].as_array().cloned().unwrap_or_default();
        // The controller manager removes this taint when it has seen the node's lease.
        let ready = nodes.iter().filter(|node| node["spec"]["taints"].is_null()).count();
        if ready == count { Ok(()) } else { Err(format!("{ready} of {count}")) }
    })
    .await
}

/// Adds two machines, as `kubeadm join` does it. Afterwards, the apiserver knows all members.
pub async fn join(cluster: &mut ControlPlane) -> Result<(), String> {
    block_in_place(|| {
        cluster.store.join(2);
        cluster.store.join(3);
    });
    cluster.restart_apiserver().await
}

pub async fn all(cluster: &mut ControlPlane, report: &mut Report) {
    let event = report.step(cluster, "an event is written", write_event).await;
    report
        .step(cluster, "a deployment grows, and its watch reports each pod once", deployment)
        .await;
    report.step(cluster, "a job completes", job).await;
    report.step(cluster, "custom resources up to the size limit", custom_resources).await;
    report.step(cluster, "a namespace is deleted with all that is in it", namespace).await;
    let token = report.step(cluster, "a list in pages shows one revision", pages).await;
    report.step(cluster, "secrets are encrypted in the store", secret).await;
    report.step(cluster, "consistent lists come from the watch cache", cache).await;
    if event.is_some() {
        report.step(cluster, "the event expires", event_expires).await;
    }
    if let Some(token) = token {
        let expires = async |cluster: &mut ControlPlane| token_expires(cluster, &token).await;
        report.step(cluster, "a page of compacted revisions is refused", expires).await;
    }
}

/// The response if the call succeeded. Otherwise, the error is the apiserver's message.
pub fn good(answer: Result<Answer, String>) -> Result<Answer, String> {
    let answer = answer?;
    if answer.is_good() {
        Ok(answer)
    } else {
        Err(format!("{} {}", answer.status, answer.message()))
    }
}

pub async fn create_deployment(
    cluster: &mut ControlPlane,
    name: &str,
    replicas: usize,
) -> Result<(), String> {
    let deployment = json!({
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "c", "image": "x"}], "terminationGracePeriodSeconds": 1},
            },
        },
    });
    good(cluster.api.post(DEPLOYMENTS, &deployment).await)?;
    wait_deployment(cluster, name, replicas).await
}

pub async fn wait_deployment(
    cluster: &mut ControlPlane,
    name: &str,
    replicas: usize,
) -> Result<(), String> {
    let path = format!("{DEPLOYMENTS}/{name}");
    cluster.wait_field(&path, "/status/availableReplicas", &json!(replicas)).await
}

/// Sets the number of replicas of a deployment, which is created if it does not exist.
pub async fn scale(cluster: &mut ControlPlane, name: &str, replicas: usize) -> Result<(), String> {
    let path = format!("{DEPLOYMENTS}/{name}");
    let change = json!({"spec": {"replicas": replicas}});
    let status = wait_for("a write", SETTLE_LIMIT, async || {
        let answer = cluster.api.patch(&path, &change).await?;
        if answer.status == 404 { Ok(404) } else { good(Ok(answer)).map(|answer| answer.status) }
    })
    .await?;
    if status == 404 {
        return create_deployment(cluster, name, replicas).await;
    }
    wait_deployment(cluster, name, replicas).await
}

async fn deployment(cluster: &mut ControlPlane) -> Result<(), String> {
    let (before, after) = (5, 12);
    create_deployment(cluster, "web", before).await?;
    let list = good(cluster.api.get(PODS).await)?;
    let revision = list.body["metadata"]["resourceVersion"].as_str().unwrap_or("0").to_owned();
    let path = format!("{PODS}?labelSelector=app%3Dweb&watch=1&resourceVersion={revision}");
    let mut watch = Watch::open(&cluster.access, &path).await?;
    scale(cluster, "web", after).await?;
    let mut added: BTreeMap<String, usize> = BTreeMap::new();
    let mut running = BTreeSet::new();
    let told = async {
        while running.len() < after - before {
            let event = watch.next().await.ok_or("the watch has ended")?;
            let name = event["object"]["metadata"]["name"].as_str().unwrap_or_default().to_owned();
            if event["type"] == "ADDED" {
                *added.entry(name.clone()).or_default() += 1;
            }
            if event["object"]["status"]["phase"] == "Running" {
                running.insert(name);
            }
        }
        Ok::<(), String>(())
    };
    tokio::time::timeout(SETTLE_LIMIT, told).await.map_err(|_| "the watch is stuck")??;
    if added.len() != after - before || added.values().any(|times| *times != 1) {
        return Err(format!("the watch reported new pods: {added:?}"));
    }
    Ok(())
}

async fn job(cluster: &mut ControlPlane) -> Result<(), String> {
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let pod =
        json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "x"}]}});
    let job = json!({"metadata": {"name": "once"}, "spec": {"template": pod}});
    good(cluster.api.post(jobs, &job).await)?;
    cluster.wait_field(&format!("{jobs}/once"), "/status/succeeded", &json!(1)).await
}

async fn custom_resources(cluster: &mut ControlPlane) -> Result<(), String> {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let definition = json!({
        "metadata": {"name": "things.norn.test"},
        "spec": {
            "group": "norn.test",
            "scope": "Namespaced",
            "names": {"kind": "Thing", "plural": "things", "singular": "thing"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    good(
        cluster
            .api
            .post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition)
            .await,
    )?;
    let things = "/apis/norn.test/v1/namespaces/default/things";
    wait_for("the new resource", SETTLE_LIMIT, async || good(cluster.api.get(things).await))
        .await?;
    // The store accepts requests of up to 1.5 MiB.
    for (kib, fits) in [(10, true), (1400, true), (1600, false)] {
        let name = format!("t{kib}");
        let thing = json!({
            "apiVersion": "norn.test/v1", "kind": "Thing", "metadata": {"name": name}, "data": "x".repeat(kib << 10),
        });
        let answer = wait_for("an answer", SETTLE_LIMIT, async || {
            let answer = cluster.api.post(things, &thing).await?;
            // The apiserver may not know a new resource yet.
            if answer.status == 404 { Err(answer.message().to_owned()) } else { Ok(answer) }
        })
        .await?;
        if answer.is_good() != fits || (!fits && !answer.message().contains("request is too large"))
        {
            return Err(format!("{kib} KiB: {} {}", answer.status, answer.message()));
        }
        if fits {
            let stored = good(cluster.api.get(&format!("{things}/{name}")).await)?;
            if stored.body["data"] != thing["data"] {
                return Err(format!("{kib} KiB came back changed"));
            }
        }
    }
    Ok(())
}

async fn namespace(cluster: &mut ControlPlane) -> Result<(), String> {
    good(cluster.api.post("/api/v1/namespaces", &json!({"metadata": {"name": "gone"}})).await)?;
    for n in 0..20 {
        let map = json!({"metadata": {"name": format!("m{n}")}, "data": {"n": n.to_string()}});
        good(cluster.api.post("/api/v1/namespaces/gone/configmaps", &map).await)?;
    }
    good(cluster.api.delete("/api/v1/namespaces/gone", &Value::Null).await)?;
    wait_for("the end of the namespace", SETTLE_LIMIT, async || {
        let answer = cluster.api.get("/api/v1/namespaces/gone").await?;
        if answer.status == 404 { Ok(()) } else { Err(answer.body["status"].to_string()) }
    })
    .await?;
    let left =
        cluster.store.ctl(&["get", "--prefix", "--keys-only", "/registry/configmaps/gone/"]).ok();
    if left.trim().is_empty() { Ok(()) } else { Err(format!("left in the store: {left}")) }
}

/// Lists many objects in pages. Returns the `continue` token of the second page, which compactions
/// invalidate.
async fn pages(cluster: &mut ControlPlane) -> Result<String, String> {
    good(cluster.api.post("/api/v1/namespaces", &json!({"metadata": {"name": "many"}})).await)?;
    let maps = "/api/v1/namespaces/many/configmaps";
    for n in 0..MANY {
        let map = json!({"metadata": {"name": format!("m{n:05}")}, "data": {"n": n.to_string()}});
        good(cluster.api.post(maps, &map).await)?;
    }
    let (mut names, mut revisions, mut marks) = (Vec::new(), BTreeSet::new(), Vec::new());
    let mut path = format!("{maps}?limit={PAGE}");
    loop {
        let page = good(cluster.api.get(&path).await)?;
        let meta = &page.body["metadata"];
        revisions.insert(meta["resourceVersion"].to_string());
        for item in page.body["items"].as_array().into_iter().flatten() {
            names.push(item["metadata"]["name"].as_str().unwrap_or_default().to_owned());
        }
        // An object that is created during the list must not appear in it.
        let new = json!({"metadata": {"name": format!("m{:05}-new", names.len())}});
        good(cluster.api.post(maps, &new).await)?;
        let Some(mark) = meta["continue"].as_str().filter(|mark| !mark.is_empty()) else { break };
        marks.push(mark.to_owned());
        path = format!("{maps}?limit={PAGE}&continue={mark}");
    }
    let whole: Vec<String> = (0..MANY).map(|n| format!("m{n:05}")).collect();
    let ours: Vec<String> = names.into_iter().filter(|name| name != "kube-root-ca.crt").collect();
    if ours != whole || revisions.len() != 1 {
        return Err(format!("{} objects in pages of {} revisions", ours.len(), revisions.len()));
    }
    marks.into_iter().next().ok_or_else(|| "there was one page only".to_owned())
}

async fn token_expires(cluster: &mut ControlPlane, token: &str) -> Result<(), String> {
    let path = format!("/api/v1/namespaces/many/configmaps?limit={PAGE}&continue={token}");
    let limit = Duration::from_secs(COMPACTION_SECONDS * 4);
    wait_for("a refusal", limit, async || {
        let answer = cluster.api.get(&path).await?;
        if answer.status == 410 { Ok(()) } else { Err(answer.status.to_string()) }
    })
    .await
}

async fn secret(cluster: &mut ControlPlane) -> Result<(), String> {
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = json!({"metadata": {"name": "password"}, "data": {"word": "aHVudGVyMg=="}});
    good(cluster.api.post(secrets, &secret).await)?;
    let found = good(cluster.api.get(&format!("{secrets}/password")).await)?;
    if found.body["data"] != secret["data"] {
        return Err(format!("read back: {}", found.body["data"]));
    }
    let key = "/registry/secrets/default/password";
    let stored = cluster.store.ctl(&["get", "--print-value-only", key]).ok();
    if stored.starts_with("k8s:enc:aescbc:v1:key1:") {
        Ok(())
    } else {
        Err("it is stored unencrypted".to_owned())
    }
}

async fn cache(cluster: &mut ControlPlane) -> Result<(), String> {
    good(cluster.api.get("/api/v1/namespaces/many/configmaps").await)?;
    let metrics = good(cluster.api.get("/metrics").await)?;
    let text = metrics.body.as_str().unwrap_or_default();
    let of_maps = |line: &&str| {
        line.starts_with("apiserver_watch_cache_consistent_read_total")
            && line.contains("\"configmaps\"")
    };
    let lines: Vec<&str> = text.lines().filter(of_maps).collect();
    // If the store ignores progress requests, the cache passes lists through to it.
    let from_cache = lines
        .iter()
        .any(|line| line.contains("success=\"true\"") && line.contains("fallback=\"false\""));
    if from_cache { Ok(()) } else { Err(format!("{lines:?}")) }
}

const EVENTS: &str = "/api/v1/namespaces/default/events";

async fn write_event(cluster: &mut ControlPlane) -> Result<(), String> {
    let event = json!({
        "metadata": {"name": "short"}, "reason": "Tested", "message": "it ends by itself",
        "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"},
    });
    good(cluster.api.post(EVENTS, &event).await)?;
    good(cluster.api.get(&format!("{EVENTS}/short")).await).map(drop)
}

async fn event_expires(cluster: &mut ControlPlane) -> Result<(), String> {
    // Events share leases, which may live a little longer than the event.
    wait_for("the end of an event", Duration::from_secs(EVENT_SECONDS * 2), async || {
        let answer = cluster.api.get(&format!("{EVENTS}/short")).await?;
        if answer.status == 404 { Ok(()) } else { Err(answer.status.to_string()) }
    })
    .await
}
