//! What follows a recovery: its backup, its standby, its alerts, and machines that are rolled back.

use norn_membership::{Advice, Remedy};
use norn_tests::authority::TestCa;

use super::poll::until;
use super::recoveries::{single_member, wait_until_superseded};
use super::site::{Mode, Site};

const DATA: &str = "/var/lib/norn/data";

/// Writes a key, and waits until a timeline of the backup has it.
fn put_and_save(site: &Site, host: usize, key: &str) {
    site.run_at(host, &format!("nornctl put {key} value")).ok();

    let revision = site.revision_at(host);
    site.run_until_accepted(&format!("nornbackup list backup | grep ' to {revision} '"));
}

/// Copies the data directory of a member, as a snapshot of its machine would.
fn take_image(site: &mut Site, host: usize) -> std::path::PathBuf {
    site.hosts[host].stop();

    let data_dir = site.hosts[host].data_dir();
    let image = data_dir.with_extension("image");
    site.shell.sh(&format!("cp -a {} {}", data_dir.display(), image.display()));

    image
}

/// `n3` is recovered, and runs alone. The others are down with their old data.
fn recovered_on_n3() -> Site {
    let mut site = Site::start(Mode::Join);
    site.survive_on(2, |site| site.kill_hosts(0..3));

    site.recover(2, DATA);
    site.hosts[2].start();
    site
}

#[test]
fn machine_that_returns_to_just_after_a_recovery_stops() {
    let mut site = recovered_on_n3();
    site.revision_at(2);
    let image = take_image(&mut site, 2);

    site.hosts[2].start();
    site.rejoin([0, 1]);
    site.hosts[2].stop();

    site.hosts[2].mount(&image);
    site.hosts[2].launch();

    site.hosts[2].wait_for_advice_with(Remedy::ChooseCluster, "rolled back");
    site.revision_at(0);
}

#[test]
fn machine_that_returns_to_just_after_a_recovery_stops_although_it_was_removed() {
    let mut site = recovered_on_n3();
    site.revision_at(2);
    let image = take_image(&mut site, 2);

    site.hosts[2].start();
    site.rejoin([0, 1]);
    site.hosts[2].stop();
    site.run_until_accepted(
        "nornctl member remove $(nornctl member list | grep ', n3,' | cut -d, -f1)",
    );

    site.hosts[2].mount(&image);
    site.hosts[2].launch();

    site.hosts[2].wait_for_advice_with(Remedy::ChooseCluster, "rolled back");
    site.revision_at(0);
}

#[test]
fn alert_ends_once_the_old_members_have_stopped() {
    let mut site = recovered_on_n3();

    for host in [0, 1] {
        site.hosts[host].launch();
        wait_until_superseded(&site, host);
    }

    site.hosts[2].wait_for_metric("norn_other_clusters", 0.0);
}

#[test]
fn old_members_report_a_successor_with_another_ca() {
    let mut site = recovered_on_n3();

    let other = tempfile::tempdir().unwrap();
    site.shell.sh(&format!("cp *.pem *.key root-password {}", other.path().display()));
    TestCa::new(other.path(), "peer-ca").issue("peer");

    site.hosts[2].etc = other.path().to_owned();
    site.hosts[2].stop();
    site.hosts[2].start();

    site.start_hosts([0, 1]);

    // A member that the successor has dialled also knows that it is another cluster.
    let names_recovery = |advice: &Advice| advice.instruction.contains("nornutl recover");
    until("a report", || site.hosts[0].advice().filter(names_recovery));
}

#[test]
fn standby_stays_a_standby() {
    let mut site = single_member();
    let standby = site.add_host("s1");
    let (list, url) = (site.list(0..2), site.hosts[standby].peer_url());

    site.run_until_accepted(&format!("nornctl member add s1 --learner --peer-urls={url}"));
    site.hosts[standby].set("initial-cluster", list);
    site.hosts[standby].start();
    site.hosts[standby].unmount("data.old");

    site.recover(0, DATA);
    site.start_hosts(0..2);

    // A learner that awaits its promotion is still waiting.
    site.hosts[standby].wait_for_metric("norn_member_waiting", 0.0);
    site.run_until_accepted("nornctl member list | grep ', s1, .*, true$'");
}

#[test]
fn staging_in_the_backup_of_production_is_not_chosen() {
    let mut site = single_member();
    let _production = site.back_up("backup");
    put_and_save(&site, 0, "common");

    let staging = site.add_host("staging");
    let (list, url) = (site.list([staging]), site.hosts[staging].peer_url());
    let identity = format!("--name staging --initial-advertise-peer-urls {url}");
    site.recover(staging, &format!("backup --data-dir {DATA} {identity}"));
    site.hosts[staging].set("initial-cluster", list);
    site.hosts[staging].start();

    let endpoint = site.hosts[staging].client_url();
    let _staging =
        site.shell.spawn(&format!("ETCDCTL_ENDPOINTS={endpoint} exec nornbackup follow backup"));
    put_and_save(&site, staging, "test");
    put_and_save(&site, 0, "real");

    let refused = site.run("nornutl recover backup --data-dir new --name n1");
    assert!(refused.stderr.contains("no copy has all the writes"), "{refused:#?}");
    for shown in [url.trim_start_matches("https://"), "\"test\"", "\"real\""] {
        assert!(refused.stdout.contains(shown), "{shown}: {refused:#?}");
    }
}

#[test]
fn backup_shows_a_rollback_and_is_healthy_after_the_recovery() {
    let mut site = single_member();
    let _backup = site.back_up("backup");
    put_and_save(&site, 0, "first");
    let image = take_image(&mut site, 0);

    site.recover(0, &format!("{DATA} backup"));
    site.hosts[0].start();
    put_and_save(&site, 0, "recovered");

    site.hosts[0].stop();
    site.hosts[0].mount(&image);
    site.hosts[0].start();
    put_and_save(&site, 0, "rolled-back");
    site.run_until_accepted("grep writes-lost <(nornctl diagnose --backup backup -w json)");

    let plan = site.recover(0, &format!("{DATA} backup --use backup --timeline 2"));
    assert_eq!(plan.matches("GIVEN UP").count(), 1, "{plan}");

    site.hosts[0].start();
    put_and_save(&site, 0, "repaired");
    site.run_until_accepted("nornbackup status backup");

    let report = site.run("nornctl diagnose --backup backup").stdout;
    assert!(!report.contains("backup:") && report.contains("backup"), "{report}");
}

#[test]
fn rollback_of_a_recovered_cluster_is_not_taken_for_a_restore() {
    let mut site = single_member();
    let _backup = site.back_up("backup");
    put_and_save(&site, 0, "first");

    site.recover(0, DATA);
    site.hosts[0].start();
    put_and_save(&site, 0, "recovered");
    site.run_until_accepted("nornbackup status backup");

    let image = take_image(&mut site, 0);
    site.hosts[0].start();
    put_and_save(&site, 0, "lost");

    site.hosts[0].stop();
    site.hosts[0].mount(&image);
    site.hosts[0].start();
    site.run_until_accepted("nornctl put other value");
    put_and_save(&site, 0, "later");

    assert!(site.run("nornbackup status backup").stdout.starts_with("Unhealthy"));
    assert!(site.run("nornctl diagnose --backup backup -w json").stdout.contains("writes-lost"));
}

#[test]
fn undo_knows_the_recovered_cluster() {
    let mut site = single_member();
    let _backup = site.back_up("backup");
    put_and_save(&site, 0, "/app/1");
    let point = site.revision_at(0);
    site.shell.sh("nornctl del /app/1");

    site.recover(0, DATA);
    site.hosts[0].start();
    put_and_save(&site, 0, "later");

    site.shell
        .sh(&format!("nornbackup undo backup --prefix /app/ --to {point} --timeline 1 --yes"));
    assert_eq!(site.shell.sh("nornctl get /app/1 --print-value-only"), "value\n");
}

#[test]
fn recovery_is_undone_as_the_manual_says() {
    let mut site = single_member();
    site.shell.sh("nornctl snapshot save old.db && nornctl put kept value");

    site.recover(0, &format!("old.db --data-dir {DATA}"));
    site.hosts[0].start();
    site.run_until_accepted("nornctl put mistake value");

    let block = norn_tests::page::block("operating/lost-quorum.md", "old=");
    let data_dir = site.hosts[0].data_dir().display().to_string();
    let block = block.replace(DATA, &data_dir).replace("/backup/norn", "");
    site.hosts[0].stop();
    site.shell.sh(&format!("{{ {block}}} <<< yes"));
    site.hosts[0].start();

    let keys = site.run_until_accepted("nornctl get '' --prefix --keys-only");
    assert!(keys.contains("kept") && !keys.contains("mistake"), "{keys}");
}
