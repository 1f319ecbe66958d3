//! Every runbook, in one of three clusters, which differ in their mode. Each step causes the
//! incident, runs the page's commands, and leaves the cluster healthy.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, SystemTime};

use norn_membership::Remedy;
use norn_tests::page;
use norn_tests::skip::require_program;
use rustix::process::Signal;

use super::operator::{self, commands};
use super::poll::{until, within};
use super::remedies;
use super::site::{Mode, Site, diagnose_commands};
use crate::support::disk_faults::{hang_disk, has_strace, inject};

const PAGE: &str = "operating/runbooks.md";
const QUOTA_BYTES: usize = 3_000_000;
/// The Unix time at which that year begins.
const YEAR_3000: f64 = 32_503_680_000.0;

type Step = fn(&mut Site, &Runbook);

/// A runbook is followed in two modes only if its procedure differs between them.
const STEPS: &[(&str, Step, &[Mode])] = &[
    ("A member is down", member_is_down, &[Mode::Auto]),
    ("There is no leader", there_is_no_leader, &[Mode::New]),
    ("Members wait", members_wait, &[Mode::Auto]),
    ("A member was replaced", member_was_replaced, &[Mode::Join, Mode::New]),
    ("A member lags", member_lags, &[Mode::Auto]),
    ("Writes are slow", writes_are_slow, &[Mode::Auto]),
    ("Requests fail", requests_fail, &[Mode::Auto]),
    ("Find a heavy client", heavy_client, &[Mode::Auto]),
    ("Find what fills the database", database_fills, &[Mode::Join]),
    ("An alarm is raised", alarm_is_raised, &[Mode::Join]),
    ("A disk is full", disk_is_full, &[Mode::Join]),
    ("A disk is stalled", disk_is_stalled, &[Mode::Join]),
    ("Check for corruption", file_is_corrupt, &[Mode::New]),
    ("Data inconsistency", hashes_are_compared, &[Mode::New]),
    ("Two clusters have met", data_has_two_sides, &[Mode::Auto, Mode::New]),
    ("A clock is wrong", clocks_are_compared, &[Mode::Auto]),
    ("The root password is lost", root_password_is_reset, &[Mode::Join]),
    ("A certificate expires", certificate_is_rotated, &[Mode::Join]),
    ("The backup is unhealthy", backup_stops, &[Mode::Join]),
    ("Find who deleted a key", key_is_deleted, &[Mode::Join]),
    ("Bring back deleted keys", keys_are_brought_back, &[Mode::Join]),
];

/// A section of the page.
struct Runbook(String);

impl Runbook {
    fn all() -> Vec<Runbook> {
        page::read(PAGE).split("\n## ").skip(1).map(|text| Runbook(text.to_owned())).collect()
    }

    fn title(&self) -> &str {
        self.0.lines().next().unwrap()
    }

    /// The command in the text that begins with `start`.
    #[track_caller]
    fn command(&self, start: &str) -> &str {
        let found = commands(&self.0).into_iter().find(|command| command.starts_with(start));
        found.unwrap_or_else(|| panic!("{:?} has no command {start:?}", self.title()))
    }

    fn block(&self) -> String {
        page::blocks(&self.0, "sh").remove(0)
    }
}

#[test]
fn every_runbook_has_a_step() {
    let runbooks = Runbook::all();
    let titles: Vec<&str> = runbooks.iter().map(Runbook::title).collect();
    let tested: Vec<&str> = STEPS.iter().map(|(title, ..)| *title).collect();

    assert_eq!(tested, titles);
    assert!(STEPS.iter().all(|(.., modes)| !modes.is_empty()));
}

#[test]
fn every_runbook_is_a_numbered_procedure_in_the_table_of_symptoms() {
    let text = page::read(PAGE);
    let (table, _) = text.split_once("\n## ").unwrap();

    for runbook in Runbook::all() {
        let title = runbook.title();
        let anchor = title.to_lowercase().replace(' ', "-");

        assert!(table.contains(&format!("(#{anchor})")), "the table lacks {title:?}");
        assert!(runbook.0.contains("**Symptoms:**"), "{title:?} has no symptoms");
        assert!(runbook.0.replace('*', "").contains("\n1. "), "{title:?} has no steps");
    }
}

#[test]
fn with_auto() {
    follow_runbooks_of(Mode::Auto);
}

#[test]
fn with_join() {
    follow_runbooks_of(Mode::Join);
}

#[test]
fn with_new() {
    follow_runbooks_of(Mode::New);
}

fn follow_runbooks_of(mode: Mode) {
    if !has_strace() || !require_program("curl") {
        return;
    }

    let mut site = Site::prepare(mode, 3, Duration::ZERO);
    site.set_all("quota-backend-bytes", QUOTA_BYTES);
    for host in &mut site.hosts {
        host.set(
            "audit-log",
            site.shell.dir().join(format!("audit-{}.log", host.name())).display(),
        );
    }
    site.bootstrap();

    for ((title, step, modes), runbook) in STEPS.iter().zip(Runbook::all()) {
        if !modes.contains(&mode) {
            continue;
        }

        println!("{title}");
        step(&mut site, &runbook);
        site.writer.wait_for_writes();

        for host in &mut site.hosts {
            assert!(host.server.is_running(), "{} has exited", host.name());
        }
    }

    site.assert_whole();
}

/// Waits until `diagnose` reports a problem, and checks that it names this runbook.
#[track_caller]
fn wait_for_finding(site: &Site, code: &str, runbook: &Runbook) -> serde_json::Value {
    let mut command = diagnose_commands();
    let mut last_report = String::new();
    let finding = within(|| {
        last_report = site.run(&format!("{} -w json", command())).stdout;
        let report: serde_json::Value = serde_json::from_str(&last_report).ok()?;

        report["findings"].as_array()?.iter().find(|finding| finding["code"] == code).cloned()
    });
    let finding = finding.unwrap_or_else(|| panic!("diagnose does not find {code}: {last_report}"));

    let anchor = runbook.title().to_lowercase().replace(' ', "-");
    assert!(finding["runbook"].as_str().unwrap().ends_with(&anchor), "{finding}");
    finding
}

fn follower(site: &Site) -> usize {
    (site.leader() + 1) % 3
}

fn member_is_down(site: &mut Site, runbook: &Runbook) {
    site.kill_hosts([2]);
    wait_for_finding(site, "member-down", runbook);

    site.start_hosts([2]);
}

fn there_is_no_leader(site: &mut Site, runbook: &Runbook) {
    site.kill_hosts([1, 2]);
    site.hosts[0].wait_for_advice(Remedy::StartMembers);
    site.hosts[0].server.wait_log(runbook.command("this member has no leader"));

    runbook.command("nornctl diagnose");
    let report = site.wait_for_diagnosis(0, "Start n2 and n3");
    assert!(report.contains(" at term "), "{report}");

    site.start_hosts([1, 2]);
}

fn members_wait(site: &mut Site, runbook: &Runbook) {
    site.kill_hosts([1]);
    site.hosts[2].unmount("lost");
    site.hosts[2].launch();
    site.hosts[2].wait_for_advice(Remedy::StartMembers);

    let ask = runbook.block().replace("127.0.0.1:2381", &site.hosts[2].metrics_address());
    let response = site.shell.sh(&ask);
    assert!(response.contains("Start n2,"), "{response}");

    site.start_hosts([1]);
    site.hosts[2].server.wait_ready();
}

fn member_was_replaced(site: &mut Site, runbook: &Runbook) {
    let steps = page::block("operating/cluster.md", "systemctl stop nornd");
    let steps = steps.replace("/var/lib/norn", site.hosts[0].server.dir().to_str().unwrap());

    // A directory from an earlier replacement must not get in the way.
    fs::create_dir_all(site.hosts[0].data_dir().join("member.old-1/wal")).unwrap();
    site.hosts[0].stop();
    site.shell.sh(&steps.replace("systemctl", "true"));

    if site.mode == Mode::New {
        let replace = page::block("reference/manual-membership.md", "nornctl member replace");
        return operator::run_member_replace(site, 0, &replace.replace("n3", "n1"));
    }

    site.hosts[0].start();
    let report = runbook.command("replacing a member");
    let url = site.hosts[0].peer_url();
    let names_n1 = |line: &String| line.contains(report) && line.contains(&url);
    until(report, || site.hosts[1].server.lines().into_iter().find(names_n1));
}

fn member_lags(site: &mut Site, runbook: &Runbook) {
    let leader = site.leader();
    let lagging = follower(site);
    site.point_clients_at([leader]);

    site.hosts[lagging].server.signal(Signal::STOP);
    site.writer.wait_for_writes();
    let applied = "etcd_server_proposals_applied_total";
    let wanted = site.hosts[leader].metric(applied);
    site.hosts[lagging].server.signal(Signal::CONT);

    let table = site.run_until_accepted(runbook.command("nornctl endpoint status"));
    assert!(table.contains(&site.hosts[lagging].client_url()), "{table}");
    until("the member", || (site.hosts[lagging].metric(applied) >= wanted).then_some(()));

    site.point_clients_at(0..3);
}

fn writes_are_slow(site: &mut Site, runbook: &Runbook) {
    let slow = site.leader();
    let other = follower(site);
    let seconds = format!("{}_sum", runbook.command("etcd_disk_wal_fsync"));
    let before = site.hosts[slow].metric(&seconds).unwrap();

    let _fault = inject(&site.hosts[slow].server, "fdatasync", "delay_enter=100ms");
    until("slow fsyncs", || site.hosts[slow].metric(&seconds).filter(|sum| *sum > before + 0.3));

    let transfer = page::block("operating/cluster.md", "nornctl move-leader");
    site.run_until_accepted(&transfer.replace("n2", site.hosts[other].name()));
}

fn requests_fail(site: &mut Site, runbook: &Runbook) {
    let refused = site.run_at(0, "nornctl put key value --lease 1234");
    assert!(page::read("operating/troubleshooting.md").contains("requested lease not found"));
    assert!(refused.stderr.contains("requested lease not found"), "{refused:#?}");

    let name = runbook.command("grpc_server_handled_total");
    let is_counted =
        |line: &str| line.starts_with(name) && line.contains("NotFound") && line.ends_with(" 1");
    assert!(site.hosts[0].get("/metrics").unwrap().lines().any(is_counted));
}

fn heavy_client(site: &mut Site, runbook: &Runbook) {
    site.shell.sh("nornctl user add heavy:password && nornctl role add reader
         nornctl role grant-permission reader read hot && nornctl user grant-role heavy reader");
    let flood = site
        .shell
        .spawn("while ETCDCTL_USER=heavy:password nornctl get hot; do :; done; echo refused");

    let top = format!("{} --count 1", runbook.command("nornctl top --cluster"));
    until("the user", || site.run(&top).stdout.contains("heavy").then_some(()));

    let revoke = runbook.command("nornctl user revoke-role");
    site.shell.sh(&revoke.replace("USER", "heavy").replace("ROLE", "reader"));
    assert!(flood.wait_for("refused").contains("permission denied"));
}

fn put_large_value(site: &Site, number: usize) -> bool {
    let put = format!("head -c 500000 /dev/zero | tr '\\0' x | nornctl put large/values/{number}");
    site.run(&put).status.success()
}

fn database_fills(site: &mut Site, runbook: &Runbook) {
    assert!((0..4).all(|number| put_large_value(site, number)));

    assert!(site.shell.sh(runbook.command("nornctl endpoint status")).contains("IN USE"));
    let sizes = site.shell.sh(runbook.command("nornctl du"));
    assert!(sizes.contains("large/values/"), "{sizes}");

    site.shell.sh(&runbook.command("nornctl top").replace("30s", "1s"));
}

fn alarm_is_raised(site: &mut Site, runbook: &Runbook) {
    assert!(!(4..20).all(|number| put_large_value(site, number)));
    let list = runbook.command("nornctl alarm list");
    until("the alarm", || site.run(list).stdout.contains("NOSPACE").then_some(()));

    site.shell.sh("nornctl del --prefix large/");
    site.shell.sh(&runbook.block());
}

fn disk_is_full(site: &mut Site, runbook: &Runbook) {
    let full = follower(site);
    let _fault = inject(&site.hosts[full].server, "pwrite64,pwritev", "error=ENOSPC");

    wait_for_finding(site, "disk-full", runbook);
    site.writer.wait_for_writes();
}

fn disk_is_stalled(site: &mut Site, runbook: &Runbook) {
    let stalled = site.leader();
    let _fault = hang_disk(&site.hosts[stalled].server, "fdatasync");

    site.hosts[stalled].wait_for_metric("etcd_server_is_leader", 0.0);
    wait_for_finding(site, "disk-stalled", runbook);
    site.writer.wait_for_writes();
}

fn file_is_corrupt(site: &mut Site, runbook: &Runbook) {
    // A clean stop writes the file, and nothing but a repair rewrites it soon.
    site.hosts[1].stop();
    site.hosts[1].start();
    site.hosts[1].server.signal(Signal::STOP);
    let snap = norn_tests::files::newest(&site.hosts[1].data_dir().join("member/rev"), "identity");
    OpenOptions::new().write(true).open(snap).unwrap().write_all_at(b"damage", 10).unwrap();
    site.hosts[1].server.signal(Signal::CONT);

    site.shell.sh(&runbook.block());
    let report = site.shell.sh(&runbook.block());
    assert_eq!(report.matches(runbook.command("Finished scrubbing")).count(), 3, "{report}");
    assert!(!report.contains("Damage"), "{report}");
}

/// Without a revision, the command singled out a healthy member in about every second run.
fn hashes_are_compared(site: &mut Site, runbook: &Runbook) {
    let block = runbook.block();
    let (read_revision, compare) = block.trim().split_once('\n').unwrap();
    let script = format!("{read_revision}\nuntil {compare} > hashes; do :; done; cat hashes");

    for _ in 0..3 {
        let lines = site.shell.sh(&script);
        let hashes: Vec<&str> =
            lines.lines().map(|line| line.split(", ").nth(1).unwrap()).collect();
        assert_eq!(hashes, [hashes[0]; 3], "{lines}");
    }
}

/// The runbook has two causes, and each of its two modes meets one of them.
fn data_has_two_sides(site: &mut Site, runbook: &Runbook) {
    match site.mode {
        Mode::New => majority_is_rolled_back(site, runbook),
        Mode::Auto | Mode::Join => two_clusters_meet(site, runbook),
    }
}

fn two_clusters_meet(site: &mut Site, runbook: &Runbook) {
    runbook.command("curl 127.0.0.1:2381/norn/advice");
    remedies::second_cluster(site);

    site.point_clients_at(0..3);
}

fn majority_is_rolled_back(site: &mut Site, runbook: &Runbook) {
    let stop_all = |site: &mut Site| site.hosts.iter_mut().for_each(|host| host.stop());

    stop_all(site);
    let snapshots = [0, 1].map(|host| {
        let dir = site.hosts[host].data_dir();
        site.shell.sh(&format!("cp -a {0} {0}.snapshot", dir.display()));
        dir.with_extension("snapshot")
    });
    site.start_hosts(0..3);

    site.survive_on(2, |site| site.kill_hosts(0..3));
    for (host, snapshot) in site.hosts.iter().zip(&snapshots) {
        host.mount(snapshot);
    }
    site.start_hosts([0, 1]);
    site.shell.sh(&format!("export ETCDCTL_ENDPOINTS={}", site.hosts[0].client_url()));

    // They must lead in a term that the third member has not seen.
    for _ in 0..3 {
        let leader = site.leader();
        site.hosts[leader].stop();
        site.hosts[leader].start();
    }
    site.run_until_accepted("nornctl put after/rollback value");

    let error = site.hosts[2].start_unusable("committed entries");
    assert!(
        error.contains(runbook.command("committed entries")) && !error.contains("mv -T"),
        "{error}"
    );

    stop_all(site);
    let other_side = site.hosts[0].unmount("rolled-back");
    site.hosts[1].unmount("rolled-back");

    let arguments = format!("/var/lib/norn/data {} --use /var/lib/norn/data", other_side.display());
    let output = site.recover(2, &arguments);
    assert!(output.contains("GIVEN UP") && output.contains("after/rollback"), "{output}");

    site.hosts[2].start();
    operator::rejoin(site, 2, &output);
    site.point_clients_at(0..3);
}

/// The hosts of a test share one clock, so this checks only that it is read and compared.
fn clocks_are_compared(site: &mut Site, runbook: &Runbook) {
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let (before, clock, after) = (now(), site.hosts[0].metric("norn_time_seconds").unwrap(), now());
    assert!((before..=after).contains(&clock), "{clock}");

    let report = site.run(&format!("{} -w json", runbook.command("nornctl diagnose"))).stdout;
    assert!(
        report.contains("findings") && !report.contains(runbook.command("clock-drift")),
        "{report}"
    );
}

fn root_password_is_reset(site: &mut Site, runbook: &Runbook) {
    site.shell.sh("echo forgotten | nornctl user passwd root --interactive=false");
    assert!(!site.run("nornctl user list").status.success());
    site.ca.issue("root");

    site.hosts[0].stop();
    site.hosts[0].client_ca = Some(site.ca.file.clone());
    site.hosts[0].start();

    let reset = runbook.block().replace("https://n1:2379", &site.hosts[0].client_url());
    site.shell.sh(&format!("{{ {reset}}} <<< $(cat root-password)"));

    site.hosts[0].stop();
    site.hosts[0].client_ca = None;
    site.hosts[0].start();
    site.run_until_accepted(runbook.command("nornctl user list"));
}

fn certificate_is_rotated(site: &mut Site, runbook: &Runbook) {
    fs::write(site.shell.dir().join("server.pem"), "half a file").unwrap();

    site.run_at(0, "nornctl get key").ok();
    site.hosts[0].server.wait_log(runbook.command("failed to reload"));

    site.ca.issue_expiring("server", 3000);
    let expiry = || {
        let page = site.hosts[0].get("/metrics")?;
        let is_expiry = |line: &&str| line.contains("expiry") && line.contains("server.pem");

        page.lines().find(is_expiry)?.rsplit(' ').next()?.parse::<f64>().ok()
    };
    until("the new certificate", || expiry().filter(|seconds| *seconds == YEAR_3000));
}

fn backup_stops(site: &mut Site, runbook: &Runbook) {
    let follow = format!("exec {} backup", runbook.command("nornbackup follow"));
    let status = runbook.command("nornbackup status").replace("/backup/norn", "backup");

    let follower = site.shell.spawn(&follow);
    follower.wait_for("saved a snapshot");
    site.run_until_accepted(&status);
    follower.stop();

    let strict = format!("{status} --max-age 2s");
    let stalled =
        until("a stall", || Some(site.run(&strict)).filter(|output| !output.status.success()));
    assert!(stalled.stdout.starts_with(runbook.command("Stalled")), "{stalled:#?}");

    let _follower = site.shell.spawn(&follow);
    site.run_until_accepted(&strict);
}

fn key_is_deleted(site: &mut Site, runbook: &Runbook) {
    site.shell.sh("nornctl put /app/config blue && nornctl del --prefix /app/");

    let search = runbook.block().replace("/var/log/norn/audit.log", "audit-n1.log");
    let lines = until("the audit record", || {
        Some(site.run(&search).stdout).filter(|lines| lines.contains("/app/"))
    });
    assert!(lines.contains("\"user\":\"root\""), "{lines}");
}

fn keys_are_brought_back(site: &mut Site, runbook: &Runbook) {
    let put = site.shell.sh("nornctl put /app/config green -w json && nornctl del --prefix /app/");
    let put: serde_json::Value = serde_json::from_str(put.lines().next().unwrap()).unwrap();

    site.shell.sh(&runbook.block().replace("1233", &put["header"]["revision"].to_string()));
    assert_eq!(site.shell.sh("nornctl get /app/config --print-value-only"), "green\n");
}
