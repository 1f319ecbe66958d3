//! Runs the commands of the manual, the systemd unit and the Kubernetes manifest.

use std::path::Path;
use std::process::Command;

use norn_tests::authority::TestCa;
use norn_tests::command::{run, server_path};
use norn_tests::page::{self, Page};
use norn_tests::{Server, ServerSetup, poll};

use crate::support::{PROGRAM, TIMEOUT};

fn open(name: &str) -> Page {
    let page = Page::open(name);
    page.install("nornbackup", Path::new(PROGRAM));
    page
}

/// Waits until the end of the backup is this revision.
fn wait_saved(page: &Page, list: &str, revision: i64) {
    let is_saved =
        || run(&mut page.command(list), TIMEOUT).stdout.contains(&format!(" to {revision} "));
    poll::until("the backup", TIMEOUT, || is_saved().then_some(()));
}

#[test]
fn someone_deleted_everything_at_14_05() {
    let server = Server::start();
    let mut page = open("operating/backup.md");
    page.replace("/backup/norn", "backup");
    let restored = page.replace_address("127.0.0.1:16379");
    page.replace_address("n1:2380");
    page.replace("/var/lib/norn/data", "restored");
    page.sh(&format!("export ETCDCTL_ENDPOINTS={}\nexport TZ=XYZ-5:30", server.client_address()));
    let follow = page.take("nornbackup follow");
    let follower = page.spawn(&follow);
    follower.wait_for("saved a snapshot");
    page.sh(
        "nornctl put /app/config blue && nornctl put /app/owner ada && nornctl put /jobs/7 done",
    );
    wait_saved(&page, "nornbackup list backup", 4);
    // Commit times are rounded up to a millisecond, which starting `date` outlasts.
    let time = page.sh("date '+%F %T.%N'");
    page.replace("2026-12-25 14:05", time.trim());
    page.run("nornctl del");
    wait_saved(&page, "nornbackup list backup", 5);

    let diff = page.run("nornbackup list");
    let documented = page::blocks(&page::read("operating/backup.md"), "text");
    let deleted = "- \"/app/config\"\n- \"/app/owner\"\n- \"/jobs/7\"\n";
    assert!(diff.ends_with(deleted) && documented[0].contains(deleted), "{diff}");
    let undo = page.take("nornbackup undo");
    let output = page.sh(&format!("echo y | {undo}"));
    for line in
        documented[1].lines().filter(|line| !line.contains("2026-") && !line.contains("[y/N]"))
    {
        assert!(output.contains(line), "no {line:?} in:\n{output}");
    }
    assert_eq!(page.sh("nornctl get --prefix / --print-value-only"), "blue\nada\n");

    let fields = page.sh("nornctl get /app/config -w fields | sed -n 's/^\"Revision\" : //p'");
    let latest: i64 = fields.trim().parse().expect("a revision");
    wait_saved(&page, "nornbackup list backup", latest);

    let output = page.sh("nornbackup restore backup --to '2026-12-25 14:05' --output restore.db");
    assert!(output.starts_with("Restored revision 4 of timeline 1, the state at "), "{output}");
    page.sh(&output.lines().last().unwrap().replace("restored.etcd", "printed.etcd"));
    let nornd = "nornd --name n1 --data-dir restored --listen-peer-urls http://n1:2380 \
                 --listen-client-urls http://127.0.0.1:16379 \
                 --advertise-client-urls http://127.0.0.1:16379";
    let recover = page::block("operating/lost-quorum.md", "nornutl recover /backup/norn --to");
    let plan = page.sh(&format!("echo yes | {}", recover.trim()));
    assert!(
        plan.contains(&format!("later revisions of the backup, {} in all", latest - 4)),
        "{plan}"
    );

    let _restored = page.spawn(nornd).ready();
    let get = format!("ETCDCTL_ENDPOINTS={restored} nornctl get --prefix / --print-value-only");
    assert_eq!(page.sh(&get), "blue\nada\ndone\n");

    drop(follower);
    page.sh(&format!("export ETCDCTL_ENDPOINTS={restored}"));
    let follower = page.spawn(&follow);
    assert!(follower.wait_for("saved a snapshot").contains("beginning a new one"));
    page.sh("nornctl put /app/config green");

    let first = plan.split_once(", to ").and_then(|(_, rest)| rest.split(',').next());
    let first: i64 = first.expect("the first revision").parse().expect("a number");
    wait_saved(&page, "nornbackup list backup", first + 1);

    let diff = format!("nornbackup diff backup --timeline 2 --from {first}");
    let diff = page.sh(&format!("nornbackup verify backup >&2 && {diff}"));
    assert_eq!(diff, "~ \"/app/config\"\n");
}

#[test]
fn commands_of_the_reference_page_and_the_unit_work() {
    let server = Server::start();
    let mut page = open("reference/continuous-backup.md");
    page.replace("/backup/norn", "backup");
    page.replace("/var/lib/nornbackup", "backup");
    page.replace("/etc/norn/backup.key", "backup.key");
    page.replace_address("127.0.0.1:2391");
    page.sh(&format!("export ETCDCTL_ENDPOINTS={}", server.client_address()));
    // The test of S3 sets the same variables, for a server on loopback.
    page.take("export AWS_");
    page.run("(umask");
    let follow = page.take("nornbackup follow");
    page.spawn(&follow).wait_for("saved a snapshot");
    page.run("nornbackup verify");
    page.finish();

    let debian = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/package/debian");
    let unit = std::fs::read_to_string(format!("{debian}/nornbackup.service")).unwrap();
    let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/")).unwrap();
    let settings = std::fs::read_to_string(format!("{debian}/nornbackup.env")).unwrap();
    let settings = settings.replace("localhost:2379", &server.client_address());
    page.spawn(&format!("rm -r backup\nset -a\n{settings}\n{start}")).wait_for("saved a snapshot");
}

#[test]
fn kubernetes_manifest_backs_up_a_member_with_mutual_tls() {
    let mut page = open("reference/continuous-backup.md");
    std::fs::create_dir(page.dir().join("pki")).unwrap();
    let ca = TestCa::new(&page.dir().join("pki"), "ca");
    let member = ca.issue("member");
    let client = ca.issue("client");
    page.replace("/pki/healthcheck-client.crt", &client.cert);
    page.replace("/pki/healthcheck-client.key", &client.key);
    let mut server = Server::prepare(ServerSetup::with_binary(server_path()).with_short_timeouts());
    let url = format!("https://{}", server.client_address());
    server.setup.omitted =
        ["--listen-client-urls", "--advertise-client-urls"].map(String::from).into();
    server.setup.flags.extend([
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--cert-file={}", member.cert),
        format!("--key-file={}", member.key),
        format!("--trusted-ca-file={}", page.dir().join("pki/ca.crt").display()),
        "--client-cert-auth".to_owned(),
    ]);
    server.launch();
    server.wait_ready();

    let manifest = page::read("nornbackup.yaml");
    let (_, command) = manifest.split_once("command:\n").unwrap();
    let words: Vec<&str> =
        command.lines().map_while(|line| line.trim().strip_prefix("- ")).collect();
    assert!(words[2].starts_with("s3://"), "{words:?}");
    page.replace("https://127.0.0.1:2379", &url);
    page.replace("/pki/ca.crt", "pki/ca.crt");
    page.replace("=/key/", "=");
    let metrics = page.replace_address("0.0.0.0:2391");
    std::fs::write(page.dir().join("backup.key"), "5a".repeat(32)).unwrap();
    let follower =
        page.spawn(&format!("{} {} backup {}", words[0], words[1], words[3..].join(" ")));
    follower.wait_for("saved a snapshot");
    assert!(
        norn_tests::http::get(&metrics, "/metrics").text().contains("\nnorn_backup_timeline 1\n")
    );
    let help = run(Command::new(PROGRAM).arg("options"), TIMEOUT).ok();
    assert!(help.contains("--discovery-srv-name") && !help.contains("--write-out"), "{help}");
}
