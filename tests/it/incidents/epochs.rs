//! Second disasters: the record of the first recovery decides, whichever copy carries it.

use std::fs;
use std::time::Duration;

use norn_tests::command::find_tool;
use norn_tests::{Server, ServerSetup};

use super::recoveries::{single_member, wait_until_superseded};
use super::site::{Mode, Site};
use super::two_clusters::restore;

#[test]
fn old_majority_stops_for_a_successor_that_has_lost_its_quorum() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(2, |site| site.kill_hosts(0..3));
    let volumes = [0, 1].map(|host| site.hosts[host].unmount("volume"));

    site.recover(2, "/var/lib/norn/data");
    site.start_hosts(0..3);
    site.assert_whole();

    site.kill_hosts([0, 1]);
    site.hosts[2].wait_for_metric("etcd_server_has_leader", 0.0);
    for (host, volume) in site.hosts.iter_mut().zip(&volumes) {
        host.mount(volume);
        host.launch();
    }

    wait_until_superseded(&site, 0);
    wait_until_superseded(&site, 1);
}

/// The cluster was recovered on `n1`, and has moved to `n2`, which still lists `n1`.
#[test]
fn backup_on_a_retired_host_neither_stops_nor_alarms_the_cluster() {
    let mut site = single_member();
    site.shell.sh("nornctl snapshot save backup.db");
    site.recover(0, "/var/lib/norn/data");
    site.hosts[0].start();

    site.add_host("n2");
    let both = site.list(0..2);
    site.hosts[1].set("initial-cluster", &both);
    site.hosts[1].start();
    site.run_until_accepted("nornctl member remove $(nornctl member list | grep n1 | cut -d, -f1)");
    site.hosts[0].unmount("retired");

    let alone = site.list([0]);
    restore(&mut site, 0, &alone, "restore-1");
    site.hosts[0].start();

    // A restart surveys the list at once. The copy lists the cluster too, and so reports it.
    site.hosts[0].stop();
    site.hosts[0].set("initial-cluster", both);
    site.hosts[0].start();
    site.hosts[1].stop();
    site.hosts[1].start();
    site.hosts[0].wait_for_metric("norn_other_clusters", 1.0);

    site.assert_cluster_of(1..2);
    assert_eq!(site.hosts[1].metric("norn_other_clusters"), Some(0.0));
}

#[test]
fn copy_for_staging_is_separate_and_named_as_such() {
    let mut site = single_member();
    site.shell.sh("nornctl snapshot save nightly.db");

    let staging = site.add_host("staging");
    let (list, url) = (site.list([staging]), site.hosts[staging].peer_url());
    let arguments = format!(
        "nightly.db --data-dir /var/lib/norn/data --name staging --initial-advertise-peer-urls {url}"
    );
    let plan = site.run(&format!("nornutl recover {}", arguments.replace("/var/lib/norn/", "")));
    assert!(plan.stdout.contains("pass --separate"), "{plan:#?}");

    site.recover(staging, &format!("{arguments} --separate"));
    site.hosts[staging].set("initial-cluster", list);
    site.hosts[staging].start();
    site.run_at(staging, "nornctl put test data && nornctl snapshot save staging.db").ok();

    let plan = site.run("nornutl recover nightly.db staging.db --data-dir new");
    assert!(plan.stdout.contains("may be for staging"), "{plan:#?}");
}

#[test]
fn backup_knows_that_its_cluster_has_continued_the_previous_timeline() {
    let mut site = single_member();
    let backup = site.back_up("backup");
    site.shell.sh("for value in 1 2 3; do nornctl put counter $value; done");
    site.run_until_accepted(&format!("nornbackup diff backup --from {}", site.revision_at(0)));
    drop(backup);

    site.recover(0, "/var/lib/norn/data backup");
    site.hosts[0].start();
    site.shell.sh("nornctl put counter 4");
    site.shell.sh(&format!("nornctl compaction --physical {}", site.revision_at(0)));

    let backup = site.back_up("backup");
    site.run_until_accepted("nornbackup status backup --timeline 2");
    drop(backup);
    fs::remove_dir_all(site.hosts[0].unmount("lost")).unwrap();

    let plan = site.recover(0, "backup --data-dir /var/lib/norn/data --name n1");
    assert!(!plan.contains("GIVEN UP") && !plan.contains("left out"), "{plan}");
}

#[test]
fn history_survives_the_way_back_to_etcd() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD", "etcd") else { return };
    let mut site = Site::prepare(Mode::Join, 0, Duration::ZERO);

    let mut server = Server::start_with(ServerSetup::single_member());
    let dir = server.data_dir().display().to_string();
    let ctl = format!("env -i $(command -v nornctl) --endpoints {}", server.client_url());
    site.shell.sh(&format!("{ctl} put k good && {ctl} snapshot save good.db"));
    site.shell.sh(&format!("{ctl} put k bad && {ctl} snapshot save bad.db"));
    server.terminate();

    site.shell.sh(&format!("nornutl recover good.db --use good.db --data-dir {dir} --yes"));
    server.launch();
    server.wait_ready();
    server.terminate();

    site.shell.sh(&format!("mv {dir} norn && nornutl export --data-dir norn --to {dir}"));
    server.setup.binary = etcd;
    server.launch();
    server.wait_ready();
    site.shell.sh(&format!("{ctl} put k etcd && {ctl} defrag && {ctl} snapshot save etcd.db"));
    server.terminate();

    for copy in ["etcd.db", &dir] {
        let recover = format!("nornutl recover bad.db {copy} --data-dir new --use");
        let plan = site.run(&format!("{recover} {copy}")).stdout;
        assert!(plan.contains("GIVEN UP: 1 write after revision 2 in bad.db"), "{plan}");

        let plan = site.run(&format!("{recover} bad.db")).stdout;
        assert!(plan.contains(&format!("was replaced by that of {copy}")), "{plan}");
    }
}

#[test]
fn recovery_drops_the_space_alarm_of_an_old_member() {
    let mut site = Site::prepare(Mode::Join, 0, Duration::ZERO);
    let mut server =
        Server::start_with(ServerSetup::single_member().flag("--quota-backend-bytes=1"));
    let ctl = format!("env -i $(command -v nornctl) --endpoints {}", server.client_url());

    site.run(&format!("{ctl} put k v"));
    site.run_until_accepted(&format!("{ctl} alarm list | grep NOSPACE"));
    server.terminate();

    site.shell.sh(&format!("nornutl recover {} --yes", server.data_dir().display()));
    server.setup.flags.pop();
    server.launch();
    server.wait_ready();
    site.shell.sh(&format!("{ctl} put k v"));
}

/// Only the first recovery's source knows the hosts of the old majority.
#[test]
fn second_recovery_on_a_new_host_still_reports_the_first_cluster() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(2, |site| site.kill_hosts(0..3));

    let new = site.add_host("n4");
    let (list, url) = (site.list([new]), site.hosts[new].peer_url());
    site.hosts[new].set("initial-cluster", list);

    let copy = site.hosts[2].data_dir().display().to_string();
    let identity = format!("--name n4 --initial-advertise-peer-urls {url}");
    for arguments in
        [format!("{copy} --data-dir /var/lib/norn/data {identity}"), "/var/lib/norn/data".into()]
    {
        site.recover(new, &arguments);
        site.hosts[new].start();
    }

    site.start_hosts([0, 1]);
    site.hosts[new].wait_for_metric("norn_other_clusters", 1.0);
}
