//! Members whose files are incomplete, or are the last copy of some writes.

use std::fs;

use norn_command::temporary::Temporary;
use norn_membership::Remedy;
use norn_storage::snap_file::SnapName;

use super::operator;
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

const EQUAL_WRITES: &str = "for n in $(seq 6); do nornctl put small $n; done";
const ROLLBACKS_MAX: usize = 20;

fn newest_checkpoint_term(data_dir: &std::path::Path) -> i64 {
    let files = fs::read_dir(data_dir.join("member/snap")).unwrap().flatten();
    let names = files.filter_map(|file| SnapName::parse(file.file_name().to_str()?));

    names.map(|name| name.term.cast_signed()).max().unwrap_or(0)
}

/// The term of a member's last change of role, as in "became follower at term 3".
fn last_logged_term(server: &norn_tests::Server) -> i64 {
    let term_of = |line: &String| {
        let (_, change) = line.split_once(" became ")?;
        let (_, rest) = change.split_once(" at term ")?;
        rest.split_once('"')?.0.parse().ok()
    };

    server.lines().iter().rev().find_map(term_of).expect("a member logs its first role")
}

/// Starts the first two members on the copies of their disks, in `term` or a later one. In an
/// earlier one, the third member would become their leader.
fn roll_back_majority(site: &mut Site, term: i64) {
    site.kill_hosts([0, 1]);
    for host in &site.hosts[..2] {
        site.shell.sh(&format!("rm -r {0} && cp -a {0}.vm {0}", host.data_dir().display()));
    }
    site.start_hosts([0, 1]);

    while site.header_field_at(0, "raft_term") < term {
        site.kill_hosts([0, 1]);
        site.start_hosts([0, 1]);
    }
}

/// Only the third member, which is stopped, has the key `precious`. The others were rolled back,
/// and have run `later_writes` in its place.
fn site_with_rolled_back_majority(later_writes: &str, catch_up_entries: u64) -> Site {
    let mut site = Site::prepare(Mode::Join, 3, std::time::Duration::ZERO);
    site.set_all("snapshot-count", 5);
    site.set_all("snapshot-catchup-entries", catch_up_entries);
    site.bootstrap();
    site.writer.stop();

    site.kill_hosts(0..3);
    for host in &site.hosts[..2] {
        site.shell.sh(&format!("cp -a {0} {0}.vm", host.data_dir().display()));
    }
    site.start_hosts(0..3);

    site.run_until_accepted("nornctl put precious only-on-n3 && nornctl put heartbeat alive");

    // After a checkpoint in the last term, the log no longer has the beginning of any.
    let mut equal_rounds = 0;
    let survivors_term = loop {
        let term = site.header_field_at(2, "raft_term");
        if newest_checkpoint_term(&site.hosts[2].data_dir()) == term {
            // In the other order, a handover could begin another term.
            site.kill_hosts([0, 1]);
            site.hosts[2].stop();

            // On a busy machine, an election may have begun one all the same.
            if last_logged_term(&site.hosts[2].server) == term {
                break term;
            }
            site.start_hosts(0..3);
        }

        site.run_until_accepted(EQUAL_WRITES);
        equal_rounds += 1;
    };

    site.shell.sh(&format!("export ETCDCTL_ENDPOINTS={}", site.hosts[0].client_url()));

    // Both sides must use the same term for the repeated indexes, or the numbers alone would show
    // the rollback. A split vote takes another term, and then the rollback is repeated.
    let has_same_term = (0..ROLLBACKS_MAX).any(|_| {
        roll_back_majority(&mut site, survivors_term);

        site.run_until_accepted(later_writes);
        for _ in 0..equal_rounds {
            site.run_until_accepted(EQUAL_WRITES);
        }

        // These writes outweigh the store, so only `catch_up_entries` keeps them in the log.
        site.shell.sh("for n in $(seq 20); do printf %050000d $n | nornctl put large; done");

        site.header_field_at(0, "raft_term") == survivors_term
    });
    assert!(has_same_term, "every election has gone beyond term {survivors_term}");

    site.shell.sh(&format!("nornctl compaction --physical {}", site.revision_at(0)));
    site.shell.sh("for n in $(seq 12); do nornctl put small $n; done");
    site
}

/// As with a leader that runs etcd, no record of the terms can be compared.
#[test]
fn store_whose_records_a_snapshot_contradicts_is_kept() {
    // The records have the same lengths on both sides, and the last one is equal.
    let mut site = site_with_rolled_back_majority(
        "nornctl put otherkey other-side && nornctl put heartbeat alive",
        1,
    );

    let data_dir = site.hosts[2].data_dir();
    site.shell.sh(&format!("rm {}/member/snap/*.snap", data_dir.display()));
    site.hosts[2].launch();
    site.hosts[2].server.wait_log("the leader's snapshot lacks writes");

    let kept = data_dir.join("member/quarantine/contradicted-1-rev");
    site.shell.sh(&format!("grep -rqa only-on-n3 {}", kept.display()));

    assert_recovery_needs_a_choice(&mut site, &kept);
}

/// Follows the runbook with a store from the quarantine.
fn assert_recovery_needs_a_choice(site: &mut Site, kept: &std::path::Path) {
    site.kill_hosts(0..3);
    site.shell.sh(&format!(
        "mkdir -p other-side/member && cp -a {} other-side/member/rev",
        kept.display()
    ));

    let replaced = site.hosts[2].data_dir();
    let output = site.run(&format!("nornutl recover {} --data-dir new", replaced.display()));
    assert!(output.stdout.contains("Not compared: "), "{output:?}");

    let copies = format!("{} other-side", site.hosts[0].data_dir().display());
    let output = site.run(&format!("nornutl recover {copies} --data-dir new --yes"));
    assert!(!output.status.success(), "{output:?}");
    assert!(output.stderr.contains("--use"), "{output:?}");
}

/// Neither a record of the terms nor the keys show the rollback.
#[test]
fn store_that_a_snapshot_does_not_provably_continue_is_kept() {
    let mut site = site_with_rolled_back_majority("nornctl put large 1 && nornctl put large 2", 1);

    let data_dir = site.hosts[2].data_dir();
    site.shell.sh(&format!("rm {}/member/snap/*.snap", data_dir.display()));
    site.hosts[2].launch();
    site.hosts[2]
        .server
        .wait_log("no record of the terms shows that the leader's snapshot continues");

    let kept = data_dir.join("member/quarantine/*-replaced-rev");
    site.shell.sh(&format!("grep -rqa only-on-n3 {}", kept.display()));

    assert_recovery_needs_a_choice(&mut site, &kept);
}

#[test]
fn snapshot_reveals_a_rollback_whose_repeated_revisions_are_compacted() {
    assert_compacted_rollback_is_found(1);
}

#[test]
fn append_reveals_a_rollback_whose_repeated_revisions_are_compacted() {
    assert_compacted_rollback_is_found(5_000);
}

fn assert_compacted_rollback_is_found(catch_up_entries: u64) {
    let later_writes = "nornctl put large 1 && nornctl put large 2";
    let mut site = site_with_rolled_back_majority(later_writes, catch_up_entries);

    site.hosts[2].launch();
    site.hosts[2].wait_for_advice_text("committed entries that its leader contradicts");

    site.shell.sh("nornctl snapshot save rolled-back.db");
    site.kill_hosts(0..3);

    let survivor = site.hosts[2].data_dir();
    for other in [site.hosts[0].data_dir().display().to_string(), "rolled-back.db".to_owned()] {
        let copies = format!("{} {other}", survivor.display());
        let output = site.run(&format!("nornutl recover {copies} --data-dir new --yes"));

        assert!(!output.status.success(), "{output:?}");
        assert!(output.stderr.contains("--use"), "{output:?}");
    }

    // A damaged directory is salvaged, and must still show its terms: from its snapshot file, or
    // from its WAL.
    let rolled_back = site.hosts[0].data_dir();
    let overwrite_wal =
        "rm snap/*.snap && printf damage | dd of=$(ls wal/*.wal) bs=1 seek=300 conv=notrunc";
    let overwrite_late_entry = "rm snap/*.snap && wal=$(ls wal/*.wal) && \
        printf damage | dd of=$wal bs=1 seek=$(grep -abo only-on-n3 $wal | cut -d: -f1) conv=notrunc";
    for damage in ["rm -r wal", overwrite_wal, overwrite_late_entry] {
        site.shell.sh(&format!("rm -rf copy && cp -a {} copy", survivor.display()));
        site.shell.sh(&format!("(cd copy/member && {damage})"));

        let copies = format!("{} copy", rolled_back.display());
        let output = site.run(&format!("nornutl recover {copies} --data-dir new"));
        assert!(
            output.stdout.contains("damaged") && !output.stdout.contains("No write"),
            "{output:?}"
        );
        assert!(output.stderr.contains("--use"), "{output:?}");
    }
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
