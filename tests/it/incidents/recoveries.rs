//! Sequences of recoveries, and the old members that return afterwards.

use std::fs;
use std::time::Duration;

use norn_membership::Remedy;
use norn_tests::authority::TestCa;
use norn_tests::port::Port;

use super::operator::{self, commands};
use super::poll::until;
use super::site::{Mode, Site};
use super::two_clusters::restore;

/// Starts a cluster of one member, and stops its writer.
pub(super) fn single_member() -> Site {
    let mut site = Site::prepare(Mode::Join, 1, Duration::ZERO);
    site.bootstrap();
    site.writer.stop();
    site
}

pub(super) fn wait_until_superseded(site: &Site, host: usize) {
    let has_stopped =
        |advice: &norn_membership::Advice| advice.finding.contains("has taken the place");
    until("the old member to stop", || site.hosts[host].advice().filter(has_stopped));
}

/// The second recovery knows nothing of the first, and has the older snapshot.
#[test]
fn second_recovery_repeats_no_revision() {
    let mut site = single_member();
    site.shell.sh("nornctl put k monday && nornctl snapshot save monday.db");
    site.shell.sh("nornctl put k tuesday && nornctl snapshot save tuesday.db");

    let mut seen = site.revision_at(0);
    for day in ["tuesday", "monday"] {
        fs::remove_dir_all(site.hosts[0].unmount("lost")).unwrap();
        site.recover(0, &format!("{day}.db --data-dir /var/lib/norn/data --name n1"));
        site.hosts[0].start();
        assert!(site.revision_at(0) > seen);

        let watch = site.run(&format!("nornctl watch k --rev {}", seen + 1));
        assert!(watch.stderr.contains("has been compacted"), "{watch:#?}");

        assert_eq!(site.shell.sh("nornctl get k --print-value-only").trim(), day);
        site.shell.sh("nornctl put k later && nornctl put k last");
        seen = site.revision_at(0);
    }
}

#[test]
fn repeated_command_gives_up_no_write_by_itself() {
    let mut site = single_member();
    site.shell.sh("nornctl snapshot save backup.db && nornctl put later value");
    site.hosts[0].stop();

    let data_dir = site.hosts[0].data_dir().display().to_string();
    let recover = format!("nornutl recover backup.db --data-dir {data_dir} --yes");
    let refused = site.run(&recover);
    assert!(!refused.status.success() && refused.stdout.contains("\"later\""), "{refused:#?}");

    // Until the result has served, it has nothing to lose.
    site.shell.sh(&format!("{recover} --use backup.db"));
    let repeated = site.shell.sh(&recover);
    assert!(repeated.contains("member.before-recovery-1, such as to"), "{repeated}");

    // The directory that was moved aside brings the write back.
    site.recover(0, "/var/lib/norn/data /var/lib/norn/data/member.before-recovery-1");
    site.hosts[0].start();
    assert_eq!(site.shell.sh("nornctl get later --print-value-only"), "value\n");
}

fn can_log_in(site: &Site, user: &str) -> bool {
    site.revision_at(0);
    site.run(&format!("ETCDCTL_USER={user} nornctl auth status")).status.success()
}

#[test]
fn deleted_user_stays_deleted_unless_old_users_are_requested() {
    let mut site = single_member();
    site.shell.sh("nornctl user add leaver:pw && nornctl user grant-role leaver root");
    site.shell.sh("nornctl snapshot save old.db && nornctl user delete leaver");

    let plan = site.recover(0, "old.db --data-dir /var/lib/norn/data");
    assert!(plan.contains("user \"leaver\" is deleted"), "{plan}");
    site.hosts[0].start();
    assert!(!can_log_in(&site, "leaver:pw"));

    let plan = site.recover(0, "old.db --data-dir /var/lib/norn/data --old-users");
    assert!(plan.contains("GIVEN UP: the users and roles of"), "{plan}");
    site.hosts[0].start();
    assert!(can_log_in(&site, "leaver:pw"));
}

#[test]
fn survivor_gets_the_newer_users_of_the_backup() {
    let mut site = single_member();
    site.shell.sh("nornctl user add leaver:pw && nornctl user grant-role leaver root");
    site.hosts[0].stop();
    site.shell.sh(&format!("cp -a {} survivor", site.hosts[0].data_dir().display()));
    site.hosts[0].start();

    let backup = site.back_up("backup");
    site.shell.sh("nornctl user delete leaver && nornctl put k later");
    site.run_until_accepted(&format!("nornbackup diff backup --from {}", site.revision_at(0)));
    drop(backup);
    fs::remove_dir_all(site.hosts[0].unmount("lost")).unwrap();

    let unquoted = site.run("nornutl recover backup --to 3 minutes ago --yes --data-dir new");
    assert!(unquoted.stderr.contains("\"minutes\" does not exist"), "{unquoted:#?}");

    site.recover(0, "survivor backup --use survivor --data-dir /var/lib/norn/data");
    site.hosts[0].start();
    assert!(!can_log_in(&site, "leaver:pw"));
}

#[test]
fn backup_that_cannot_be_read_is_not_passed_over() {
    let mut site = single_member();
    site.shell.sh("printf '%064d' 7 > key");
    site.shell
        .spawn("exec nornbackup follow backup --encryption-key-file key")
        .wait_for("saved a snapshot");
    site.hosts[0].stop();

    let data_dir = site.hosts[0].data_dir().display().to_string();
    let refused = site.run(&format!("nornutl recover {data_dir} backup --yes"));
    assert!(refused.stderr.contains("nothing was changed"), "{refused:#?}");

    let mistyped = site.run(&format!("nornutl recover {data_dir} bakcup --yes"));
    assert!(mistyped.stderr.contains("\"bakcup\" does not exist"), "{mistyped:#?}");

    let without = site.run(&format!("nornutl recover {data_dir}")).stdout;
    assert!(without.contains("No continuous backup was compared"), "{without}");

    let with_key = site.recover(0, "/var/lib/norn/data backup --encryption-key-file key");
    assert!(with_key.contains("a backup, timeline 1"), "{with_key}");
}

#[test]
fn damaged_backup_is_compared_as_far_as_it_can_be_read() {
    let mut site = single_member();
    let backup = site.back_up("backup");
    for value in ["first", "second"] {
        site.shell.sh(&format!("nornctl put k {value}"));
        site.run_until_accepted(&format!("nornbackup diff backup --from {}", site.revision_at(0)));
    }
    drop(backup);
    site.hosts[0].stop();
    site.shell.sh("truncate -s 10 $(ls backup/timeline-1/log/*/* | tail -n 1)");

    let data_dir = site.hosts[0].data_dir().display().to_string();
    let refused = site.run(&format!("nornutl recover {data_dir} backup --yes"));
    assert!(refused.stdout.contains("a backup, timeline 1"), "{refused:#?}");
    assert!(refused.stderr.contains("a part of backup is not usable"), "{refused:#?}");

    site.shell.sh(&format!("nornutl recover {data_dir} backup --yes --use {data_dir}"));
    site.hosts[0].start();
    assert_eq!(site.shell.sh("nornctl get k --print-value-only"), "second\n");
}

/// A directory records only a few generations of its sources.
#[test]
fn old_members_stop_however_often_the_command_is_repeated() {
    let mut site = Site::prepare(Mode::Join, 3, Duration::ZERO);
    site.bootstrap();
    site.writer.stop();
    site.hosts.iter_mut().for_each(|host| host.stop());

    for _ in 0..6 {
        site.recover(0, "/var/lib/norn/data");
    }
    site.hosts[0].start();
    site.revision_at(0);

    site.hosts[1].launch();
    wait_until_superseded(&site, 1);
}

/// The first recovery has passed over the backup, which then went on in a second timeline.
#[test]
fn earlier_timeline_of_a_backup_is_compared() {
    let mut site = single_member();
    let _backup = site.back_up("backup");
    site.shell.sh("nornctl snapshot save old.db && nornctl put late value");
    site.run_until_accepted(&format!("nornbackup diff backup --from {}", site.revision_at(0)));

    fs::remove_dir_all(site.hosts[0].unmount("lost")).unwrap();
    site.recover(0, "old.db --data-dir /var/lib/norn/data --name n1");
    site.hosts[0].start();
    let status = site.run_until_accepted("nornbackup status backup --timeline 2");
    assert!(status.contains("the last recovery has left out revisions"), "{status}");

    assert!(site.shell.sh(commands(&status)[0]).contains("late"));

    let report = site.run("nornctl diagnose --backup backup").stdout;
    assert!(report.contains("has left out revisions that the backup has"), "{report}");

    let refused = site.run("nornutl recover backup --data-dir new --name n1");
    assert!(refused.stderr.contains("or --use backup --timeline 1"), "{refused:#?}");

    let output = site.recover(0, "/var/lib/norn/data backup --use /var/lib/norn/data");
    assert!(output.contains("in timeline 1 of backup, such as to \"late\""), "{output}");
    assert!(output.contains("pass --use backup --timeline 1"), "{output}");
}

/// The writes that a recovery has given up outnumber those since.
#[test]
fn copy_that_a_recovery_has_replaced_is_not_chosen_without_a_warning() {
    let mut site = single_member();
    site.shell.sh("nornctl put k good && nornctl snapshot save good.db");
    site.shell.sh("nornctl put k bad && nornctl put k worse");

    site.recover(0, "good.db --data-dir /var/lib/norn/data");
    site.hosts[0].start();
    site.shell.sh("nornctl put k current");

    site.hosts[0].stop();
    let data_dir = site.hosts[0].data_dir().display().to_string();
    let both = format!("{data_dir} {data_dir}/member.before-recovery-1");

    let refused = site.run(&format!("nornutl recover {both}"));
    assert!(refused.stdout.contains("alone has 2 writes after"), "{refused:#?}");

    let output = site.recover(0, &format!("{both} --use {data_dir}/member.before-recovery-1"));
    assert!(output.contains("its cluster was replaced by that of"), "{output}");
}

/// No record contradicts another, because the first side has overwritten and compacted the key.
#[test]
fn rollback_is_found_by_a_later_term_with_fewer_revisions() {
    let mut site = single_member();
    site.shell.sh("nornctl put k first");
    site.hosts[0].stop();

    let data_dir = site.hosts[0].data_dir();
    site.shell.sh(&format!("cp -a {0} {0}.snapshot", data_dir.display()));
    site.hosts[0].start();
    site.shell.sh("for value in a b c; do nornctl put k $value; done");
    site.shell.sh(&format!("nornctl compaction --physical {}", site.revision_at(0)));
    site.shell.sh("nornctl snapshot save before.db");
    site.hosts[0].stop();

    site.hosts[0].mount(&data_dir.with_extension("snapshot"));
    for _ in 0..2 {
        site.hosts[0].start();
        site.hosts[0].stop();
    }
    site.hosts[0].start();
    site.shell.sh("nornctl put k newest");
    site.hosts[0].stop();

    let refused = site.run(&format!("nornutl recover before.db {} --yes", data_dir.display()));
    assert!(refused.stderr.contains("no copy has all the writes"), "{refused:#?}");
}

#[test]
fn all_members_are_recovered_from_one_directory() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(2, |site| site.kill_hosts(0..3));

    let members = format!("--data-dir /var/lib/norn/data --initial-cluster {}", site.list(0..3));
    let output = site.recover(2, &format!("/var/lib/norn/data {members}"));
    let flags = output.lines().last().unwrap();

    // The survivor's directory now holds the first member of the new cluster.
    let result = site.hosts[2].data_dir();
    let wrong = members.replace("/var/lib/norn/data", "wrong");
    let refused = site.run(&format!("nornutl recover {} {wrong} --yes {flags}", result.display()));
    assert!(refused.stderr.contains("is the result of a recovery"), "{refused:#?}");

    let copy = result.join("member.before-recovery-1").display().to_string();
    assert!(output.contains(&format!("a copy of {copy} as")), "{output}");
    for host in 0..2 {
        site.hosts[host].unmount("lost");
        site.recover(host, &format!("{copy} {members} --name n{} {flags}", host + 1));
    }

    site.start_hosts(0..3);
    site.assert_whole();
}

#[test]
fn old_majority_stops_for_a_restored_snapshot() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(0, |site| {
        site.run_at(0, "nornctl snapshot save backup.db").ok();
        site.kill_hosts(0..3);
    });

    site.hosts[0].unmount("lost");
    let alone = site.list([0]);
    restore(&mut site, 0, &alone, "restore-1");
    site.hosts[0].start();

    for host in &mut site.hosts[1..3] {
        host.launch();
    }
    for host in 1..3 {
        wait_until_superseded(&site, host);
    }

    site.rejoin(1..3);
    site.assert_whole();
}

/// Loses the hosts `n1` and `n2` for a while, and recovers `n3`. The closure runs before that
/// starts.
fn recover_without_the_majority(site: &mut Site, arguments: &str, change: impl FnOnce(&mut Site)) {
    site.survive_on(2, |site| site.kill_hosts(0..3));
    site.recover(2, &format!("/var/lib/norn/data {arguments}"));

    change(site);
    site.hosts[2].start();
    site.hosts[0].launch();
    site.hosts[1].launch();
}

/// The certificates of the old machines name an address that they no longer have.
#[test]
fn old_members_stop_although_their_addresses_are_refused() {
    let mut site = Site::start(Mode::Join);

    recover_without_the_majority(&mut site, "", |site| {
        let moved = site.peer_ca.issue_for("moved", 7, &["192.0.2.1"]);
        for host in &mut site.hosts[..2] {
            host.peer_tls =
                format!("  client-cert-file: {}\n  client-key-file: {}\n", moved.cert, moved.key);
        }
    });

    wait_until_superseded(&site, 0);
    wait_until_superseded(&site, 1);
    site.hosts[2].server.wait_log("rejected connection on peer endpoint");
}

#[test]
fn old_members_whose_certificates_are_refused_are_reported() {
    let mut site = Site::start(Mode::Join);

    recover_without_the_majority(&mut site, "", |site| {
        let untrusted = TestCa::new(site.shell.dir(), "old-ca").issue("untrusted");
        for host in &mut site.hosts[..2] {
            host.peer_tls = format!(
                "  client-cert-file: {}\n  client-key-file: {}\n",
                untrusted.cert, untrusted.key
            );
        }
    });

    // Their claim is not authenticated, so it stops nobody.
    site.hosts[2].wait_for_advice_with(Remedy::ChooseCluster, "has met another cluster");
    site.assert_cluster_of(2..3);

    let advice = site.hosts[0].wait_for_advice_with(Remedy::CorrectFlags, "TLS fails");
    assert!(
        advice.finding.contains("alert") && !advice.instruction.contains("recover"),
        "{advice}"
    );
}

#[test]
fn recovery_at_another_url_reports_the_old_cluster() {
    let mut site = Site::start(Mode::Join);
    let port = Port::reserve().unwrap();
    let url = format!("https://{}", port.address());

    recover_without_the_majority(
        &mut site,
        &format!("--initial-advertise-peer-urls {url}"),
        |site| {
            site.hosts[2].set("initial-cluster", format!("n3={url}"));
        },
    );

    site.hosts[2].wait_for_advice_with(Remedy::ChooseCluster, "has met another cluster");
    site.run_until_accepted(&format!(
        "ETCDCTL_ENDPOINTS={} nornctl put k v",
        site.hosts[0].client_url()
    ));
}

#[test]
fn renamed_hosts_follow_the_printed_command() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(0, |site| site.kill_hosts(0..3));

    let ports = [0, 1, 2].map(|_| Port::reserve().unwrap());
    let entry = |host: usize| format!("m{host}=https://{}", ports[host].address());
    site.set_all("initial-cluster", [0, 1, 2].map(entry).join(","));
    for (number, host) in site.hosts.iter_mut().enumerate() {
        host.set("name", format!("m{number}"));
    }

    let error = site.hosts[0].start_until_refused_with("If all hosts were renamed");
    site.shell.sh(&format!("echo yes | {}", commands(&error)[0]));

    site.hosts[0].start();
    site.rejoin(1..3);
    site.assert_whole();
}

/// With `new`, each has the ID of its predecessor, and learns from the survivor that it has lost
/// its data.
#[test]
fn two_wiped_members_claim_no_quorum() {
    let mut site = Site::start(Mode::New);
    site.survive_on(2, |site| {
        site.hosts[0].unmount("lost");
        site.hosts[1].unmount("lost");
    });

    // A leader takes an election timeout to notice that it is alone.
    site.hosts[2].wait_for_metric("etcd_server_has_leader", 0.0);

    site.hosts[1].launch();
    let first = site.hosts[0].start_until_refused_with("has already been bootstrapped");
    let second = site.hosts[1].wait_for_fatal_error();
    for error in [first, second] {
        assert!(!error.contains("have a quorum") && !error.contains("member replace"), "{error}");
    }

    for host in &mut site.hosts[..2] {
        host.unmount("bootstrapped");
    }
    let output = site.recover(2, "/var/lib/norn/data");
    site.hosts[2].start();
    operator::rejoin(&mut site, 2, &output);
    site.assert_whole();
}

/// Each host restores the snapshot with the default name and URL, so all get the same IDs.
#[test]
fn diagnose_finds_members_that_were_restored_alone() {
    let mut site = Site::start(Mode::New);
    site.run_at(0, "nornctl snapshot save backup.db").ok();
    site.writer.stop();

    for host in 0..3 {
        site.hosts[host].unmount("lost");
        let data_dir = site.hosts[host].data_dir();
        site.shell
            .sh(&format!("nornutl snapshot restore backup.db --data-dir {}", data_dir.display()));
    }
    site.start_hosts(0..3);
    for host in 0..3 {
        site.run_at(host, &format!("nornctl put only/{host} value")).ok();
    }

    site.wait_for_diagnosis(0, "names members that this cluster has never had");
    let report = site.run("nornctl diagnose").stdout;
    assert_eq!(report.matches("but another history").count(), 1, "{report}");
}
