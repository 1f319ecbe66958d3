//! The commands of the pages on first steps, a live migration and Kubernetes, as they are written
//! there.

use std::path::Path;
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{find_tool, nornctl_path, run};
use norn_tests::page::{self, Page, Terminal};
use norn_tests::poll::until;

use super::expected_output::{assert_output, shown_after};

const TIMEOUT: Duration = Duration::from_secs(60);

const FIRST_STEPS: &str = "getting-started/first-steps.md";
const MIGRATING: &str = "deploying/migrating-from-etcd.md";

fn fails(page: &Page, commands: &str) -> bool {
    !run(&mut page.command(commands), TIMEOUT).status.success()
}

/// Runs the next block of the page `name`, and compares its output with what the page shows.
#[track_caller]
fn run_and_compare(page: &mut Page, name: &str, start: &str) {
    assert_output(name, start, &page.run(start));
}

#[test]
fn getting_started() {
    let server = Server::start();
    let mut page = Page::open(FIRST_STEPS);
    page.sh(&format!("export ETCDCTL_ENDPOINTS={}", server.client_url()));
    for start in ["nornctl put", "nornctl get config", "nornctl get --prefix", "nornctl del"] {
        run_and_compare(&mut page, FIRST_STEPS, start);
    }

    let watch = page.take("nornctl watch");
    let watch = page.spawn(&watch);
    until("a watcher", TIMEOUT, || {
        let metrics = norn_tests::http::get(&server.client_address(), "/metrics").text();
        metrics.contains("etcd_debugging_mvcc_watcher_total 1").then_some(())
    });
    page.run("nornctl put config/color green");
    watch.wait_for(&shown_after(FIRST_STEPS, "nornctl put config/color green"));

    run_and_compare(&mut page, FIRST_STEPS, "export first=");
    let replay = page.take("nornctl watch config/color");
    page.spawn(&replay).wait_for(&shown_after(FIRST_STEPS, &replay));

    run_and_compare(&mut page, FIRST_STEPS, "nornctl txn");

    let lease = page.take("lease=");
    assert_output(FIRST_STEPS, &lease, &page.spawn(&lease).wait_for("TTL(30)\n"));

    // `mkdir` fails if both commands hold the lock at once.
    page.replace("sleep 5", "mkdir held && sleep 1 && rmdir held");
    let lock = page.take("nornctl lock");
    for terminal in [page.spawn(&lock), page.spawn(&lock)] {
        terminal.wait_for(&shown_after(FIRST_STEPS, &lock));
        terminal.join();
    }
    page.finish();
}

/// Replaces the addresses of the three machines that the pages use. Returns their client and peer
/// addresses.
fn replace_machines(page: &mut Page) -> [(String, String); 3] {
    [1, 2, 3].map(|n| {
        (
            page.replace_address(&format!("10.0.0.{n}:2379")),
            page.replace_address(&format!("10.0.0.{n}:2380")),
        )
    })
}

/// The flags of a member that the pages abbreviate as `...`.
fn url_flags(scheme: &str, n: usize) -> String {
    format!(
        "--listen-client-urls {scheme}://10.0.0.{n}:2379 --advertise-client-urls {scheme}://10.0.0.{n}:2379 \
         --listen-peer-urls {scheme}://10.0.0.{n}:2380 --initial-advertise-peer-urls {scheme}://10.0.0.{n}:2380"
    )
}

#[test]
fn live_migration_from_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5") else { return };
    let mut page = Page::open(MIGRATING);
    page.install("etcd", &etcd);
    let machines = replace_machines(&mut page);
    page.replace_address("10.0.0.11:2379");
    let new_peer = page.replace_address("10.0.0.11:2380");
    page.replace("https://m1:2380", &format!("http://{new_peer}"));
    page.replace("n4:2380", &machines[1].1);
    let n1 = format!("{} --initial-cluster n1=http://10.0.0.1:2380", url_flags("http", 1));
    let get = |page: &mut Page, n: usize| {
        page.sh(&format!("ETCDCTL_ENDPOINTS=10.0.0.{n}:2379 nornctl get k --print-value-only"))
    };

    let _server = page.spawn(&format!("exec etcd --name n1 {n1}")).ready();
    page.sh("export ETCDCTL_ENDPOINTS=10.0.0.1:2379");
    page.sh("nornctl put k from-etcd");

    let live = page::block(MIGRATING, "nornctl migrate");
    let migration = page.spawn(&format!("echo yes | {live}"));
    migration.wait_for("--initial-cluster-state");
    let cluster = "--initial-cluster-state existing --initial-cluster";
    let m1 = format!(
        "nornd --name m1 {} {cluster} n1=http://10.0.0.1:2380,m1=http://10.0.0.11:2380",
        url_flags("http", 11)
    );
    let _m1 = page.spawn(&m1).ready();
    migration.join();
    assert_eq!(get(&mut page, 11), "from-etcd\n");

    // The migrated cluster still has etcd's procedure for adding a member.
    let by_hand = |start: &str| page::block("reference/manual-membership.md", start);
    page.sh("export ETCDCTL_ENDPOINTS=10.0.0.11:2379");
    page.sh(&by_hand("nornctl member add"));
    let n4 = format!(
        "nornd --name n4 {} {cluster} m1=http://10.0.0.11:2380,n4=http://10.0.0.2:2380",
        url_flags("http", 2)
    );
    let _n4 = page.spawn(&n4).ready();
    let promote = by_hand("id=");
    until("the learner to catch up", TIMEOUT, || (!fails(&page, &promote)).then_some(()));
    // As in etcd, the response does not wait for the learner to apply its promotion.
    let read = "ETCDCTL_ENDPOINTS=10.0.0.2:2379 nornctl get k";
    until("n4 to serve reads", TIMEOUT, || (!fails(&page, read)).then_some(()));
    assert_eq!(get(&mut page, 2), "from-etcd\n");
}

/// The command of the static pod that this kubeadm writes for the page's configuration.
fn kubeadm_command(page: &mut Page, kubeadm: &Path) -> String {
    let documented = &page::blocks(&page::read("deploying/kubernetes.md"), "yaml")[0];
    let dir = page.dir().display().to_string();
    let kubeadm = kubeadm.display();
    let version = page.sh(&format!("{kubeadm} version -o short"));
    let config = format!(
        "apiVersion: kubeadm.k8s.io/v1beta4\nkind: InitConfiguration\n\
         localAPIEndpoint: {{advertiseAddress: 10.0.0.1}}\n\
         nodeRegistration: {{name: cp1, criSocket: 'unix://{dir}/none.sock'}}\n---\n\
         {documented}kubernetesVersion: {version}certificatesDir: {dir}/pki\n"
    );
    std::fs::write(page.dir().join("kubeadm.yaml"), config).expect("a file");
    page.sh(&format!(
        "for name in ca server peer healthcheck-client; do {kubeadm} init phase certs etcd-$name --config kubeadm.yaml; done\n\
         mkdir manifests\n\
         KUBEADM_INIT_DRYRUN_DIR=manifests {kubeadm} init phase etcd local --dry-run --config kubeadm.yaml"
    ));
    let manifest = page.sh("cat $(find manifests -name etcd.yaml)");
    assert!(manifest.contains("image: registry.example.com/norn/etcd:3.7.5-norn."), "{manifest}");
    let words = manifest.lines().skip_while(|line| line.trim() != "- command:").skip(1);
    let words: Vec<&str> = words.map_while(|line| line.strip_prefix("    - ")).collect();
    // Both client URLs become the same one.
    format!("exec {}", words.join(" ").replace(",https://10.0.0.1:2379", ""))
}

/// Runs the page with the kubeadm in this directory of `target`.
fn kubernetes(installed: &str) {
    let kubeadm =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../target/{installed}/bin/kubeadm"));
    if !kubeadm.exists() {
        return norn_tests::skip::skip("kubeadm is missing: run .ci/kubernetes");
    }
    let Some(etcd) = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5") else { return };
    let mut page = Page::open("deploying/kubernetes.md");
    page.install("etcd-3.5", &etcd);
    page.install("etcdctl", nornctl_path());
    let pod = kubeadm_command(&mut page, &kubeadm);
    let machines = replace_machines(&mut page);
    page.replace("127.0.0.1:2379", &machines[0].0);
    let metrics = page.replace_address("127.0.0.1:2381");
    page.replace("/var/lib/etcd", "etcd-data");
    page.replace("=/pki/", "=pki/etcd/");
    page.replace("/backup/$(date +%a-%H).db", "backup.db");
    let norn = pod.replacen("etcd", "nornd", 1);
    let ctl = "nornctl --endpoints=https://127.0.0.1:2379 --cacert=/pki/ca.crt --cert=/pki/healthcheck-client.crt --key=/pki/healthcheck-client.key";

    // .ci/package/image runs the build command.
    page.take("podman build");
    let server = page.spawn(&norn).ready();
    for probe in ["/livez", "/readyz"] {
        assert_eq!(norn_tests::http::get(&metrics, probe).text(), "ok\n");
    }
    page.sh(&format!("{ctl} put /registry/k v"));
    let cron_job = &page::blocks(&page::read("deploying/kubernetes.md"), "yaml")[1];
    let (_, backup) = cron_job.split_once("args:\n").expect("the command of the CronJob");
    let backup = backup.split_once("volumeMounts").expect("its end").0;
    page.sh(&backup.trim().trim_start_matches("- ").replace('\n', " "));
    server.stop();

    // kubeadm 1.33 writes the flags of etcd 3.5, so its manifest also runs on that.
    let export = page::block(MIGRATING, "systemctl disable --now $unit");
    let export = format!("data=/var/lib/etcd\n{}", export.replace("systemctl", "true"));
    if pod.contains("--experimental-initial-corrupt-check") {
        page.sh(&format!("version=3.5\n{export}"));
        let server = page.spawn(&pod.replacen("etcd", "etcd-3.5", 1)).ready();
        assert_eq!(page.sh(&format!("{ctl} get /registry/k")), "/registry/k\nv\n");
        server.stop();
    } else {
        page.sh(&format!("version=3.7\n{export}"));
    }

    // .ci/control-plane runs kube-apiserver with these flags, on three members.
    assert!(page.take("kube-apiserver").contains("--etcd-servers="));

    let restore = page::block("operating/kubernetes-recovery.md", "nornutl recover")
        .replace("/var/tmp/restored.db", "backup.db");
    let mut printed_flags = String::new();
    // The certificates are valid for 127.0.0.1, so the three members can share them.
    let members = [1, 2, 3].map(|n| {
        let on_node = |text: &str| {
            let text = text.replace("/var/lib/etcd", &format!("cp{n}-data"));
            let text = text
                .replace("name cp1", &format!("name cp{n}"))
                .replace("name=cp1", &format!("name=cp{n}"));
            let text = text.replace("urls=https://127.0.0.1:2379", "urls=https://10.0.0.1:2379");
            let text = text.replace("urls=https://10.0.0.1", &format!("urls=https://10.0.0.{n}"));
            text.replace("urls https://10.0.0.1", &format!("urls https://10.0.0.{n}"))
        };
        let recover = on_node(restore.trim());
        let output =
            page.sh(&format!("mkdir -p cp{n}-data/member\necho yes | {recover} {printed_flags}"));
        printed_flags = output.lines().last().expect("the flags").to_owned();

        page.spawn(&on_node(&norn).replace("http://127.0.0.1:2381", ""))
    });
    let _members = members.map(Terminal::ready);
    let bump: i64 = printed_flags.rsplit(' ').next().unwrap().parse().expect("the bump");
    let response = page.sh(&format!("{ctl} get /registry/k -w json"));
    assert!(response.contains(&format!("\"revision\":{}", bump + 2)), "{response}");
    page.finish();
}

#[test]
fn kubernetes_with_kubeadm_1_33() {
    kubernetes("kubeadm-1.33");
}

#[test]
fn kubernetes_with_kubeadm_1_34() {
    kubernetes("kubernetes");
}
