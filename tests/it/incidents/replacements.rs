//! Members that join or are replaced while something else is wrong.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use norn_membership::Remedy;
use norn_tests::command::server_path;

use super::host::Host;
use super::operator;
use super::site::{Mode, Site};
use crate::support::disk_faults::has_strace;

fn add_dead_learner(site: &mut Site) {
    let learner = site.add_host("never-started");
    let url = site.hosts[learner].peer_url();

    site.run_until_accepted(&format!("nornctl member add dead --learner --peer-urls={url}"));
}

#[test]
fn dead_learner_blocks_no_automatic_replacement() {
    let mut site = Site::start(Mode::Join);
    add_dead_learner(&mut site);

    site.hosts[1].unmount("lost");
    site.hosts[1].start();
    site.assert_cluster_of(0..3);
}

#[test]
fn dead_learner_blocks_no_replacement_by_hand() {
    let mut site = Site::start(Mode::New);
    add_dead_learner(&mut site);

    site.hosts[1].unmount("lost");
    operator::run_member_replace(&mut site, 1, "nornctl member replace n2");
    site.assert_cluster_of(0..3);
}

#[test]
fn advice_covers_a_separate_wal_directory() {
    let mut site = Site::prepare(Mode::Join, 3, Duration::ZERO);
    for host in &mut site.hosts {
        host.set("wal-dir", host.server.dir().join("the wal").display());
    }
    site.bootstrap();

    // Only the data directory is lost.
    site.hosts[2].unmount("lost");
    site.writer.wait_for_writes();
    fs::create_dir_all(site.hosts[2].data_dir().join("member/rev")).unwrap();
    fs::write(site.hosts[2].data_dir().join("member/rev/checkpoint"), "damaged").unwrap();
    site.shell.sh(&format!("rm '{}/the wal'/*.wal", site.hosts[2].server.dir().display()));

    let error = site.hosts[2].start_unusable("To replace this member");
    operator::replace(&mut site, 2, &error);
    site.assert_whole();
}

#[test]
fn survivor_with_a_separate_wal_directory_is_recovered() {
    let mut site = Site::prepare(Mode::Join, 3, Duration::ZERO);
    let wal_dir = site.hosts[2].server.dir().join("wal");
    site.hosts[2].set("wal-dir", wal_dir.display());
    site.bootstrap();

    site.survive_on(2, |site| {
        site.hosts[0].unmount("lost");
        site.hosts[1].unmount("lost");
    });
    site.hosts[0].launch();
    site.hosts[1].launch();

    // Without its WAL, the directory lacks the member's last writes.
    let copy = site.hosts[2].server.dir().join("copy").display().to_string();
    site.shell.sh(&format!("cp -r '{}' '{copy}'", site.hosts[2].data_dir().display()));
    let refused = site.run(&format!("nornutl recover '{copy}' --data-dir '{copy}.new' --yes"));
    assert!(refused.stderr.contains("has no WAL, which may hold later writes"), "{refused:?}");

    let advice = site.hosts[0].wait_for_advice(Remedy::Recover);
    operator::recover(&mut site, 2, &advice.instruction);
    site.assert_whole();
}

/// It would have only a part of the data, or none.
#[test]
fn joiner_serves_no_reads_without_a_leader() {
    let mut site = Site::start(Mode::Join);
    site.hosts[2].unmount("lost");
    site.kill_hosts([1]);

    site.hosts[2].set("serve-without-leader", true);
    site.hosts[2].launch();
    site.hosts[2].wait_for_advice(Remedy::StartMembers);
    assert_eq!(site.hosts[2].server.count_lines("serving clients without a leader"), 0);

    site.start_hosts([1]);
    site.assert_whole();
    assert_eq!(site.hosts[2].server.count_lines("serving clients without a leader"), 0);
}

#[test]
fn password_file_of_one_member_locks_no_client_out() {
    let mut site = Site::prepare(Mode::New, 3, Duration::ZERO);
    site.set_all("initial-root-password-file", "''");
    site.bootstrap();

    for host in 0..3 {
        site.run_at(host, "ETCDCTL_USER= nornctl put anonymous value").ok();

        site.hosts[host].stop();
        site.hosts[host].unset("initial-root-password-file");
        site.hosts[host].start();
    }

    site.hosts[0].server.wait_log("authentication stays off until all members have");
    assert!(!site.run_at(2, "ETCDCTL_USER= nornctl get anonymous").status.success());
    site.assert_whole();
}

/// Makes some system calls of the host's next processes fail with `ENOSPC`, from their start.
fn fill_disk(host: &mut Host, calls: &str, filter: &str) {
    let wrapper = host.server.dir().join("on-a-full-disk");
    let script = format!(
        "#!/bin/sh\nexec strace -D -f -qq -o /dev/null --trace={calls} \
         --inject={calls}:error=ENOSPC {filter} {} \"$@\"\n",
        server_path().display()
    );

    // A shell writes the file. If this process did, a concurrent fork could keep it open.
    let mut write = std::process::Command::new("sh");
    write.args(["-c", "printf %s \"$1\" > \"$0\""]).arg(&wrapper).arg(script);
    assert!(write.status().unwrap().success());

    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    host.server.setup.binary = wrapper;
}

/// It used to be removed and added again at every start.
#[test]
fn empty_member_with_a_full_disk_waits_for_space() {
    if !has_strace() {
        return;
    }

    let mut site = Site::start(Mode::Join);
    let before = site.run_until_accepted("nornctl member list");

    let host = &mut site.hosts[2];
    host.unmount("lost");
    fill_disk(host, "fallocate", "");
    host.launch();
    host.wait_for_advice_with(Remedy::Wait, "the disk is full");
    assert_eq!(site.run_until_accepted("nornctl member list"), before);

    let host = &mut site.hosts[2];
    host.server.kill();
    host.server.setup.binary = server_path().to_owned();
    host.start();
    site.assert_whole();
}

#[test]
fn flight_recorder_on_a_full_disk_prevents_no_start() {
    if !has_strace() {
        return;
    }

    let mut site = Site::prepare(Mode::Auto, 1, Duration::ZERO);
    let host = &mut site.hosts[0];
    let recordings = host.server.dir().join("flight");
    host.set("flight-recorder", recordings.display());
    fill_disk(host, "mkdir,mkdirat", &format!("--trace-path={}", recordings.display()));

    site.bootstrap();
    site.hosts[0].server.wait_log("the flight recorder cannot start");
}
