//! Each remedy is provoked, and then followed.

use std::fs;

use norn_membership::Remedy;
use norn_tests::page;

use super::operator::{self, commands};
use super::site::{Mode, Site};
use crate::support::disk_faults::{hang_disk, has_strace};

macro_rules! remedies {
    ($($remedy:ident: $scenario:ident in $($test:ident),+;)*) => {
        const FOLLOWED: &[Remedy] = &[$(Remedy::$remedy),*];

        $(mod $scenario {
            $(#[test]
            fn $test() {
                super::run(stringify!($test), super::$scenario);
            })+
        })*
    };
}

// `auto` and `join` differ only in whether empty members bootstrap, so one of them stands for both.
// A remedy is also followed with `new` if its steps differ there. The runbooks have
// `second_cluster` with `auto`.
remedies! {
    Wait: name_in_use in auto;
    StartMembers: two_members_down in join;
    RepairConnections: hung_disks in auto;
    CorrectFlags: wrong_token in join;
    FindDirectory: volumes_hide_successors in auto;
    Replace: lost_wal in join, new;
    Recover: lost_majority in auto, new;
    Restore: all_volumes_lost in join;
    Salvage: only_damaged_copy in join, new;
    ChooseCluster: second_cluster in new;
}

#[test]
fn every_remedy_is_followed() {
    assert_eq!(FOLLOWED, Remedy::ALL);
}

fn run(mode: &str, scenario: fn(&mut Site)) {
    let mut site = Site::start(match mode {
        "auto" => Mode::Auto,
        "join" => Mode::Join,
        _ => Mode::New,
    });

    scenario(&mut site);
    site.assert_whole();
}

/// An empty member has a typo in its own URL.
fn name_in_use(site: &mut Site) {
    let list = site.list(0..3);
    let host = &mut site.hosts[2];
    let typo = list.replace(&host.peer_url(), &host.peer_url().replace("127.0.0.1", "localhost"));

    host.unmount("lost");
    host.set("initial-cluster", typo);
    host.launch();
    host.wait_for_advice_with(Remedy::Wait, "has this member's name");

    host.stop();
    host.set("initial-cluster", list);
    host.start();
}

fn two_members_down(site: &mut Site) {
    site.kill_hosts([1, 2]);

    let advice = site.hosts[0].wait_for_advice_with(Remedy::StartMembers, "Start n2 and n3,");
    assert!(advice.finding.contains("n1 is in cluster") && advice.finding.contains(" at term "));

    site.start_hosts([1, 2]);
}

fn hung_disks(site: &mut Site) {
    if !has_strace() {
        return;
    }

    let leader = site.leader();
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let faults = followers.map(|host| hang_disk(&site.hosts[host].server, "fdatasync"));
    site.kill_hosts([leader]);

    site.hosts[followers[0]].wait_for_advice_with(Remedy::RepairConnections, "disks accept writes");

    drop(faults);
    site.writer.wait_for_writes();
    site.start_hosts([leader]);
}

/// The member used to take the refusals for empty members, and advised a restore.
fn wrong_token(site: &mut Site) {
    let host = &mut site.hosts[2];
    host.unmount("lost");
    host.set("initial-cluster-token", "typo");
    host.launch();

    let advice = host.wait_for_advice_with(Remedy::CorrectFlags, "with those of n1 and n2");
    assert!(advice.finding.contains("another --initial-cluster-token"), "{advice}");

    host.stop();
    host.unset("initial-cluster-token");
    host.start();
    assert_eq!(host.server.count_lines("restore a backup"), 0);
    assert_eq!(host.server.count_lines("nornutl recover"), 0);
}

/// Two members start without their volumes, and replace themselves. At the next boot the volumes
/// are back. Only the hidden directories have the writes that the third member has missed.
fn volumes_hide_successors(site: &mut Site) {
    let volumes = [0, 1].map(|host| {
        let volume = site.hosts[host].unmount("volume");
        site.hosts[host].start();
        site.assert_whole();
        volume
    });

    site.kill_hosts([2]);
    site.writer.wait_for_writes();
    site.kill_hosts([0, 1]);

    let hidden = [0, 1].map(|host| site.hosts[host].mount(&volumes[host]));
    site.hosts.iter_mut().for_each(|host| host.launch());

    let advice = site.hosts[2].wait_for_advice(Remedy::FindDirectory);
    let first = site.index_of(&advice.member);
    site.hosts[first].stop();
    site.hosts[first].mount(&hidden[first]);
    site.hosts[first].start();

    // Now there is a quorum, which has everything.
    let second = 1 - first;
    let advice = site.hosts[second].wait_for_advice(Remedy::Replace);
    operator::replace(site, second, &advice.instruction);
}

fn lost_wal(site: &mut Site) {
    site.kill_hosts([2]);
    site.writer.wait_for_writes();
    fs::remove_dir_all(site.hosts[2].data_dir().join("member/wal")).unwrap();

    let error = site.hosts[2].start_unusable("To replace this member");
    operator::replace(site, 2, &error);

    let kept = site.shell.sh(&format!("ls {}/member.old-*", site.hosts[2].data_dir().display()));
    assert!(kept.contains("rev"), "{kept}");
}

fn lost_majority(site: &mut Site) {
    site.survive_on(2, |site| {
        site.hosts[0].unmount("lost");
        site.hosts[1].unmount("lost");
    });

    // With `new`, two empty members would bootstrap. The survivor cannot know that they are empty.
    if site.mode == Mode::New {
        site.hosts[2].wait_for_advice(Remedy::StartMembers);
        site.wait_for_diagnosis(2, "Start n1 and n2");

        let output = site.recover(2, "/var/lib/norn/data");
        site.hosts[2].start();
        return operator::rejoin(site, 2, &output);
    }

    site.hosts[0].launch();
    site.hosts[1].launch();
    let advice = site.hosts[0].wait_for_advice_with(Remedy::Recover, "nornutl recover on n3");

    // One endpoint is enough for `diagnose`, although it cannot log in.
    let diagnosis = site.wait_for_diagnosis(2, "n1 is empty; n2 is empty");
    assert!(diagnosis.contains(commands(&advice.instruction)[0]), "{diagnosis}");

    let output = operator::recover(site, 2, &advice.instruction);
    operator::rejoin(site, 2, &output);
}

fn all_volumes_lost(site: &mut Site) {
    site.survive_on(0, |site| {
        site.run_at(0, "nornctl snapshot save backup.db").ok();

        for host in &mut site.hosts {
            host.unmount("lost");
        }
    });
    site.hosts.iter_mut().for_each(|host| host.launch());

    let advice = site.hosts[1].wait_for_advice(Remedy::Restore);
    operator::recover(site, site.index_of(&advice.member), &advice.instruction);
}

fn only_damaged_copy(site: &mut Site) {
    site.survive_on(0, |site| {
        site.hosts[0].stop();
        site.hosts[1].unmount("lost");
        site.hosts[2].unmount("lost");
    });
    fs::remove_dir_all(site.hosts[0].data_dir().join("member/wal")).unwrap();

    if site.mode != Mode::New {
        for host in &mut site.hosts[1..] {
            host.launch();
            host.wait_for_metric("norn_member_waiting", 1.0);
        }
    }

    // With `new`, the lost members stay down, so the advice never gets beyond starting them.
    let output = if site.mode == Mode::New {
        let error = site.hosts[0].start_unusable("Keep this directory. Start n2 and n3");
        assert!(!error.contains("mv -T"), "{error}");

        let output = site.recover(0, "/var/lib/norn/data --data-dir /var/lib/norn/data");
        site.hosts[0].start();
        output
    } else {
        let error = site.hosts[0].start_unusable("recover what is readable");
        operator::recover(site, 0, &error)
    };

    operator::rejoin(site, 0, &output);
}

/// A snapshot is restored on one host, and serves beside the cluster.
pub(crate) fn second_cluster(site: &mut Site) {
    site.point_clients_at([0, 1]);
    super::two_clusters::restore_alone(site, 2);
    site.hosts[2].set("skip-cluster-check", site.mode != Mode::New);
    site.hosts[2].start();

    for host in [0, 2] {
        site.hosts[host].wait_for_metric("norn_other_clusters", 1.0);
        site.hosts[host].server.wait_log("two clusters have met");
        site.wait_for_diagnosis(host, "runbooks.md#two-clusters-have-met");
    }

    site.hosts[2].wait_for_advice_with(Remedy::ChooseCluster, "Stop the members of both sides");
    site.hosts[2].unset("skip-cluster-check");
    site.run_at(2, "nornctl put only/there value").ok();

    site.survive_on(0, |site| site.hosts.iter_mut().for_each(|host| host.stop()));
    site.hosts[1].unmount("same-side");
    let other_side = site.hosts[2].unmount("other-side");

    let command =
        page::block("operating/lost-quorum.md", "nornutl recover /var/lib/norn/data other");
    let arguments = command.replace("nornutl recover ", "--use /var/lib/norn/data ");
    let arguments = arguments.replace("/backup/norn", "");
    let output = site.recover(0, &arguments.replace("other-side", other_side.to_str().unwrap()));
    assert!(output.contains("GIVEN UP: 1 write") && output.contains("only/there"), "{output}");

    site.hosts[0].start();
    operator::rejoin(site, 0, &output);
}
