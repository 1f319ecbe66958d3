//! The procedures that take a cluster from etcd or from nothing to production, through a rotation
//! of its CAs and a recovery, and back to etcd.

use std::fs;

use norn_tests::command::{etcdctl, find_tool};
use norn_tests::page::{self, Page};
use norn_tests::skip::require_program;

use super::expected_output::{assert_output, assert_wording};
use super::hosts::{Host, Machines};

const PRODUCTION: &str = "deploying/production.md";
const SECURITY: &str = "deploying/security.md";
const MIGRATING: &str = "deploying/migrating-from-etcd.md";
const RECOVERY: &str = "operating/lost-quorum.md";

const HEALTH: &str = "nornctl endpoint health";

/// The unit of an etcd with mutual TLS, for the host `HOST`.
const ETCD_UNIT: &str = "\
Environment=ETCD_NAME=HOST
Environment=ETCD_DATA_DIR=/var/lib/etcd
Environment=ETCD_INITIAL_CLUSTER=n1=https://n1:2380,n2=https://n2:2380,n3=https://n3:2380
Environment=ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
Environment=ETCD_ADVERTISE_CLIENT_URLS=https://HOST:2379
Environment=ETCD_LISTEN_PEER_URLS=https://0.0.0.0:2380
Environment=ETCD_INITIAL_ADVERTISE_PEER_URLS=https://HOST:2380
Environment=ETCD_CERT_FILE=/etc/etcd/tls/server.pem
Environment=ETCD_KEY_FILE=/etc/etcd/tls/server.key
Environment=ETCD_TRUSTED_CA_FILE=/etc/etcd/tls/ca.pem
Environment=ETCD_CLIENT_CERT_AUTH=true
Environment=ETCD_PEER_CERT_FILE=/etc/etcd/tls/peer.pem
Environment=ETCD_PEER_KEY_FILE=/etc/etcd/tls/peer.key
Environment=ETCD_PEER_TRUSTED_CA_FILE=/etc/etcd/tls/peer-ca.pem
Environment=ETCD_PEER_CLIENT_CERT_AUTH=true
ExecStart=/usr/local/bin/etcd
";

fn has_programs() -> bool {
    ["curl", "openssl"].into_iter().all(require_program)
}

#[test]
fn production_gets_mutual_tls_and_new_cas() {
    if !has_programs() {
        return;
    }

    let mut blocks = Page::open(PRODUCTION);
    let mut machines = start_production(&mut blocks);
    back_up(&mut machines.hosts[0], &mut blocks);
    diagnose(&machines.hosts[0], &blocks.take("nornctl diagnose"));

    blocks.continue_with(SECURITY);
    let n1 = &mut machines.hosts[0];
    n1.run(&blocks.take("nornctl user add alice"));
    assert_fails(n1, "ETCDCTL_USER=alice:wonder nornctl put other x");

    use_jwts(&mut machines);
    require_certificates(&mut machines, &mut blocks);
    check_gateway_and_peer_port(&mut machines, &mut blocks);
    rotate_cas(&mut machines, &mut blocks);
    blocks.finish();
}

/// Follows steps 1 to 3 of the path to production.
fn start_production(blocks: &mut Page) -> Machines {
    let mut machines = Machines::new();
    blocks.take("apt install");
    machines.define(&blocks.take("request()"));
    machines.issue(&blocks.take("hosts="));

    machines.run_with_own_name(&blocks.take("install -D"));
    let shown = &page::blocks(&page::read(PRODUCTION), "yaml")[0];
    assert_eq!(*shown, machines.hosts[0].read("/etc/norn/nornd.yml"));
    machines.run_on_each(&blocks.take("systemctl enable"));

    let init = blocks.take("export ETCDCTL_ENDPOINTS");
    assert_output(PRODUCTION, &init, &machines.hosts[0].run(&init));
    machines.run_on_each(&init.replace("nornctl init", ""));

    let probe = blocks.take("curl");
    for host in &machines.hosts {
        host.wait_until_ready("nornd");
        assert_output(PRODUCTION, &probe, &host.repeat(&probe));
    }

    let n1 = &mut machines.hosts[0];
    let first_write = blocks.take(HEALTH);
    assert_wording(PRODUCTION, &first_write, &n1.run(&format!("exec 2>&1\n{first_write}")));
    assert_fails(n1, "ETCDCTL_USER= nornctl get greeting");

    machines
}

fn back_up(n1: &mut Host, blocks: &mut Page) {
    n1.run(&blocks.take("install -d"));
    let status = blocks.take("nornbackup status");
    assert_wording(PRODUCTION, &status, &n1.repeat(&status));

    n1.run(&blocks.take("cp /usr/share/doc/norn"));
    n1.repeat(&n1.script_of("nornbackup-verify"));
}

fn diagnose(n1: &Host, command: &str) {
    let report = n1.attempt(command);

    // A busy machine may cause warnings, which have the status 6.
    if report.status.code() != Some(6) {
        assert_wording(PRODUCTION, command, &report.ok());
    }
}

/// The setting takes effect with each member's next restart.
fn use_jwts(machines: &mut Machines) {
    let generate = page::block("reference/access-control.md", "openssl genpkey");
    machines.issue(&format!("cd tls\n{generate}"));

    let setting = "auth-token: jwt,sign-method=EdDSA,priv-key=tls/token.key";
    machines.run_on_each(&format!("echo '{setting}' >> /etc/norn/nornd.yml"));
}

fn require_certificates(machines: &mut Machines, blocks: &mut Page) {
    machines.issue(&blocks.take("for client"));
    let set_up = blocks.take("for user");
    machines.hosts[0].run(&set_up);

    // A client's certificate must already work before the members require it.
    machines.hosts[0].run("nornctl get greeting");
    machines.run_on_each(&blocks.take("sed -i -e"));

    let users = machines.hosts[0].run(&blocks.take("sed -i '/^ETCDCTL_USER="));
    assert_eq!(users, "admin\nalice\nbackup\nroot\n");

    let certificate = set_up.lines().find(|line| line.starts_with("export")).unwrap();
    machines.run_on_each(&format!("{certificate} ETCDCTL_USER="));

    let password = fs::read_to_string(machines.workstation_file("tls/root-password")).unwrap();
    for host in &machines.hosts {
        assert_fails(host, &format!("grep -r {} /etc/ tls", password.trim()));
    }

    let n1 = &mut machines.hosts[0];
    let as_alice = "ETCDCTL_CERT=tls/alice.pem ETCDCTL_KEY=tls/alice.key nornctl get";
    assert_eq!(n1.run(&format!("{as_alice} /app/color")), "/app/color\nblue\n");
    assert_fails(n1, &format!("{as_alice} greeting"));
    let password_only = "ETCDCTL_CERT= ETCDCTL_KEY= ETCDCTL_USER=alice:wonder";
    assert_fails(n1, &format!("{password_only} nornctl --command-timeout 1s get /app/color"));
    put_and_wait_for_backup(n1, "mutual-tls");
}

fn check_gateway_and_peer_port(machines: &mut Machines, blocks: &mut Page) {
    machines.issue(&blocks.take("issue tls/ca tls/gateway"));
    let n1 = &mut machines.hosts[0];

    let curl = |ca: &str, name: &str| {
        let files = format!("--cacert tls/{ca}.pem --cert tls/{name}.pem --key tls/{name}.key");
        format!("curl --fail --noproxy '*' {files}")
    };
    let log_in =
        r#"https://n1:2379/v3/auth/authenticate -d '{"name":"alice","password":"wonder"}'"#;
    n1.run(&format!("{} {log_in}", curl("ca", "gateway")));
    assert_fails(n1, &format!("{} {log_in}", curl("ca", "alice")));

    let get_members = |name: &str| format!("{} https://n1:2380/members", curl("peer-ca", name));
    assert!(n1.run(&get_members("n2/peer")).contains("\"n3\""));
    for client in ["alice", "gateway", "n2/server"] {
        assert_fails(n1, &get_members(client));
    }
}

fn rotate_cas(machines: &mut Machines, blocks: &mut Page) {
    let renew_member = blocks.take("install -o norn -m 400 -t /etc/norn/tls tls/n1/");
    let renew_backup = blocks.take("install -o norn -m 400 -t /etc/norn/tls tls/backup");
    let password = fs::read(machines.workstation_file("tls/root-password")).unwrap();
    machines.hosts[0].run("cp tls/admin.pem old.pem && cp tls/admin.key old.key");

    machines.issue(&blocks.take("mkdir tls/old"));
    machines.run_on_each(&blocks.take("install -o norn -m 400 -t /etc/norn/tls tls/both"));

    // The check must stop an operator who has not renewed a host's certificates.
    let check = blocks.take("openssl verify");
    assert_fails(&machines.hosts[0], &check);

    machines.issue(&page::block(PRODUCTION, "hosts="));
    machines.issue(&page::block(SECURITY, "for client"));

    // Open connections would hide a wrong file, so a member restarts while the certificates of both
    // CAs are in use, and another one at the end.
    machines.hosts[0].run(&renew_member);
    machines.hosts[0].run("systemctl restart nornd");
    machines.hosts[0].repeat(HEALTH);
    machines.run_with_own_name(&renew_member);
    machines.hosts[0].run(&renew_backup);
    machines.run_on_each(&check);

    let remove = blocks.take("install -o norn -m 400 -t /etc/norn/tls tls/new");
    for host in &machines.hosts {
        host.repeat(&remove);
    }
    machines.hosts[1].run("systemctl restart nornd");

    let n1 = &mut machines.hosts[0];
    n1.run("systemctl restart nornbackup");
    n1.repeat(HEALTH);
    put_and_wait_for_backup(n1, "rotated");

    let old_certificate = "ETCDCTL_CERT=old.pem ETCDCTL_KEY=old.key";
    assert_fails(n1, &format!("{old_certificate} nornctl --command-timeout 1s get greeting"));
    assert_eq!(fs::read(machines.workstation_file("tls/root-password")).unwrap(), password);
}

#[test]
fn production_goes_back_to_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd").filter(|_| has_programs()) else { return };
    let mut machines = start_production(&mut Page::open(PRODUCTION));
    let prepare = page::block(MIGRATING, "export unit=nornd");

    for host in &mut machines.hosts {
        host.shell.install("etcd", &etcd);
        host.run(&prepare.replace("n1", host.name));
        go_back(host);
    }

    let n1 = &mut machines.hosts[0];
    assert_eq!(count_norn_members(n1), 0);
    assert_eq!(n1.run("nornctl get greeting"), "greeting\nhello\n");
    assert_fails(n1, "ETCDCTL_USER= nornctl get greeting");
}

/// Follows steps 2 and 3 of the way back to etcd.
fn go_back(host: &mut Host) {
    host.run(&page::block(MIGRATING, "systemctl disable --now $unit"));
    host.run(&page::block(MIGRATING, "systemctl daemon-reload"));
    host.wait_until_ready("etcd");
    host.repeat(HEALTH);
}

#[test]
fn etcd_with_tls_is_migrated_and_gets_the_layout_of_production() {
    let Some(mut machines) = start_etcd() else { return };
    let mut blocks = Page::open(MIGRATING);
    machines.run_on_each(&blocks.take("export ETCDCTL_ENDPOINTS"));
    machines.hosts[0].repeat("etcdctl put from-etcd value");
    machines.hosts[0].run(&blocks.take("ETCDCTL_ENDPOINTS=https://n1:2379 etcdctl snapshot"));

    let migrate = blocks.take("mkdir -p /etc/systemd");
    let check = blocks.take(HEALTH);
    for host in &mut machines.hosts {
        host.run(&migrate);
        host.repeat(&check);
    }

    // etcd 3.5 accepts the data only if the trial period has kept the cluster version.
    let n1 = &mut machines.hosts[0];
    assert_eq!(count_norn_members(n1), 3);
    n1.run("nornctl put from-norn value");
    n1.run(&page::block(MIGRATING, "export unit=etcd"));
    go_back(n1);
    assert_eq!(count_norn_members(n1), 2);
    assert_eq!(keys(n1), ["from-etcd", "from-norn"]);
    n1.run(&migrate);

    let configure = blocks.take("install -D");
    let change_unit = blocks.take("systemctl disable --now etcd");
    let members = machines.hosts[0].repeat("nornctl member list");
    for host in &mut machines.hosts {
        host.run(&configure);
        host.run(&change_unit);
        host.repeat(HEALTH);
    }
    assert_eq!(machines.hosts[0].run("nornctl member list"), members);

    // The procedures for operating now apply.
    let n3 = &mut machines.hosts[2];
    replace_member(n3);
    assert_ne!(n3.repeat("nornctl member list"), members);
    assert_eq!(keys(n3), ["from-etcd", "from-norn"]);

    // Other tests run these, and `.ci/hosts/drop-in` runs the last one.
    for start in [
        "nornctl migrate",
        "export unit=etcd",
        "export unit=nornd",
        "systemctl disable --now $unit",
        "systemctl daemon-reload",
        "docker compose stop",
    ] {
        blocks.take(start);
    }
    blocks.finish();
}

/// Starts the cluster of etcd 3.5 that the page on migrating assumes. `None`: a tool is missing.
fn start_etcd() -> Option<Machines> {
    let etcd = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5").filter(|_| has_programs())?;
    let etcdctl = etcdctl()?;

    let mut machines = Machines::new();
    machines.define(&page::block(PRODUCTION, "request()"));
    machines.issue(&page::block(PRODUCTION, "hosts="));
    machines.issue(&page::block(SECURITY, "for client"));
    machines.run_with_own_name("install -D -t /etc/etcd/tls tls/n1/* tls/admin.*");

    for host in &mut machines.hosts {
        host.shell.install("etcd", &etcd);
        host.shell.install("etcdctl", &etcdctl);

        let unit = ETCD_UNIT.replace("HOST", host.name);
        fs::write(host.path("/etc/systemd/system/etcd.service"), unit).unwrap();
        host.run("systemctl start --no-block etcd");
    }
    machines.hosts.iter().for_each(|host| host.wait_until_ready("etcd"));

    Some(machines)
}

#[test]
fn recovery_keeps_the_chosen_side_and_is_undone() {
    if !has_programs() {
        return;
    }

    let mut blocks = Page::open(PRODUCTION);
    let mut machines = start_production(&mut blocks);
    back_up(&mut machines.hosts[0], &mut blocks);
    roll_back_majority(&mut machines);

    let other_side = machines.hosts[1].path("/var/lib/norn/data");
    let n1 = &mut machines.hosts[0];
    fs::rename(other_side, n1.path("other-side")).unwrap();

    let commands = page::blocks(&page::read(RECOVERY), "sh");
    let mut commands = commands.iter().filter(|block| block.contains("other-side"));
    let comparison = n1.attempt(&confirmed(commands.next().unwrap()));
    assert!(comparison.stderr.contains("no copy has all the writes"), "{comparison:#?}");
    for key in ["\"kept\"", "\"given-up\""] {
        assert!(comparison.stdout.contains(key), "{comparison:#?}");
    }

    let plan = n1.run(&confirmed(commands.next().unwrap()));
    assert!(plan.contains("GIVEN UP"), "{plan}");
    finish_recovery(&mut machines, "recovered");
    assert_eq!(keys(&machines.hosts[2]), ["greeting", "kept", "recovered"]);

    machines.run_on_each("systemctl stop nornd");
    let plan = machines.hosts[0].run(&confirmed(&page::block(RECOVERY, "old=")));
    assert!(plan.contains("GIVEN UP"), "{plan}");
    finish_recovery(&mut machines, "undone");
    assert_eq!(keys(&machines.hosts[2]), ["greeting", "kept", "undone"]);
}

/// Leaves all members stopped. Only `n1` has the key `kept`, only the others have `given-up`, and
/// the backup has a timeline for each side.
fn roll_back_majority(machines: &mut Machines) {
    let [n1, majority @ ..] = &mut machines.hosts;
    for host in majority.iter_mut() {
        host.run("systemctl stop nornd\ncp -a /var/lib/norn/data image\nsystemctl start nornd");
    }

    put_and_wait_for_backup(n1, "kept");
    n1.repeat("ETCDCTL_ENDPOINTS=https://n1:2379 nornctl get kept");
    n1.run("systemctl stop nornd");

    for host in majority.iter_mut() {
        host.run("systemctl stop nornd\nrm -r /var/lib/norn/data\nmv image /var/lib/norn/data");
    }
    for host in majority.iter_mut() {
        host.run("systemctl start --no-block nornd");
    }

    n1.repeat("nornctl put given-up value");
    n1.repeat("ETCDCTL_ENDPOINTS=https://n2:2379 nornctl get given-up");
    n1.repeat("nornbackup diff /backup/norn --timeline 2 --from latest");
    machines.run_on_each("systemctl stop nornd");
}

/// Follows steps 4 to 6 of a recovery on `n1`, and writes a key.
fn finish_recovery(machines: &mut Machines, key: &str) {
    let [n1, others @ ..] = &mut machines.hosts;
    n1.run("systemctl start nornd");
    others.iter_mut().for_each(replace_member);

    n1.repeat(HEALTH);
    put_and_wait_for_backup(n1, key);
}

fn replace_member(host: &mut Host) {
    host.run(&page::block("operating/cluster.md", "systemctl stop nornd"));
}

fn confirmed(block: &str) -> String {
    format!("{{ {block}}} <<< yes")
}

/// Writes a key, and waits until the backup is healthy with that write.
#[track_caller]
fn put_and_wait_for_backup(n1: &Host, key: &str) {
    let response = n1.repeat(&format!("nornctl put {key} value -w json"));
    let response: serde_json::Value = serde_json::from_str(&response).unwrap();
    let revision = &response["header"]["revision"];

    let is_saved = format!("[[ $status == 'Healthy: revision {revision} '* ]]");
    n1.repeat(&format!("status=$(nornbackup status /backup/norn); echo $status; {is_saved}"));
}

fn keys(host: &Host) -> Vec<String> {
    let url = format!("https://{}:2379", host.name);
    let keys = host.repeat(&format!("ETCDCTL_ENDPOINTS={url} nornctl get '' --prefix --keys-only"));

    keys.split_whitespace().map(str::to_owned).collect()
}

fn count_norn_members(host: &Host) -> usize {
    host.repeat("nornctl endpoint version").matches(", Norn, ").count()
}

#[track_caller]
fn assert_fails(host: &Host, commands: &str) {
    let output = host.attempt(commands);
    assert!(!output.status.success(), "{commands}\n{output:#?}");
}
