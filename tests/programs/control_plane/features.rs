//! Everyday operations of a Kubernetes cluster's users.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::control_plane::api::{ApiResponse, Watch};
use crate::control_plane::processes::{
    COMPACTION_SECONDS, ControlPlane, EVENT_SECONDS, SETTLE_TIMEOUT,
};
use crate::control_plane::store::POD_TEMPLATES_MAX;
use crate::control_plane::{Report, nodes as fake_nodes, wait_for};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";
/// Number of objects in the list that is read in pages.
const LIST_OBJECTS: usize = 1200;
const PAGE: usize = 500;

pub(crate) async fn start_nodes(cluster: &mut ControlPlane, count: usize) -> Result<(), String> {
    fake_nodes::start(&cluster.access, count).await?;
    wait_for("ready nodes", SETTLE_TIMEOUT * 3, async || {
        cluster.restart_exited();
        let list = require_success(cluster.api.get("/api/v1/nodes").await)?;
        let nodes = list.body["items"].as_array().cloned().unwrap_or_default();

        // The controller manager removes this taint when it has seen the node's lease.
        let ready = nodes.iter().filter(|node| node["spec"]["taints"].is_null()).count();
        if ready == count { Ok(()) } else { Err(format!("{ready} of {count}")) }
    })
    .await
}

/// Adds two machines, as `kubeadm join` does it. Afterwards, the apiserver knows all members.
pub(crate) async fn join_members(cluster: &mut ControlPlane) -> Result<(), String> {
    block_in_place(|| {
        cluster.store.join(2);
        cluster.store.join(3);
    });
    cluster.restart_apiserver().await
}

pub(crate) async fn run_all(cluster: &mut ControlPlane, report: &mut Report) {
    let event = report.step(cluster, "an event is written", write_event).await;

    report
        .step(cluster, "a deployment grows, and its watch reports each pod once", check_deployment)
        .await;
    report.step(cluster, "a job completes", check_job).await;
    if cluster.store.has_key_limit {
        report
            .step(cluster, "a runaway client fills only its resource", check_runaway_client)
            .await;
    }
    report.step(cluster, "custom resources up to the size limit", check_custom_resources).await;
    report
        .step(cluster, "a namespace is deleted with all that is in it", check_namespace_deletion)
        .await;

    let token =
        report.step(cluster, "a list in pages shows one revision", check_paginated_list).await;
    report.step(cluster, "secrets are encrypted in the store", check_secret_encryption).await;
    report
        .step(
            cluster,
            "consistent lists come from the watch cache",
            check_consistent_list_from_cache,
        )
        .await;

    if event.is_some() {
        report.step(cluster, "the event expires", check_event_expires).await;
    }
    if let Some(token) = token {
        let expires =
            async |cluster: &mut ControlPlane| check_continue_token_expires(cluster, &token).await;
        report.step(cluster, "a page of compacted revisions is refused", expires).await;
    }
}

/// The response if the call succeeded. Otherwise, the error is the apiserver's message.
pub(crate) fn require_success(
    response: Result<ApiResponse, String>,
) -> Result<ApiResponse, String> {
    let response = response?;
    if response.is_success() {
        Ok(response)
    } else {
        Err(format!("{} {}", response.status, response.message()))
    }
}

pub(crate) fn deployment(name: &str, replicas: usize) -> Value {
    json!({
        "metadata": {"name": name},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": name}},
            "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "c", "image": "x"}], "terminationGracePeriodSeconds": 1},
            },
        },
    })
}

pub(crate) async fn create_deployment(
    cluster: &mut ControlPlane,
    name: &str,
    replicas: usize,
) -> Result<(), String> {
    require_success(cluster.api.post(DEPLOYMENTS, &deployment(name, replicas)).await)?;
    wait_deployment(cluster, name, replicas).await
}

pub(crate) async fn wait_deployment(
    cluster: &mut ControlPlane,
    name: &str,
    replicas: usize,
) -> Result<(), String> {
    let path = format!("{DEPLOYMENTS}/{name}");
    cluster.wait_field(&path, "/status/availableReplicas", &json!(replicas)).await
}

/// Sets the number of replicas of a deployment, which is created if it does not exist.
pub(crate) async fn scale(
    cluster: &mut ControlPlane,
    name: &str,
    replicas: usize,
) -> Result<(), String> {
    let path = format!("{DEPLOYMENTS}/{name}");
    let change = json!({"spec": {"replicas": replicas}});

    let status = wait_for("a write", SETTLE_TIMEOUT, async || {
        let response = cluster.api.patch(&path, &change).await?;
        if response.status == 404 {
            Ok(404)
        } else {
            require_success(Ok(response)).map(|response| response.status)
        }
    })
    .await?;

    if status == 404 {
        return create_deployment(cluster, name, replicas).await;
    }
    wait_deployment(cluster, name, replicas).await
}

async fn check_deployment(cluster: &mut ControlPlane) -> Result<(), String> {
    let before = 5;
    let after = 12;
    create_deployment(cluster, "web", before).await?;

    let list = require_success(cluster.api.get(PODS).await)?;
    let revision = list.body["metadata"]["resourceVersion"].as_str().unwrap_or("0").to_owned();
    let path = format!("{PODS}?labelSelector=app%3Dweb&watch=1&resourceVersion={revision}");
    let mut watch = Watch::open(&cluster.access, &path).await?;
    scale(cluster, "web", after).await?;

    let mut added: BTreeMap<String, usize> = BTreeMap::new();
    let mut running = BTreeSet::new();
    let watched = async {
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
    tokio::time::timeout(SETTLE_TIMEOUT, watched).await.map_err(|_| "the watch is stuck")??;

    if added.len() != after - before || added.values().any(|times| *times != 1) {
        return Err(format!("the watch reported new pods: {added:?}"));
    }
    Ok(())
}

async fn check_job(cluster: &mut ControlPlane) -> Result<(), String> {
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let pod =
        json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "x"}]}});
    let job = json!({"metadata": {"name": "once"}, "spec": {"template": pod}});

    require_success(cluster.api.post(jobs, &job).await)?;
    cluster.wait_field(&format!("{jobs}/once"), "/status/succeeded", &json!(1)).await
}

async fn check_runaway_client(cluster: &mut ControlPlane) -> Result<(), String> {
    let templates = "/api/v1/namespaces/default/podtemplates";
    let template = |name: &str| {
        let pod = json!({"spec": {"containers": [{"name": "c", "image": "x"}]}});
        json!({"metadata": {"name": name}, "template": pod})
    };

    // A member that has not applied the last creation yet lets another pass.
    let mut rejection = None;
    for number in 0..2 * POD_TEMPLATES_MAX {
        let response = cluster.api.post(templates, &template(&format!("t{number}"))).await;
        rejection = require_success(response).err().map(|error| (number, error));
        if rejection.is_some() {
            break;
        }
    }

    let (created, error) = rejection.ok_or("no creation was rejected")?;
    if created < POD_TEMPLATES_MAX || !error.contains("too many keys under the prefix") {
        return Err(format!("after {created} objects: {error}"));
    }

    let label = json!({"metadata": {"labels": {"updated": "yes"}}});
    require_success(cluster.api.patch(&format!("{templates}/t0"), &label).await)?;
    let other = json!({"metadata": {"name": "beside-runaway"}});
    require_success(cluster.api.post("/api/v1/namespaces/default/configmaps", &other).await)?;

    require_success(cluster.api.delete(templates, &json!({})).await)?;
    require_success(cluster.api.post(templates, &template("after-cleanup")).await).map(drop)
}

async fn check_custom_resources(cluster: &mut ControlPlane) -> Result<(), String> {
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
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    require_success(cluster.api.post(definitions, &definition).await)?;

    let things = "/apis/norn.test/v1/namespaces/default/things";
    wait_for("the new resource", SETTLE_TIMEOUT, async || {
        require_success(cluster.api.get(things).await)
    })
    .await?;

    // The store accepts requests of up to 1.5 MiB.
    for (kib, fits) in [(10, true), (1400, true), (1600, false)] {
        let name = format!("t{kib}");
        let thing = json!({
            "apiVersion": "norn.test/v1", "kind": "Thing", "metadata": {"name": name}, "data": "x".repeat(kib << 10),
        });
        let response = wait_for("a response", SETTLE_TIMEOUT, async || {
            let response = cluster.api.post(things, &thing).await?;
            // The apiserver may not know a new resource yet.
            if response.status == 404 { Err(response.message().to_owned()) } else { Ok(response) }
        })
        .await?;

        let is_too_large =
            !response.is_success() && response.message().contains("request is too large");
        let is_expected = if fits { response.is_success() } else { is_too_large };
        if !is_expected {
            return Err(format!("{kib} KiB: {} {}", response.status, response.message()));
        }

        if fits {
            let stored = require_success(cluster.api.get(&format!("{things}/{name}")).await)?;
            if stored.body["data"] != thing["data"] {
                return Err(format!("{kib} KiB came back changed"));
            }
        }
    }
    Ok(())
}

async fn check_namespace_deletion(cluster: &mut ControlPlane) -> Result<(), String> {
    let namespace = json!({"metadata": {"name": "gone"}});
    require_success(cluster.api.post("/api/v1/namespaces", &namespace).await)?;

    for number in 0..20 {
        let map =
            json!({"metadata": {"name": format!("m{number}")}, "data": {"n": number.to_string()}});
        require_success(cluster.api.post("/api/v1/namespaces/gone/configmaps", &map).await)?;
    }

    require_success(cluster.api.delete("/api/v1/namespaces/gone", &Value::Null).await)?;
    wait_for("the end of the namespace", SETTLE_TIMEOUT, async || {
        let response = cluster.api.get("/api/v1/namespaces/gone").await?;
        if response.status == 404 { Ok(()) } else { Err(response.body["status"].to_string()) }
    })
    .await?;

    let left =
        cluster.store.ctl(&["get", "--prefix", "--keys-only", "/registry/configmaps/gone/"]).ok();
    if left.trim().is_empty() { Ok(()) } else { Err(format!("left in the store: {left}")) }
}

/// Lists many objects in pages. Returns the `continue` token of the second page, which compactions
/// invalidate.
async fn check_paginated_list(cluster: &mut ControlPlane) -> Result<String, String> {
    let namespace = json!({"metadata": {"name": "many"}});
    require_success(cluster.api.post("/api/v1/namespaces", &namespace).await)?;

    let maps = "/api/v1/namespaces/many/configmaps";
    for number in 0..LIST_OBJECTS {
        let name = format!("m{number:05}");
        let map = json!({"metadata": {"name": name}, "data": {"n": number.to_string()}});
        require_success(cluster.api.post(maps, &map).await)?;
    }

    let mut names = Vec::new();
    let mut revisions = BTreeSet::new();
    let mut tokens = Vec::new();
    let mut path = format!("{maps}?limit={PAGE}");

    loop {
        let page = require_success(cluster.api.get(&path).await)?;
        let meta = &page.body["metadata"];
        revisions.insert(meta["resourceVersion"].to_string());
        for item in page.body["items"].as_array().into_iter().flatten() {
            names.push(item["metadata"]["name"].as_str().unwrap_or_default().to_owned());
        }

        // An object that is created during the list must not appear in it.
        let new = json!({"metadata": {"name": format!("m{:05}-new", names.len())}});
        require_success(cluster.api.post(maps, &new).await)?;

        let next_token = meta["continue"].as_str().unwrap_or_default();
        if next_token.is_empty() {
            break;
        }
        tokens.push(next_token.to_owned());
        path = format!("{maps}?limit={PAGE}&continue={next_token}");
    }

    let expected: Vec<String> = (0..LIST_OBJECTS).map(|number| format!("m{number:05}")).collect();
    names.retain(|name| name != "kube-root-ca.crt");
    if names != expected || revisions.len() != 1 {
        return Err(format!("{} objects in pages of {} revisions", names.len(), revisions.len()));
    }
    tokens.into_iter().next().ok_or_else(|| "there was one page only".to_owned())
}

async fn check_continue_token_expires(
    cluster: &mut ControlPlane,
    token: &str,
) -> Result<(), String> {
    let path = format!("/api/v1/namespaces/many/configmaps?limit={PAGE}&continue={token}");
    let timeout = Duration::from_secs(COMPACTION_SECONDS * 4);
    wait_for("a refusal", timeout, async || {
        let response = cluster.api.get(&path).await?;
        if response.status == 410 { Ok(()) } else { Err(response.status.to_string()) }
    })
    .await
}

async fn check_secret_encryption(cluster: &mut ControlPlane) -> Result<(), String> {
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = json!({"metadata": {"name": "password"}, "data": {"word": "aHVudGVyMg=="}});
    require_success(cluster.api.post(secrets, &secret).await)?;

    let found = require_success(cluster.api.get(&format!("{secrets}/password")).await)?;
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

async fn check_consistent_list_from_cache(cluster: &mut ControlPlane) -> Result<(), String> {
    require_success(cluster.api.get("/api/v1/namespaces/many/configmaps").await)?;
    let metrics = require_success(cluster.api.get("/metrics").await)?;
    let text = metrics.body.as_str().unwrap_or_default();

    let is_about_config_maps = |line: &&str| {
        line.starts_with("apiserver_watch_cache_consistent_read_total")
            && line.contains("\"configmaps\"")
    };
    let lines: Vec<&str> = text.lines().filter(is_about_config_maps).collect();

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
    require_success(cluster.api.post(EVENTS, &event).await)?;
    require_success(cluster.api.get(&format!("{EVENTS}/short")).await).map(drop)
}

async fn check_event_expires(cluster: &mut ControlPlane) -> Result<(), String> {
    // Events share leases, which may live a little longer than the event.
    wait_for("the end of an event", Duration::from_secs(EVENT_SECONDS * 2), async || {
        let response = cluster.api.get(&format!("{EVENTS}/short")).await?;
        if response.status == 404 { Ok(()) } else { Err(response.status.to_string()) }
    })
    .await
}
