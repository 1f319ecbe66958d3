//! Members whose files are incomplete, or are the last copy of some writes.

use std::fs;

use norn_command::temporary::Temporary;
use norn_membership::Remedy;

use super::operator;
use super::poll::until;
use super::recoveries::single_member;
use super::site::{Mode, Site};

#[test]
fn two_damaged_members_stay_up_and_lead_to_a_recovery() {
    let mut site = Site::start(Mode::Join);
    site.survive_on(2, |site| site.kill_hosts([0, 1]));

    for host in &mut site.hosts[..2] {
        fs::remove_dir_all(host.data_dir().join("member/wal")).unwrap();
        host.launch();
    }

    let advice = site.hosts[2].wait_for_advice_with(Remedy::Recover, "damaged files of n1 and n2");
    site.hosts[0].wait_for_advice_with(Remedy::Salvage, "to the recovery of n3");
    assert_eq!(site.hosts[0].get("/livez").as_deref(), Some("ok\n"));

    operator::recover(&mut site, 2, &advice.instruction);
    for host in 0..2 {
        let steps = site.hosts[host].wait_for_advice_text("To replace this member");
        operator::replace(&mut site, host, &steps);
    }
    site.assert_whole();
}

#[test]
fn member_starts_by_itself_once_its_files_are_back() {
    let mut site = single_member();
    site.hosts[0].stop();

    let wal = site.hosts[0].data_dir().join("member/wal");
    let away = site.hosts[0].server.dir().join("away");
    fs::rename(&wal, &away).unwrap();
    site.hosts[0].start_unusable("there is no write-ahead log");

    fs::rename(&away, &wal).unwrap();
    site.assert_whole();
}

#[test]
fn damaged_record_of_the_epochs_is_not_overwritten() {
    let mut site = single_member();
    site.recover(0, "/var/lib/norn/data");

    let file = site.hosts[0].data_dir().join("member/lineage.json");
    fs::write(&file, "{\"cluster\":").unwrap();
    site.hosts[0].start_unusable("member/lineage.json is damaged");
    assert_eq!(fs::read_to_string(&file).unwrap(), "{\"cluster\":");

    let plan = site.recover(0, "/var/lib/norn/data");
    assert!(plan.contains("lineage.json is damaged, so its epochs are unknown"), "{plan}");
    site.hosts[0].start();
}

#[test]
fn unfinished_restore_is_not_taken_for_an_empty_directory() {
    let mut site = single_member();
    site.shell.sh("nornctl snapshot save backup.db");
    site.hosts[0].unmount("lost");

    // A tool that is killed leaves its temporary directory, without the lock on it.
    let data_dir = site.hosts[0].data_dir();
    fs::create_dir(&data_dir).unwrap();
    let left = Temporary::dir_beside(&data_dir.join("member")).unwrap().path().to_owned();
    fs::create_dir(left).unwrap();

    site.hosts[0].start_until_refused_with("is an unfinished restore");

    site.recover(0, "backup.db --data-dir /var/lib/norn/data --name n1");
    site.hosts[0].start();
}

#[test]
fn snapshot_of_a_rolled_back_majority_does_not_overwrite_the_last_copy() {
    let mut site = Site::prepare(Mode::Join, 3, std::time::Duration::ZERO);
    site.set_all("snapshot-count", 5);
    site.set_all("snapshot-catchup-entries", 1);
    site.bootstrap();
    site.writer.stop();

    site.kill_hosts(0..3);
    for host in &site.hosts[..2] {
        site.shell.sh(&format!("cp -a {0} {0}.vm", host.data_dir().display()));
    }
    site.start_hosts(0..3);
    site.run_until_accepted("nornctl put precious only-on-n3 && nornctl put heartbeat alive");
    site.revision_at(2);
    site.hosts[2].stop();
    site.kill_hosts([0, 1]);

    for host in &site.hosts[..2] {
        host.mount(&host.data_dir().with_extension("vm"));
    }
    site.start_hosts([0, 1]);

    // The records have the same lengths on both sides, and the last one is equal.
    site.shell.sh(&format!("export ETCDCTL_ENDPOINTS={}", site.hosts[0].client_url()));
    site.run_until_accepted("nornctl put otherkey other-side && nornctl put heartbeat alive");

    // These writes outweigh the store, so the log does not keep them for the third member.
    site.shell.sh("for n in $(seq 20); do printf %050000d $n | nornctl put large; done");
    site.shell.sh(&format!("nornctl compaction --physical {}", site.revision_at(0)));
    site.shell.sh("for n in $(seq 12); do nornctl put small $n; done");

    site.hosts[2].launch();
    site.hosts[2].server.wait_log("the leader's snapshot lacks writes");

    let quarantine = site.hosts[2].data_dir().join("member/quarantine");
    let find = format!("grep -rqa only-on-n3 {}", quarantine.display());
    until("the old store in quarantine", || site.run(&find).status.success().then_some(()));
}

#[test]
fn printed_command_keeps_a_path_with_a_space_in_one_word() {
    let mut site = single_member();
    site.hosts[0].stop();

    let wal_dir = site.hosts[0].server.dir().join("fast disk/wal");
    site.hosts[0].set("wal-dir", wal_dir.display());
    let error = site.hosts[0].start_until_refused_with("there is no write-ahead log in --wal-dir");

    site.shell.sh(operator::from(&error, "mkdir -p"));
    site.hosts[0].start();
    site.assert_whole();
}
