//! The page "A standby in another region", over a link with a delay.

use std::time::Duration;

use norn_membership::Remedy;
use norn_tests::page::{self, Terminal};
use rustix::process::Signal;

use super::poll::until;
use super::site::{Mode, Site};

const PAGE: &str = "operating/standby.md";
/// Half of the round-trip time between two continents.
const DELAY: Duration = Duration::from_millis(40);

const FAIL_OVER: &str = "systemctl stop nornd\nnornutl recover /var/lib/norn/data\n";

const MAIN: std::ops::Range<usize> = 0..3;
const STANDBY: usize = 3;

/// Translates the page's host names and paths for one host.
fn localize(site: &Site, host: usize, text: &str) -> String {
    let host = &site.hosts[host];
    let mut text = text.replace("https://s1:2379", &host.client_url());

    for other in &site.hosts {
        text = text.replace(&format!("https://{}:2380", other.name()), &other.peer_url());
    }

    text.replace("0.0.0.0:2380", &host.server.peer_address())
        .replace("127.0.0.1:2381", &host.metrics_address())
        .replace("/var/lib/norn", host.server.dir().to_str().unwrap())
        .replace("/etc/norn", host.server.dir().to_str().unwrap())
}

/// Runs a block on one host, except for its `systemctl` commands, and confirms its prompt. Returns
/// its output.
fn run_without_systemd(site: &mut Site, host: usize, start: &str) -> String {
    let block = localize(site, host, &page::block(PAGE, start));
    let steps = block.replace("systemctl", "true");

    site.shell.sh(&format!("{{ {steps}}} <<< yes"))
}

/// Runs a block that stops a member, changes its files, and starts it.
fn run_with_restart(site: &mut Site, host: usize, start: &str) {
    site.hosts[host].stop();
    run_without_systemd(site, host, start);

    // The commands have edited the configuration file, so it is not written again.
    site.hosts[host].server.launch();
    site.hosts[host].server.wait_ready();
}

fn set_up(site: &mut Site) {
    site.run_until_accepted(&localize(site, STANDBY, &page::block(PAGE, "nornctl member add")));

    let settings = localize(site, STANDBY, &page::blocks(&page::read(PAGE), "yaml")[0]);
    for (key, value) in settings.lines().filter_map(|line| line.split_once(": ")) {
        site.hosts[STANDBY].set(key, value);
    }

    site.hosts[STANDBY].start();
    site.hosts[STANDBY].wait_for_metric("etcd_server_is_learner", 1.0);
}

fn wait_until_ready(site: &Site) {
    let check = localize(site, STANDBY, &page::block(PAGE, "curl -s '127.0.0.1:2381/readyz"));
    until("the standby's readiness", || (site.run(&check).stdout.trim() == "ok").then_some(()));
}

fn revision(site: &Site, host: usize) -> u64 {
    let command = localize(site, host, &page::block(PAGE, "curl -s 127.0.0.1:2381/metrics"));
    site.run(&command).ok().trim().parse().unwrap()
}

fn wait_until_caught_up(site: &Site) {
    let wanted = revision(site, site.leader());
    until("the standby", || (revision(site, STANDBY) >= wanted).then_some(()));
}

#[test]
fn standby_takes_over_and_gives_back() {
    if !norn_tests::skip::require_program("curl") {
        return;
    }

    let mut site = Site::prepare(Mode::Join, 3, DELAY);
    site.bootstrap();
    site.add_host("s1");
    set_up(&mut site);
    wait_until_ready(&site);

    // The standby does not keep a member from replacing itself.
    site.hosts[0].unmount("lost");
    site.hosts[0].start();

    // The main site is cut off, and cannot be fenced. The standby lacks its last writes.
    let held = site.writer.ledger().acknowledged.clone();
    wait_until_caught_up(&site);
    site.hosts[STANDBY].stop();
    site.writer.wait_for_writes();

    MAIN.for_each(|host| site.hosts[host].server.signal(Signal::STOP));
    site.writer.stop();
    site.writer.ledger().acknowledged = held;

    run_with_restart(&mut site, STANDBY, FAIL_OVER);
    site.assert_cluster_of(STANDBY..STANDBY + 1);
    assert!(revision(&site, STANDBY) > 1_000_000_000);

    // The link returns, and the old members stop by themselves.
    MAIN.for_each(|host| site.hosts[host].server.signal(Signal::CONT));
    for host in &site.hosts[MAIN] {
        host.wait_for_metric("norn_member_waiting", 1.0);
    }

    for host in MAIN {
        run_with_restart(&mut site, host, "systemctl stop nornd\nmv");
    }
    site.assert_whole();

    site.point_clients_at(MAIN);
    site.hosts[STANDBY].stop();
    run_without_systemd(&mut site, STANDBY, "systemctl disable --now nornd &&");
    site.run_until_accepted(&page::block(PAGE, "nornctl member remove"));
    for host in MAIN {
        run_without_systemd(&mut site, host, "sed -i 's|,s1=");
    }

    set_up(&mut site);
    wait_until_caught_up(&site);
    site.assert_cluster_of(MAIN);
}

/// Runs a block that makes a rehearsal, and starts that with the command that is printed.
fn rehearse(site: &mut Site, block: &str) -> Terminal {
    let steps = block.replace("systemctl", "true");
    let output = site.shell.sh(&format!("{{ {steps}}} <<< yes"));

    let start = output.split("\n\n").find(|part| part.starts_with("  nornd")).expect("a command");
    site.shell.spawn(start).ready()
}

/// Turns the first host's old directory into a cluster, and returns the keys and values that were
/// written after `revision`.
fn read_old_directory(site: &mut Site, revision: u64) -> String {
    let recover = page::block(PAGE, "nornutl recover /var/lib/norn/data/member.old");
    let recover = localize(site, 0, &recover).replace("1798812300", "*");
    let _member = rehearse(site, &recover);

    let get = page::block(PAGE, "ETCDCTL_ENDPOINTS=unix:");
    site.shell.sh(&get.replace("1235", &(revision + 1).to_string()))
}

#[test]
fn writes_that_a_failover_loses_can_be_found() {
    if !norn_tests::skip::require_program("curl") {
        return;
    }

    let mut site = Site::start(Mode::Join);
    site.add_host("s1");
    set_up(&mut site);
    let old_backup = site.back_up("main-backup");

    // The standby receives everything up to this revision, and nothing after it.
    site.writer.stop();
    site.shell.sh("nornctl put deleted value && nornctl put kept value");
    wait_until_caught_up(&site);
    let held = revision(&site, STANDBY);
    site.hosts[STANDBY].stop();
    site.shell.sh("nornctl del deleted && nornctl put lost value");

    let diff = page::block(PAGE, "nornbackup list")
        .replace("1234", &held.to_string())
        .replace("/backup/norn", "main-backup");
    until("the backup", || site.run(&diff).stdout.contains("lost").then_some(()));

    // After this read, the first host has the last write too.
    site.run_at(0, "nornctl get lost").ok();
    site.kill_hosts(MAIN);
    drop(old_backup);

    let table = run_without_systemd(&mut site, STANDBY, FAIL_OVER);
    assert!(table.split_whitespace().any(|word| word == held.to_string()), "{table}");
    site.hosts[STANDBY].server.launch();
    site.hosts[STANDBY].server.wait_ready();

    // All hosts of the test share one directory for their credentials.
    let connect = page::block(PAGE, "export ETCDCTL_ENDPOINTS=https://s1")
        .replace("/etc/norn/tls/ca.pem", &site.ca.file)
        .replace("/etc/norn/root-password", "root-password");
    let health = site.shell.sh(&format!("exec 2>&1\n{}", localize(&site, STANDBY, &connect)));
    assert!(health.contains("is healthy"), "{health}");
    let _new_backup = site.back_up("standby-backup");

    let changes = site.shell.sh(&diff);
    assert!(changes.ends_with("- \"deleted\"\n+ \"lost\"\n"), "{changes}");
    assert!(!changes.contains("kept"), "{changes}");

    run_without_systemd(&mut site, 0, "systemctl stop nornd\nmv");
    assert_eq!(read_old_directory(&mut site, held), "lost\nvalue\n");
}

/// The backup has the latest writes, but its snapshot is older than the standby.
#[test]
fn main_site_stops_for_a_failover_from_the_backup() {
    let mut site = Site::start(Mode::Join);
    let backup = site.back_up("backup");
    site.add_host("s1");
    set_up(&mut site);

    site.writer.stop();
    site.hosts[STANDBY].stop();
    site.shell.sh("nornctl put late value");
    site.run_until_accepted(&format!("nornbackup diff backup --from {}", site.revision_at(0)));
    site.kill_hosts(MAIN);
    drop(backup);

    let output = site.recover(STANDBY, "/var/lib/norn/data backup");
    assert!(output.contains("backup is the most recent copy"), "{output}");
    assert!(output.contains("Old members stop"), "{output}");
    site.hosts[STANDBY].start();

    site.hosts[0].launch();
    site.hosts[0].server.wait_log("has taken the place");
}

#[test]
fn drill_disturbs_nothing() {
    let mut site = Site::start(Mode::Join);
    site.add_host("s1");
    set_up(&mut site);
    site.hosts[STANDBY].stop();

    let drill =
        localize(&site, STANDBY, &page::block(PAGE, "systemctl stop nornd\nnornutl recover"));
    let dir = site.hosts[STANDBY].server.dir().join("drill");
    let _drill = rehearse(&mut site, &drill);
    let socket = dir.join("client.sock");
    site.shell.sh(&format!("ETCDCTL_ENDPOINTS=unix://{} nornctl put drill 1", socket.display()));

    site.hosts[STANDBY].start();
    site.hosts[STANDBY].wait_for_metric("etcd_server_is_learner", 1.0);
    site.assert_cluster_of(MAIN);
    for host in &site.hosts {
        assert_eq!(host.metric("norn_other_clusters"), Some(0.0));
    }
}

/// The standby has failed over while the main site was cut off, but intact.
#[test]
fn main_site_is_kept_after_a_needless_failover() {
    let mut site = Site::start(Mode::Join);
    site.add_host("s1");
    set_up(&mut site);
    site.hosts[STANDBY].stop();

    site.survive_on(0, |site| site.kill_hosts(MAIN));
    site.recover(STANDBY, "/var/lib/norn/data");
    site.hosts[STANDBY].start();
    site.run_at(STANDBY, "nornctl put only/there value").ok();
    let seen = site.revision_at(STANDBY);

    site.hosts[0].launch();
    site.hosts[0].server.wait_log("has taken the place");
    site.hosts[STANDBY].stop();

    let other_side = site.hosts[STANDBY].data_dir();
    let arguments = format!("/var/lib/norn/data {} --use /var/lib/norn/data", other_side.display());
    let output = site.recover(0, &arguments);
    assert!(output.contains("GIVEN UP: 1 write") && output.contains("only/there"), "{output}");

    site.hosts[0].start();
    site.rejoin(1..3);
    site.assert_cluster_of(MAIN);
    assert!(site.revision_at(0) > seen);

    // The side that was given up stops in its turn.
    site.hosts[STANDBY].launch();
    site.hosts[STANDBY].server.wait_log("has taken the place");
    site.assert_cluster_of(MAIN);
}

/// The snapshot is older than the standby, so it does not name it.
#[test]
fn empty_main_site_is_not_restored_beside_the_standby() {
    let mut site = Site::start(Mode::Join);
    site.run_at(0, "nornctl snapshot save backup.db").ok();
    site.add_host("s1");
    set_up(&mut site);

    site.writer.stop();
    MAIN.for_each(|host| _ = site.hosts[host].unmount("lost"));
    site.recover(STANDBY, "/var/lib/norn/data");
    site.hosts[STANDBY].start();

    site.hosts[MAIN].iter_mut().for_each(|host| host.launch());
    let url = site.hosts[STANDBY].peer_url();
    for host in &site.hosts[MAIN] {
        host.wait_for_advice_with(Remedy::CorrectFlags, &format!("={url} to --initial-cluster"));
    }

    site.recover(0, "backup.db --data-dir /var/lib/norn/data --name n1");
    site.hosts[0].launch();
    site.hosts[0].wait_for_advice_with(Remedy::Replace, "has given up its recovery");
    site.run_at(STANDBY, "nornctl put k v").ok();
}

#[test]
fn standby_gives_up_while_it_reaches_the_main_site() {
    let mut site = Site::start(Mode::Join);
    site.add_host("s1");
    set_up(&mut site);

    let host = &mut site.hosts[STANDBY];
    host.stop();
    site.shell.sh(&format!("nornutl recover --yes {}", host.data_dir().display()));
    host.launch();

    host.wait_for_advice_with(Remedy::Replace, "would start a second cluster");
    site.assert_cluster_of(MAIN);
}

#[test]
fn standby_with_the_newest_log_is_named_although_it_is_not_listed() {
    let mut site = Site::start(Mode::Join);
    site.add_host("s1");
    set_up(&mut site);

    site.hosts[0].stop();
    site.writer.wait_for_writes();
    wait_until_caught_up(&site);
    site.hosts[1].unmount("lost");
    site.hosts[2].unmount("lost");
    site.hosts[MAIN].iter_mut().for_each(|host| host.launch());

    site.hosts[1].wait_for_advice_with(Remedy::Recover, "nornutl recover on s1");
}
