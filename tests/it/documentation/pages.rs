//! The commands of the pages on first steps, production, security, migration and Kubernetes, as
//! they are written there.

use std::path::Path;
use std::time::Duration;

use norn_tests::Server;
use norn_tests::command::{etcdctl, find_tool, nornbackup_path, nornctl_path, run};
use norn_tests::page::{self, Page, Terminal};
use norn_tests::poll::until;

use super::expected_output::{assert_output, assert_wording, shown_after};

const TIMEOUT: Duration = Duration::from_secs(60);

const FIRST_STEPS: &str = "getting-started/first-steps.md";
const PRODUCTION: &str = "deploying/production.md";
const SECURITY: &str = "deploying/security.md";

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

/// Starts the host `nN` as its unit would, with its own certificates, data directory and ports.
fn start_host(page: &Page, n: usize, config: &str) -> Terminal {
    let config = (config.replace("/etc/norn/tls", &format!("tls/n{n}")))
        .replace("/var/lib/norn/data", &format!("data{n}"))
        .replace("0.0.0.0:2379", &format!("n{n}:2379"))
        .replace("127.0.0.1:2381", &format!("n{n}:2381"));
    page.spawn(&format!(
        "cat > n{n}.yml <<'END'\nname: n{n}\n{config}END\nexec nornd --config-file n{n}.yml"
    ))
}

/// Runs the next block, which calls the shell functions of the path to production.
fn issue_certificates(page: &mut Page, start: &str) {
    let block = page.take(start);
    page.sh(&format!("source ./functions\n{block}"));
}

fn connect(page: &mut Page) {
    let probe = page.take("curl").replace("127.0.0.1:2381", "n1:2381");
    assert_output(PRODUCTION, "curl", &page.sh(&probe));

    let first_write = page.take("nornctl endpoint health");
    assert_wording(PRODUCTION, &first_write, &page.sh(&format!("exec 2>&1\n{first_write}")));
    assert!(fails(page, "ETCDCTL_USER= nornctl get greeting"));
}

fn back_up(page: &mut Page) {
    page.run("install -d");
    let follower = page.spawn("source /etc/norn/nornbackup.env\nnornbackup follow $TARGET $FLAGS");
    follower.wait_for("saved a snapshot");
    assert_wording(PRODUCTION, "nornbackup status", &page.run("nornbackup status"));

    page.run("cp /usr/share/doc/norn");
    let verify = page.sh("sed -n 's|^ExecStart=/usr/bin/||p' etc/nornbackup-verify.service");
    page.sh(&format!("source /etc/norn/nornbackup.env\n{verify}"));
}

fn diagnose(page: &mut Page) {
    let command = page.take("nornctl diagnose");
    let report = run(&mut page.command(&command), TIMEOUT);

    // A busy machine may cause warnings, which have the status 6.
    if report.status.code() != Some(6) {
        assert_wording(PRODUCTION, &command, &report.ok());
    }
}

#[test]
fn production_and_security() {
    if !["curl", "openssl"].into_iter().all(norn_tests::skip::require_program) {
        return;
    }
    let mut page = Page::open(PRODUCTION);
    page.install("nornbackup", nornbackup_path());
    for n in 1..=3 {
        for port in [2379, 2380, 2381] {
            page.replace_address(&format!("n{n}:{port}"));
        }
    }
    page.replace_address("0.0.0.0:2391");
    page.replace("/etc/norn", "etc");
    page.replace("/etc/systemd/system", "etc");
    page.replace("/backup/norn", "backup");
    page.replace("/usr/share/doc/norn", concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    // .ci/hosts runs the package with its user and its units.
    page.replace("-o norn ", "");
    page.replace("systemctl ", "true ");
    page.take("apt install");

    let functions = page.take("request()");
    std::fs::write(page.dir().join("functions"), functions).expect("a file");
    issue_certificates(&mut page, "hosts=");
    run_and_compare(&mut page, PRODUCTION, "ls ");

    page.run("install -D");
    let config = std::fs::read_to_string(page.dir().join("etc/nornd.yml")).expect("the copy");
    assert_eq!(page::blocks(&page::read(PRODUCTION), "yaml")[0], config);
    page.run("systemctl enable");
    let hosts = [1, 2, 3].map(|n| start_host(&page, n, &config));
    run_and_compare(&mut page, PRODUCTION, "export ETCDCTL_ENDPOINTS");
    let hosts = hosts.map(Terminal::ready);

    connect(&mut page);
    back_up(&mut page);
    diagnose(&mut page);

    page.continue_with(SECURITY);
    assert!(page.run("nornctl user add alice").ends_with("OK\n"));
    assert!(fails(&page, "ETCDCTL_USER=alice:wonder nornctl put other x"));
    page.run("openssl genpkey");

    // A client's certificate must already work before the members require it.
    issue_certificates(&mut page, "for client");
    page.run("export ETCDCTL_CERT");
    page.sh("nornctl get greeting");

    let section = "client-transport-security:\n";
    let mutual_tls = &page::blocks(&page::read(SECURITY), "yaml")[0];
    let config = config.replace(section, &format!("{section}{mutual_tls}"))
        + "auth-token: jwt,sign-method=EdDSA,priv-key=token.key\n";
    hosts.into_iter().for_each(Terminal::stop);
    let _hosts = [1, 2, 3].map(|n| start_host(&page, n, &config)).map(Terminal::ready);

    page.sh("nornctl get greeting");
    assert!(fails(&page, "ETCDCTL_CERT= ETCDCTL_KEY= nornctl --command-timeout 1s get greeting"));
    run_and_compare(&mut page, SECURITY, "ETCDCTL_USER= ");

    issue_certificates(&mut page, "issue tls/ca tls/gateway");
    page.sh("ETCDCTL_CERT=tls/gateway.pem ETCDCTL_KEY=tls/gateway.key nornctl put k v");
    page.finish();

    let curl = |ca: &str, name: &str| {
        let files = format!("--cacert tls/{ca}.pem --cert tls/{name}.pem --key tls/{name}.key");
        format!("curl --fail --noproxy '*' {files}")
    };
    let log_in =
        r#"https://n1:2379/v3/auth/authenticate -d '{"name":"alice","password":"wonder"}'"#;
    page.sh(&format!("{} {log_in}", curl("ca", "gateway")));
    assert!(fails(&page, &format!("{} {log_in}", curl("ca", "alice"))));
    let get_members = |name: &str| format!("{} https://n1:2380/members", curl("peer-ca", name));
    assert!(page.sh(&get_members("n2/peer")).contains("\"n3\""));
    for client in ["alice", "gateway", "n2/server"] {
        assert!(fails(&page, &get_members(client)), "the peer port accepts {client}");
    }
}

#[test]
fn migrating_from_etcd() {
    let (Some(etcd), Some(etcdctl)) = (find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5"), etcdctl())
    else {
        return;
    };
    let mut page = Page::open("deploying/migrating-from-etcd.md");
    page.install("etcd", &etcd);
    page.install("etcdctl", &etcdctl);
    page.replace("/var/lib/etcd", "etcd-data");
    let machines = replace_machines(&mut page);
    page.replace("n1:2379", &machines[0].0);
    page.replace_address("10.0.0.11:2379");
    let new_peer = page.replace_address("10.0.0.11:2380");
    page.replace("m1:2380", &new_peer);
    page.replace("n4:2380", &machines[1].1);
    let n1 = format!("{} --initial-cluster n1=http://10.0.0.1:2380", url_flags("http", 1));
    let get = |page: &mut Page, n: usize| {
        page.sh(&format!("ETCDCTL_ENDPOINTS=10.0.0.{n}:2379 nornctl get k --print-value-only"))
    };

    let start_etcd = format!("exec etcd --name n1 --data-dir /var/lib/etcd {n1}");
    let server = page.spawn(&start_etcd).ready();
    page.sh("etcdctl --endpoints 10.0.0.1:2379 put k from-etcd");
    page.run("etcdctl --endpoints");
    server.stop();
    let in_place = page.take("nornd --name n1").replace("...", &n1);
    // It needs a host with systemd, and starts the same command.
    page.take("install -D -m 644 /usr/share/doc/norn");
    let server = page.spawn(&format!("exec {in_place}")).ready();
    assert_eq!(get(&mut page, 1), "from-etcd\n");
    page.sh("nornctl --endpoints 10.0.0.1:2379 put k from-norn");
    server.stop();

    // The rollback comes before the live migration, which ends the member n1.
    let live = page.take("nornctl --endpoints");
    page.run("nornutl export");
    // It needs containers, so `.ci/hosts/drop-in` runs it.
    page.take("docker compose stop");
    let _server = page.spawn(&start_etcd).ready();
    assert_eq!(get(&mut page, 1), "from-norn\n");

    let migration = page.spawn(&format!("echo yes | {live}"));
    migration.wait_for("--initial-cluster-state");
    let cluster = "--initial-cluster-state existing --initial-cluster";
    let m1 = format!(
        "nornd --name m1 {} {cluster} n1=http://10.0.0.1:2380,m1=http://10.0.0.11:2380",
        url_flags("http", 11)
    );
    let _m1 = page.spawn(&m1).ready();
    migration.join();
    assert_eq!(get(&mut page, 11), "from-norn\n");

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
    assert_eq!(get(&mut page, 2), "from-norn\n");
    page.finish();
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
    let export = page::block("deploying/migrating-from-etcd.md", "nornutl export");
    if pod.contains("--experimental-initial-corrupt-check") {
        page.sh(&export.replacen("export", "export --target-version 3.5", 1));
        let server = page.spawn(&pod.replacen("etcd", "etcd-3.5", 1)).ready();
        assert_eq!(page.sh(&format!("{ctl} get /registry/k")), "/registry/k\nv\n");
        server.stop();
    } else {
        page.sh(&export);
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
