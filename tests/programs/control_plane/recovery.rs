//! The checklists of docs/operating/kubernetes-recovery.md, as they are written, beside a running
//! backup.

use std::collections::BTreeSet;

use norn_tests::command::{nornbackup_path, run};
use norn_tests::page::{Page, Terminal};
use serde_json::{Value, json};
use tokio::task::block_in_place;

use crate::control_plane::features::{
    create_deployment, deployment, require_success, scale, wait_deployment,
};
use crate::control_plane::machines::{COUNT, address};
use crate::control_plane::processes::{COMPONENTS, ControlPlane, SETTLE_TIMEOUT};
use crate::control_plane::{Report, wait_for};

/// The examples in the page.
const TIME: &str = "2026-12-25 14:05";
const STATUS: &str = "nornbackup status $BACKUP --encryption-key-file $KEY -w json";
const SHOP: &str = "/api/v1/namespaces/shop";
const WEB: &str = "/apis/apps/v1/namespaces/shop/deployments/web";

pub(crate) async fn run_all(cluster: &mut ControlPlane, report: &mut Report) {
    let name = "a deleted namespace, the whole cluster and a lost node are restored as documented";
    let restore = async |cluster: &mut ControlPlane| {
        let mut operator = block_in_place(|| Operator::new(cluster));
        undo_namespace(cluster, &mut operator).await?;
        restore_cluster(cluster, &mut operator).await?;
        replace_first_node(cluster, &mut operator).await
    };
    report.step(cluster, name, restore).await;
}

/// Runs the page's commands. Each machine has its own `/etc/kubernetes`, under `cpN`.
struct Operator {
    page: Page,
    _follower: Terminal,
}

impl Operator {
    fn new(cluster: &ControlPlane) -> Operator {
        let mut page = Page::open("operating/kubernetes-recovery.md");
        page.install("nornbackup", nornbackup_path());
        page.install("kubectl", &cluster.kubectl);
        page.install("kubeadm", &cluster.kubectl.with_file_name("kubeadm"));

        adapt_examples(&mut page, cluster);
        create_manifests(&page);
        std::fs::write(page.dir().join("backup.key"), "5a".repeat(32)).expect("a file");

        page.sh("export HOME=$PWD");
        page.run("export BACKUP");
        let follower = page.spawn(&format!(
            "nornbackup follow $BACKUP --encryption-key-file $KEY --endpoints {} {}",
            crate::control_plane::store::endpoints(),
            cluster.store.credentials.join(" ")
        ));
        follower.wait_for("saved a snapshot");

        Operator { page, _follower: follower }
    }

    /// Runs the next block on each machine, and then acts as the kubelets would.
    fn on_every_node(&mut self, cluster: &mut ControlPlane, block: &str) {
        block_in_place(|| {
            for machine in 1..=COUNT {
                let data_dir = cluster.store.data_dir(machine).display().to_string();
                let local = block
                    .replace("/etc/kubernetes/", &format!("cp{machine}/"))
                    .replace("/var/lib/etcd", &data_dir)
                    .replace("--name cp1", &format!("--name cp{machine}"));
                self.page.sh(&local);
            }

            let dir = self.page.dir();
            cluster.run_static_pods(|machine, name| {
                dir.join(format!("cp{machine}/manifests/{name}.yaml")).exists()
            });
        });
    }

    fn move_manifests(&mut self, cluster: &mut ControlPlane) {
        let block = self.page.take("mv /etc/kubernetes/");
        self.on_every_node(cluster, &block);
    }

    fn try_run(&self, commands: &str) -> Result<String, String> {
        let output = block_in_place(|| run(&mut self.page.command(commands), SETTLE_TIMEOUT));
        if output.status.success() {
            Ok(output.stdout)
        } else {
            Err(format!("{commands}: {}{}", output.stdout, output.stderr))
        }
    }

    /// Waits until the backup has all that the cluster has now. Returns the time after that.
    async fn wait_saved(&self, cluster: &ControlPlane) -> Result<String, String> {
        let parse = |text: &str| serde_json::from_str::<Value>(text).unwrap_or_default();
        let header = block_in_place(|| cluster.store.ctl(&["get", "any-key", "-w", "json"]).ok());
        let revision = parse(&header)["header"]["revision"].as_i64();

        wait_for("the backup", SETTLE_TIMEOUT, async || {
            let status = self.try_run(STATUS)?;
            let is_saved = parse(&status)["latest"]["revision"].as_i64() >= revision;
            is_saved.then_some(()).ok_or(status)
        })
        .await?;

        Ok(self.try_run("date '+%F %T.%N'")?.trim().to_owned())
    }
}

/// Replaces the page's paths and addresses with those of this cluster.
fn adapt_examples(page: &mut Page, cluster: &ControlPlane) {
    let path = |file| cluster.path(file).display().to_string();
    page.replace("/etc/kubernetes/pki", &path("pki"));
    page.replace("/etc/kubernetes/admin.conf", &path("conf/super-admin.conf"));
    page.replace("s3://my-bucket/my-cluster", "backup");
    page.replace("/root/backup.key", "backup.key");
    page.replace("/var/tmp/", "");

    page.replace("127.0.0.1", &address(1));
    for machine in 1..=COUNT {
        page.replace(&format!("10.0.0.{machine}"), &address(machine));
    }
}

/// Creates an empty manifest for each component on each machine.
fn create_manifests(page: &Page) {
    for machine in 1..=COUNT {
        let manifests = page.dir().join(format!("cp{machine}/manifests"));
        std::fs::create_dir_all(&manifests).expect("a directory");

        for name in COMPONENTS {
            std::fs::write(manifests.join(format!("{name}.yaml")), "").expect("a file");
        }
    }
}

/// The UIDs of an application's pods. A pod that is collected and created again gets another one.
async fn pods(
    cluster: &mut ControlPlane,
    namespace: &str,
    query: &str,
) -> Result<BTreeSet<String>, String> {
    let path = format!("/api/v1/namespaces/{namespace}/pods?labelSelector=app%3D{query}");
    let list = require_success(cluster.api.get(&path).await)?;

    let pods = list.body["items"].as_array().into_iter().flatten();
    let alive = pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    Ok(alive.map(|pod| pod["metadata"]["uid"].to_string()).collect())
}

/// Waits until the garbage collector has removed an object whose owner does not exist. It has
/// examined all older objects by then.
async fn wait_for_garbage_collector(cluster: &mut ControlPlane) -> Result<(), String> {
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"});
    let orphan = json!({"metadata": {"name": "orphan", "ownerReferences": [owner]}});
    require_success(cluster.api.post("/api/v1/namespaces/default/configmaps", &orphan).await)?;
    wait_until_gone(cluster, "/api/v1/namespaces/default/configmaps/orphan").await
}

async fn wait_until_gone(cluster: &mut ControlPlane, path: &str) -> Result<(), String> {
    wait_for(&format!("the deletion of {path}"), SETTLE_TIMEOUT, async || {
        cluster.restart_exited();
        let response = cluster.api.get(path).await?;
        if response.status == 404 { Ok(()) } else { Err(response.body["status"].to_string()) }
    })
    .await
}

async fn undo_namespace(cluster: &mut ControlPlane, operator: &mut Operator) -> Result<(), String> {
    let namespace = |name| json!({"metadata": {"name": name}});
    require_success(cluster.api.post("/api/v1/namespaces", &namespace("shop")).await)?;
    let deployments = WEB.trim_end_matches("/web");
    require_success(cluster.api.post(deployments, &deployment("web", 3)).await)?;
    cluster.wait_field(WEB, "/status/availableReplicas", &json!(3)).await?;

    let before = pods(cluster, "shop", "web").await?;
    let time = operator.wait_saved(cluster).await?;

    require_success(cluster.api.delete(SHOP, &Value::Null).await)?;
    require_success(cluster.api.post("/api/v1/namespaces", &namespace("shop-canary")).await)?;
    wait_until_gone(cluster, SHOP).await?;
    operator.wait_saved(cluster).await?;

    operator.move_manifests(cluster);
    let diff = operator.page.take("nornbackup diff").replace(TIME, &time);
    let diff = operator.try_run(&diff)?;
    if !diff.contains("- \"/registry/namespaces/shop\"\n") {
        return Err(format!("the diff lacks the namespace: {diff}"));
    }

    let undo = operator.page.take("nornbackup undo").replace(TIME, &time);
    operator.try_run(&format!("echo y | {undo}"))?;
    operator.move_manifests(cluster);

    let check = operator.page.take("kubectl --namespace shop");
    operator.try_run(&check)?;

    wait_for_garbage_collector(cluster).await?;
    require_success(cluster.api.get(&format!("{SHOP}-canary")).await)?;
    let after = pods(cluster, "shop", "web").await?;
    if after == before { Ok(()) } else { Err(format!("the pods {before:?} became {after:?}")) }
}

/// Everything that was written after the point is gone afterwards, and what was deleted is back.
async fn restore_cluster(
    cluster: &mut ControlPlane,
    operator: &mut Operator,
) -> Result<(), String> {
    create_deployment(cluster, "kept", 6).await?;

    let before = pods(cluster, "default", "kept").await?;
    let time = operator.wait_saved(cluster).await?;

    let kept = "/apis/apps/v1/namespaces/default/deployments/kept";
    require_success(cluster.api.delete(kept, &json!({})).await)?;
    create_deployment(cluster, "later", 4).await?;

    let list = require_success(cluster.api.get("/api/v1/namespaces/default/pods").await)?;
    let old_revision = list.body["metadata"]["resourceVersion"].as_str().unwrap_or("0").to_owned();
    operator.wait_saved(cluster).await?;

    let build = operator.page.take("nornbackup restore").replace(TIME, &time);
    operator.try_run(&build)?;
    operator.move_manifests(cluster);

    // Each run prints the flags for the next.
    let recover = operator.page.take("nornutl recover");
    let recover =
        format!("echo yes | {} $(tail -n 1 printed) > output; mv output printed", recover.trim());

    operator.try_run("touch printed")?;
    operator.on_every_node(cluster, &recover);
    operator.move_manifests(cluster);

    let check = operator.page.take("nornctl endpoint health");
    wait_for("the apiserver", SETTLE_TIMEOUT, async || {
        cluster.restart_exited();
        operator.try_run(&check)
    })
    .await?;

    operator.move_manifests(cluster);
    let status = operator.page.take("nornbackup status");
    wait_for("a new timeline", SETTLE_TIMEOUT, async || {
        let output = operator.try_run(&status)?;
        output.contains("of timeline 2").then_some(()).ok_or(output)
    })
    .await?;

    wait_for_garbage_collector(cluster).await?;
    wait_deployment(cluster, "kept", 6).await?;

    // The first list is of the apiserver's cache.
    for query in ["&resourceVersion=0", ""] {
        let kept = pods(cluster, "default", &format!("kept{query}")).await?;
        let later = pods(cluster, "default", &format!("later{query}")).await?;
        if kept != before || !later.is_empty() {
            return Err(format!("the pods {before:?} became {kept:?}, with the later {later:?}"));
        }
    }

    check_old_watch_is_rejected(cluster, &old_revision).await?;

    scale(cluster, "web", 7).await
}

/// A client that resumes its watch is told to relist.
async fn check_old_watch_is_rejected(cluster: &ControlPlane, revision: &str) -> Result<(), String> {
    let path = format!("/api/v1/namespaces/default/pods?watch=1&resourceVersion={revision}");
    let first = match &mut crate::control_plane::api::Watch::open(&cluster.access, &path).await {
        Ok(watch) => {
            watch.next().await.map_or_else(String::new, |event| event["object"]["code"].to_string())
        }
        Err(refused) => refused.clone(),
    };

    if !first.contains("410") {
        return Err(format!("a watch from before the restore began with {first}"));
    }
    Ok(())
}

/// Only the member of the first machine is lost, because the one apiserver runs there too.
async fn replace_first_node(
    cluster: &mut ControlPlane,
    operator: &mut Operator,
) -> Result<(), String> {
    let node = json!({"metadata": {"name": "cp1"}});
    require_success(cluster.api.post("/api/v1/nodes", &node).await)?;
    block_in_place(|| cluster.store.lose(1));

    let on_cp2 = operator.page.take("nornctl member list").replace("127.0.0.1", &address(2));
    let (list, remove) = on_cp2.split_at(on_cp2.find("nornctl member remove").ok_or("no removal")?);
    // The lost member may have been the leader.
    let members = wait_for("a leader", SETTLE_TIMEOUT, async || operator.try_run(list)).await?;
    let lost = members.lines().find(|line| line.contains(", cp1, ")).ok_or(members.clone())?;

    let id = lost.split(',').next().unwrap_or_default();
    operator.try_run(&remove.replace(" ID ", &format!(" {id} ")))?;

    // kubeadm's defaults are the files under /etc/kubernetes, and a version that it downloads.
    let config = cluster.path("kubeadm-2.yaml");
    let flags = format!("--config {} --kubeconfig $KUBECONFIG", config.display());
    let prepare = operator.page.take("kubeadm init phase");
    let printed =
        operator.try_run(&format!("kubeadm() {{ command kubeadm \"$@\" {flags}; }}\n{prepare}"))?;
    if !printed.contains("Using certificate key:") || !printed.contains("kubeadm join ") {
        return Err(format!("kubeadm printed no key or no command: {printed}"));
    }

    block_in_place(|| cluster.store.join(1));
    operator.page.finish();

    // A member can be promoted before it has published its name.
    wait_for("three started members", SETTLE_TIMEOUT, async || {
        let members = operator.try_run(list)?;
        let is_replaced = members.matches(", started, ").count() == COUNT && !members.contains(id);
        is_replaced.then_some(()).ok_or(members)
    })
    .await?;

    wait_until_gone(cluster, "/api/v1/nodes/cp1").await?;
    operator.wait_saved(cluster).await.map(drop)
}
