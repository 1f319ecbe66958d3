//! Accidents that used to leave two clusters, or two histories in one.

use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use norn_membership::Remedy;
use norn_tests::page;
use rustix::process::Signal;

use super::operator::{self, from};
use super::poll::until;
use super::site::{Mode, Site};

const SECOND_CLUSTER: &str = "would start a second cluster";

/// Stops a member, and restores a fresh snapshot in its place, as a cluster of its own.
pub(crate) fn restore_alone(site: &mut Site, host: usize) {
    site.run_at(host, "nornctl snapshot save backup.db").ok();
    site.hosts[host].stop();
    site.hosts[host].unmount("before-restore");

    restore(site, host, &site.list([host]), "restore-1");
}

pub(crate) fn restore(site: &mut Site, host: usize, list: &str, token: &str) {
    let host = &site.hosts[host];

    site.shell.sh(&format!(
        "nornutl snapshot restore backup.db --name {} --data-dir {} --initial-cluster {list} \
         --initial-cluster-token {token} --initial-advertise-peer-urls {}",
        host.name(),
        host.data_dir().display(),
        host.peer_url()
    ));
}

fn recover_in_place(site: &mut Site, host: usize) -> String {
    site.hosts[host].stop();
    site.shell.sh(&format!("nornutl recover --yes {}", site.hosts[host].data_dir().display()))
}

fn member_ids(site: &Site) -> String {
    site.run_until_accepted("nornctl member list | cut -d, -f1 | sort")
}

#[test]
fn members_whose_volumes_are_mounted_late_start_as_themselves() {
    let mut site = Site::start(Mode::Auto);
    let before = member_ids(&site);

    let volumes = [0, 1, 2].map(|host| site.hosts[host].unmount("volume"));
    for host in &mut site.hosts[..2] {
        host.launch();
        host.wait_for_advice(Remedy::StartMembers);
    }

    for (host, volume) in site.hosts.iter().zip(&volumes) {
        host.mount(volume);
    }
    site.hosts[2].launch();

    site.assert_whole();
    assert_eq!(member_ids(&site), before);
    assert!(site.hosts[0].server.count_lines("the data directory has changed") > 0);
}

#[test]
fn one_name_for_three_entries_starts_no_cluster() {
    let mut site = Site::prepare(Mode::Auto, 3, Duration::ZERO);
    let list = site.list(0..3).replace("n2=", "n1=").replace("n3=", "n1=");

    for host in &mut site.hosts {
        host.set("name", "n1");
        host.set("initial-cluster", &list);
        host.set("listen-peer-urls", host.peer_url());
        host.launch();
    }

    for host in &site.hosts {
        host.wait_for_advice_with(Remedy::CorrectFlags, "does not lead to this server");
    }
}

#[test]
fn needless_force_is_ignored() {
    let mut site = Site::start(Mode::Join);
    site.hosts[2].stop();
    site.hosts[2].set("force-new-cluster", true);
    site.hosts[2].start();

    site.hosts[2].server.wait_log("ignoring --force-new-cluster");
    site.assert_whole();
}

#[test]
fn restored_member_gives_up_beside_its_cluster() {
    let mut site = Site::start(Mode::Join);
    restore_alone(&mut site, 2);

    site.hosts[2].launch();
    site.hosts[2].wait_for_advice_with(Remedy::Replace, SECOND_CLUSTER);

    // Nor does it serve if it is the first to start after a power failure.
    site.kill_hosts(0..3);
    site.hosts[2].launch();
    site.hosts[2].wait_for_advice_with(Remedy::StartMembers, SECOND_CLUSTER);

    site.start_hosts([0, 1]);
    let advice = site.hosts[2].wait_for_advice(Remedy::Replace);
    operator::replace(&mut site, 2, &advice.instruction);
    site.assert_whole();
}

#[test]
fn older_survivor_gives_up_and_names_the_newer() {
    let mut site = Site::start(Mode::Join);
    site.hosts[0].stop();
    site.survive_on(1, |site| _ = site.hosts[2].unmount("lost"));
    site.hosts[2].launch();

    recover_in_place(&mut site, 0);
    site.hosts[1].wait_for_advice(Remedy::StartMembers);
    site.hosts[0].launch();

    let advice = site.hosts[0].wait_for_advice_with(Remedy::Recover, SECOND_CLUSTER);
    assert_eq!(advice.member, "n2");

    // The older one keeps running, and does not start its cluster while the newer one is down.
    operator::recover(&mut site, 1, &advice.instruction);

    let advice = site.hosts[0].wait_for_advice(Remedy::Replace);
    operator::replace(&mut site, 0, &advice.instruction);
    site.assert_whole();
}

/// The other hosts are switched off, so they neither respond nor refuse. They return with a quorum.
#[test]
fn recovery_needs_no_override_and_supersedes_the_hosts_that_return() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(2, |site| {
        site.hosts[0].server.signal(Signal::STOP);
        site.hosts[1].server.signal(Signal::STOP);
    });

    site.kill_hosts([2]);
    recover_in_place(&mut site, 2);
    site.hosts[2].start();
    site.assert_cluster_of(2..3);

    for host in &site.hosts[..2] {
        host.server.signal(Signal::CONT);
    }
    for host in &site.hosts[..2] {
        until("the old member to stop", || {
            host.advice().filter(|advice| advice.finding.contains("has taken the place"))
        });
    }

    // They remember that, also while their successor is down.
    site.kill_hosts(0..3);
    for host in &mut site.hosts[..2] {
        host.launch();
        host.wait_for_advice_with(Remedy::StartMembers, "has taken the place");
    }
    site.hosts[2].start();

    for host in 0..2 {
        let has_steps = |advice: &norn_membership::Advice| advice.instruction.contains("mv -T");
        let advice = until("advice", || site.hosts[host].advice().filter(has_steps));
        operator::replace(&mut site, host, &advice.instruction);
    }
    site.assert_whole();
}

#[test]
fn recovery_that_the_operator_has_rejected_stops_nobody_again() {
    let mut site = Site::start(Mode::Join);
    site.point_clients_at([0, 1]);
    site.hosts[2].stop();
    site.writer.wait_for_writes();

    site.kill_hosts([0, 1]);
    recover_in_place(&mut site, 2);
    site.hosts[2].start();

    for host in &mut site.hosts[..2] {
        host.launch();
        host.wait_for_advice_with(Remedy::ChooseCluster, "has taken the place");
    }

    site.kill_hosts(0..3);
    site.set_all("skip-cluster-check", true);
    site.start_hosts([0, 1]);

    site.hosts[2].start();
    site.hosts[0].wait_for_advice_with(Remedy::ChooseCluster, "has met another cluster");
    site.writer.wait_for_writes();
}

#[test]
fn rehearsal_beside_production_needs_no_override_and_disturbs_nothing() {
    let mut site = Site::start(Mode::Join);
    site.run_at(0, "nornctl snapshot save backup.db").ok();

    site.shell.sh("mkdir -m 755 rehearsal");
    let recover = page::block("operating/backup.md", "nornutl recover backup.db --rehearsal");
    let output = site.shell.sh(&format!("echo yes | {recover}"));

    let start = page::block("operating/backup.md", "nornd --name rehearsal");
    assert!(start.lines().all(|line| output.contains(line)), "{output}");
    let _rehearsal = site.shell.spawn(&start).ready();

    assert!(site.shell.sh("ls -ld rehearsal").starts_with("drwx------"));
    site.shell.sh("test -S rehearsal/peer.sock");
    site.shell.sh("ETCDCTL_ENDPOINTS=unix://./rehearsal/client.sock nornctl put load/0 other");

    site.assert_whole();
    for host in &site.hosts {
        assert_eq!(host.metric("norn_other_clusters"), Some(0.0));
    }
}

#[test]
fn wiped_member_that_lists_only_itself_stops_when_its_leader_reaches_it() {
    let mut site = Site::start(Mode::Auto);
    site.point_clients_at([1, 2]);

    let alone = site.list([0]);
    site.hosts[0].unmount("lost");
    site.hosts[0].set("initial-cluster", alone);
    site.hosts[0].launch();

    let has_stopped =
        |advice: &norn_membership::Advice| advice.finding.contains("has taken the place");
    let advice = until("the stop", || site.hosts[0].advice().filter(has_stopped));
    assert!(advice.instruction.contains("--initial-cluster-state=join"), "{advice}");

    operator::replace(&mut site, 0, &advice.instruction);
    site.assert_whole();
}

#[test]
fn member_that_alone_was_restored_forms_no_cluster_with_empty_ones() {
    restore_on_one_member(Site::start(Mode::New));
}

#[test]
fn snapshot_with_users_and_no_keys_is_a_restored_state_too() {
    let mut site = Site::prepare(Mode::New, 3, Duration::ZERO);
    site.start_hosts(0..3);

    restore_on_one_member(site);
}

fn restore_on_one_member(mut site: Site) {
    site.run_at(0, "nornctl snapshot save backup.db").ok();
    site.writer.stop();
    for host in &mut site.hosts {
        host.unmount("lost");
    }

    let list = site.list(0..3);
    restore(&mut site, 0, &list, "restore-1");
    site.set_all("initial-cluster-token", "restore-1");
    site.hosts[0].launch();
    site.hosts[0].wait_for_metric("etcd_server_has_leader", 0.0);

    for host in &mut site.hosts[1..] {
        host.start_until_refused_with("was restored from a snapshot, and this member was not");
    }
    assert_eq!(site.hosts[0].metric("etcd_server_has_leader"), Some(0.0));
}

#[test]
fn copy_of_a_running_member_waits() {
    let mut site = Site::start(Mode::Join);
    let copy = site.add_host("copy");

    site.hosts[0].stop();
    let original = site.hosts[0].data_dir();
    let copied = site.hosts[copy].data_dir();
    site.shell.sh(&format!("cp -a {} {}", original.display(), copied.display()));
    site.hosts[0].start();

    let list = site.list(0..3);
    let host = &mut site.hosts[copy];
    host.set("name", "n1");
    host.set("initial-cluster", list);
    host.set("listen-peer-urls", host.peer_url());
    host.launch();

    host.wait_for_advice_with(Remedy::CorrectFlags, "another server runs as member");
    site.assert_cluster_of(0..3);
}

#[test]
fn two_forced_clusters_with_one_id_both_report_it() {
    let mut site = Site::start(Mode::Join);
    site.kill_hosts(0..3);

    for host in &mut site.hosts[..2] {
        host.set("force-new-cluster", true);
        host.start();
        host.stop();
        host.unset("force-new-cluster");
    }
    site.writer.stop();
    site.start_hosts([0, 1]);

    for host in &site.hosts[..2] {
        host.wait_for_advice_with(Remedy::ChooseCluster, "Stop the members of both sides");
    }
}

/// The `member add` of etcd's procedure used to end the quorum of a cluster with `join`.
#[test]
fn members_that_were_added_by_hand_start_with_join() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(0, |site| {
        site.hosts[1].unmount("lost");
        site.hosts[2].unmount("lost");
    });

    recover_in_place(&mut site, 0);
    site.hosts[0].start();
    site.point_clients_at([0]);

    for host in 1..3 {
        let (name, url) = (site.hosts[host].name(), site.hosts[host].peer_url());
        site.run_until_accepted(&format!("nornctl member add {name} --peer-urls={url}"));
        site.hosts[host].start();
    }
    site.assert_whole();
}

/// Runs the chart's init container for a stopped host, and returns what it has printed.
fn run_init_container(site: &Site, host: usize) -> String {
    let script = include_str!("../../../deploy/helm/norn/files/recover.sh");
    let host = &site.hosts[host];

    let script = script.replace("/var/lib/norn", host.server.dir().to_str().unwrap());
    let output = site.run(&format!(
        "export POD_NAME={} PEER_URL={} ETCD_INITIAL_CLUSTER={}\n{script}",
        host.name(),
        host.peer_url(),
        site.list(0..3)
    ));

    assert!(output.status.success(), "{output:#?}");
    output.stdout + &output.stderr
}

#[test]
fn request_of_the_chart_expires_only_if_the_quorum_has_returned() {
    let mut site = Site::start(Mode::Join);
    let request = site.hosts[2].server.dir().join("recover");
    let lose_quorum = |site: &mut Site| {
        site.kill_hosts([0, 1]);
        site.hosts[2].wait_for_advice(Remedy::StartMembers);
        File::create(&request).unwrap().set_modified(SystemTime::now()).unwrap();
    };

    lose_quorum(&mut site);
    site.start_hosts([0, 1]);
    site.assert_whole();
    site.hosts[2].stop();

    from(&run_init_container(&site, 2), "has expired");
    site.hosts[2].start();
    site.assert_whole();

    site.survive_on(2, lose_quorum);
    site.hosts[2].stop();
    from(&run_init_container(&site, 2), "is the most recent copy");
    assert!(!fs::exists(&request).unwrap());

    site.hosts[0].unmount("lost");
    site.hosts[1].unmount("lost");
    site.start_hosts(0..3);
    site.assert_whole();
}
