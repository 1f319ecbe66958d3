//! Nodes that exist only as objects. They renew their leases, and report every pod that is assigned
//! to them as running.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tokio::time::{interval, sleep};

use crate::control_plane::api::{ApiClient, ApiserverAccess, Watch};

/// Time between two renewals of a node's lease, as for real kubelets.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Number of connections that all nodes share. Real nodes have one each.
const CONNECTIONS: usize = 4;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(200);

/// Registers the nodes, and keeps them alive until the program ends.
pub(crate) async fn start(access: &Arc<ApiserverAccess>, count: usize) -> Result<(), String> {
    register(access, count).await?;
    start_running_pods(access);
    Ok(())
}

/// Creates the nodes, and starts the renewal of their leases.
async fn register(access: &Arc<ApiserverAccess>, count: usize) -> Result<(), String> {
    let mut tasks = Vec::new();
    for first in 0..CONNECTIONS {
        let mut api = ApiClient::new(access);
        tasks.push(tokio::spawn(async move {
            for node in (first..count).step_by(CONNECTIONS) {
                let response = api.post("/api/v1/nodes", &node_object(node)).await?;
                if !response.is_success() {
                    return Err(format!("node {node}: {}", response.message()));
                }
            }

            tokio::spawn(renew_leases(api, first, count));
            Ok(())
        }));
    }

    for task in tasks {
        task.await.map_err(|error| error.to_string())??;
    }
    Ok(())
}

fn start_running_pods(access: &Arc<ApiserverAccess>) {
    let (work, pods) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(watch_pods(Arc::clone(access), work));

    let pods = Arc::new(tokio::sync::Mutex::new(pods));
    for _ in 0..CONNECTIONS {
        let mut api = ApiClient::new(access);
        let pods = Arc::clone(&pods);
        tokio::spawn(async move {
            loop {
                let next = pods.lock().await.recv().await;
                let Some(pod) = next else { return };
                run_pod(&mut api, &pod).await;
            }
        });
    }
}

/// The current time in Kubernetes' format.
fn now() -> String {
    norn_go::timestamp(SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970"))
}

fn node_name(node: usize) -> String {
    format!("node-{node:05}")
}

fn node_object(node: usize) -> Value {
    let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110"});
    let now = now();
    json!({
        "metadata": {"name": node_name(node), "labels": {"kubernetes.io/hostname": node_name(node), "kubernetes.io/os": "linux"}},
        "status": {
            "capacity": resources,
            "allocatable": resources,
            "conditions": [{
                "type": "Ready", "status": "True", "reason": "KubeletReady",
                "lastHeartbeatTime": now, "lastTransitionTime": now,
            }],
        },
    })
}

/// Renews the leases of every `CONNECTIONS`th node, with one update each, as long as no other
/// client writes them.
async fn renew_leases(mut api: ApiClient, first: usize, count: usize) {
    const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let mut leases: Vec<Value> = (first..count)
        .step_by(CONNECTIONS)
        .map(|node| {
            json!({
                "metadata": {"name": node_name(node)},
                "spec": {"holderIdentity": node_name(node), "leaseDurationSeconds": 40},
            })
        })
        .collect();

    let mut rounds = interval(RENEW_INTERVAL);
    loop {
        rounds.tick().await;
        for lease in &mut leases {
            lease["spec"]["renewTime"] = now().into();

            let path =
                format!("{LEASES}/{}", lease["metadata"]["name"].as_str().unwrap_or_default());
            let is_new = lease["metadata"]["resourceVersion"].is_null();
            let renewed =
                if is_new { api.post(LEASES, lease).await } else { api.put(&path, lease).await };

            match renewed {
                Ok(response) if response.is_success() => *lease = response.body,
                // After an error, the current state of the lease is unknown.
                _ => {
                    if let Ok(found) = api.get(&path).await
                        && found.is_success()
                    {
                        *lease = found.body;
                    }
                }
            }
        }
    }
}

/// Watches all pods that are assigned to a node, and passes on each change.
async fn watch_pods(access: Arc<ApiserverAccess>, work: tokio::sync::mpsc::UnboundedSender<Value>) {
    const PODS: &str = "/api/v1/pods?fieldSelector=spec.nodeName!%3D";
    let mut api = ApiClient::new(&access);

    loop {
        let Ok(list) = api.get(PODS).await else {
            sleep(PAUSE_AFTER_FAILURE).await;
            continue;
        };
        for pod in list.body["items"].as_array().into_iter().flatten() {
            drop(work.send(pod.clone()));
        }

        let revision = list.body["metadata"]["resourceVersion"].as_str().unwrap_or("0").to_owned();
        let path = format!("{PODS}&watch=1&resourceVersion={revision}");
        if let Ok(mut watch) = Watch::open(&access, &path).await {
            while let Some(event) = watch.next().await {
                match event["type"].as_str() {
                    Some("ADDED" | "MODIFIED") => drop(work.send(event["object"].clone())),
                    Some("ERROR") => break,
                    _ => {}
                }
            }
        }

        sleep(PAUSE_AFTER_FAILURE).await;
    }
}

/// Reports a pod as running, or removes it if it is being deleted. After a failure, the next event
/// of the pod or the next list repeats it.
async fn run_pod(api: &mut ApiClient, pod: &Value) {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let meta = &pod["metadata"];
    let path =
        format!("/api/v1/namespaces/{}/pods/{}", text(&meta["namespace"]), text(&meta["name"]));

    if !meta["deletionTimestamp"].is_null() {
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": meta["uid"]}});
        drop(api.delete(&path, &options).await);
    } else if pod["status"]["phase"] == "Pending" {
        drop(api.patch(&format!("{path}/status"), &started_status(pod)).await);
    }
}

/// The status that a kubelet reports for a pod that it has started. A job's pod ends at once.
fn started_status(pod: &Value) -> Value {
    let is_job = pod["metadata"]["ownerReferences"][0]["kind"] == "Job";
    let phase = if is_job { "Succeeded" } else { "Running" };
    let ready = if is_job { "False" } else { "True" };
    let now = now();
    let state = if is_job {
        json!({"terminated": {"exitCode": 0, "startedAt": now, "finishedAt": now}})
    } else {
        json!({"running": {"startedAt": now}})
    };

    json!({"status": {
        "phase": phase,
        "startTime": now,
        "conditions": [
            {"type": "PodScheduled", "status": "True", "lastTransitionTime": now},
            {"type": "ContainersReady", "status": ready, "lastTransitionTime": now},
            {"type": "Ready", "status": ready, "lastTransitionTime": now},
        ],
        "containerStatuses": [{
            "name": pod["spec"]["containers"][0]["name"], "image": "x", "imageID": "", "ready": !is_job,
            "started": !is_job, "restartCount": 0, "state": state,
        }],
    }})
}
