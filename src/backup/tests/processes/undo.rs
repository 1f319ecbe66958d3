//! `undo` and `diff` on a running cluster.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use norn_tests::command::{find_tool, nornctl_path, run, server_path};
use norn_tests::{Server, ServerSetup};

use crate::support::{Backup, Kv, TIMEOUT, start};

/// Runs `undo`, and calls `meanwhile` between its plan and the confirmation. Returns whether it
/// succeeded, and its output.
fn undo(backup: &Backup, flags: &str, meanwhile: impl FnOnce()) -> (bool, String) {
    let mut command = backup.command(&format!("undo {flags}"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut output = String::new();
    while !output.contains("If this is interrupted") {
        assert!(stdout.read_line(&mut output).unwrap() > 0, "{output}");
    }
    meanwhile();
    child.stdin.take().unwrap().write_all(b"yes\r\n").unwrap();
    stdout.read_to_string(&mut output).unwrap();
    (child.wait().unwrap().success(), output)
}

fn undo_puts_a_prefix_back(program: &Path) {
    let server = start(program);
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    let follower = backup.follow("");
    follower.wait_saved(1);
    for (lease, key) in [(1, "app/alive"), (2, "app/expired"), (3, "app/expiring")] {
        kv.grant(lease, 1000);
        kv.put_with_lease(key, "old", lease);
    }
    for key in ["app/changed", "app/contended", "app/\x1b[2J", "app0"] {
        kv.put(key, "old");
    }
    // These need several transactions, by count and by size.
    (0..150).for_each(|n| _ = kv.put(&format!("app/many/{n}"), "old"));
    (0..3).for_each(|n| _ = kv.put(&format!("app/large/{n}"), &"x".repeat(700_000)));
    let (good, mut expected) = kv.state();
    kv.delete_prefix("app/");
    kv.revoke(2);
    ["app/changed", "app/created", "app0"].iter().for_each(|key| _ = kv.put(key, "new"));
    follower.wait_saved(kv.state().0);

    let diff = backup.run(&format!("diff --from={good} --prefix=app/c --values")).ok();
    let lines = [
        "~ \"app/changed\": \"old\" -> \"new\"",
        "- \"app/contended\": \"old\"",
        "+ \"app/created\": \"new\"",
    ];
    assert_eq!(diff.lines().collect::<Vec<_>>(), lines);

    let flags = format!("--prefix=app/ --to={good}");
    let damaged = kv.state();
    backup.assert_fails(
        &format!("undo {flags}"),
        &["157 created, 1 changed, 1 deleted", "not confirmed"],
    );
    let plan = backup.run(&format!("undo {flags} --dry-run --yes")).ok();
    assert!(plan.contains(r#"+ "app/\x1b[2J""#) && plan.contains("+ \"app/many/99\""), "{plan}");
    assert!(
        plan.contains("lease has expired (see --detach-expired-leases):\n  \"app/expired\""),
        "{plan}"
    );
    assert!(kv.state() == damaged);

    let (succeeded, output) = undo(&backup, &flags, || {
        kv.put("app/contended", "newer");
        kv.put("app/created", "newer");
        kv.revoke(3);
    });
    assert!(!succeeded, "{output}");
    assert!(
        output.contains("after the plan:\n  \"app/contended\"\n  \"app/created\"\n"),
        "{output}"
    );
    assert!(
        output.contains("meanwhile:\n  \"app/expiring\"\nKeys put back: 156 of 159."),
        "{output}"
    );
    let is_replaced =
        |kv: &String| ["app/contended", "app/expir", "app0"].iter().any(|key| kv.starts_with(key));
    expected.retain(|kv| !is_replaced(kv));
    expected
        .extend(["app/contended=newer@0", "app/created=newer@0", "app0=new@0"].map(String::from));
    expected.sort();
    let (revision, mut keys) = kv.state();
    keys.sort();
    assert!(keys == expected);

    // Resuming writes nothing twice, and still protects what changed after the first plan.
    let resume = output.split_once("the command with: ").unwrap().1.lines().next().unwrap();
    kv.put("app/many/0", "newer");
    backup.assert_fails(
        &format!("undo --prefix=app/ --yes {resume}"),
        &["Keys put back: 155 of 158."],
    );
    assert_eq!(kv.state().0, revision + 1);
    kv.compact(revision);
    backup.assert_fails(&format!("undo --prefix=app/ --yes {resume}"), &["make a new plan"]);

    backup.run(&format!("undo --prefix=app/expir --to={good} --detach-expired-leases --yes")).ok();
    assert!(kv.state().1.contains(&"app/expired=old@0".to_owned()));
}

#[test]
fn undo_on_norn() {
    undo_puts_a_prefix_back(server_path());
}

#[test]
fn undo_on_etcd_3_5() {
    let Some(etcd) = find_tool("NORN_TEST_ETCD_3_5", "etcd-3.5") else { return };
    undo_puts_a_prefix_back(&etcd);
}

#[test]
fn undo_needs_a_flag_for_another_cluster_and_adapts_to_its_limits() {
    let server = start(server_path());
    let kv = Kv::new(&server.client_address());
    let mut backup = Backup::new(&server.client_address());
    let follower = backup.follow("");
    follower.wait_saved(1);
    kv.put("app/large", &"x".repeat(50_000));
    (0..70).for_each(|n| _ = kv.put(&format!("app/small/{n}"), "old"));
    follower.wait_saved(kv.state().0);

    let setup = ServerSetup::with_binary(server_path()).flag("--max-txn-ops=8");
    let other = Server::start_with(setup.flag("--max-request-bytes=40000"));

    backup.env = vec![("ETCDCTL_ENDPOINTS", other.client_address())];
    let line = "undo --prefix=app/ --to=latest --yes";
    backup.assert_fails(line, &["pass --other-cluster"]);
    assert_eq!(Kv::new(&other.client_address()).state().0, 1);
    let named = "--max-request-bytes:\n  \"app/large\"\nKeys put back: 70 of 71.";
    backup.assert_fails(&format!("{line} --other-cluster"), &[named]);
}

#[test]
fn undo_fits_under_a_full_prefix_if_its_result_does() {
    let setup = ServerSetup::with_binary(server_path()).flag("--max-keys-per-prefix=app/=1");
    let server = Server::start_with(setup);
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());

    let point = kv.put("app/a", "old");
    let follower = backup.follow("");
    follower.wait_saved(point);
    kv.delete_prefix("app/");
    follower.wait_saved(kv.put("app/z", "new"));

    backup.run(&format!("undo --prefix=app/ --to={point} --yes")).ok();
    assert_eq!(kv.state().1, ["app/a=old@0"]);
}

#[test]
fn undo_selects_several_prefixes_exact_keys_and_a_namespace() {
    let server = start(server_path());
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    let selected =
        ["/a,1/x", "/b/x", "/exact", "/registry/namespaces/shop", "/registry/pods/shop/p"];
    let others = ["/exact2", "/registry/namespaces/shop-staging", "/registry/pods/default/shop"];
    selected.iter().chain(&others).for_each(|key| _ = kv.put(key, "old"));
    let point = kv.state().0;
    let follower = backup.follow("");
    follower.wait_saved(point);
    follower.wait_saved(kv.delete_prefix("/"));
    let flags = "--prefix=/a,1/ --prefix=/b/ --exact-key=/exact --namespace=shop";
    let diff = backup.run(&format!("diff --from={point} {flags}")).ok();
    assert_eq!(diff.lines().collect::<Vec<_>>(), selected.map(|key| format!("- \"{key}\"")));
    backup.run(&format!("undo --to={point} --yes {flags}")).ok();
    assert_eq!(kv.state().1, selected.map(|key| format!("{key}=old@0")));
}

#[test]
fn undo_refuses_a_twin_with_the_same_id() {
    let mut server = start(server_path());
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    backup.follow("").wait_saved(kv.put("owner", "production"));
    server.kill();
    server.wipe();
    server.launch();
    server.wait_ready();
    let kv = Kv::new(&server.client_address());
    (0..3).for_each(|_| _ = kv.put("owner", "staging"));
    kv.compact(4);
    backup.assert_fails("undo --prefix= --to=latest --yes", &["does not show its history"]);
    assert_eq!(kv.state().0, 4);
}

#[test]
fn undo_works_for_a_user_who_may_read_only_its_prefix() {
    let server = start(server_path());
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    backup.follow("").wait_saved(kv.put("app/key", "old"));
    kv.delete_prefix("app/");
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "role add app",
        "role grant-permission app readwrite app/ --prefix",
        "user add app:secret",
        "user grant-role app app",
        "auth enable",
    ] {
        let mut ctl = Command::new(nornctl_path());
        run(ctl.args(["--endpoints", &server.client_address()]).args(line.split(' ')), TIMEOUT)
            .ok();
    }
    let output = backup.run("undo --prefix=app/ --to=latest --yes --user=app:secret").ok();
    assert!(output.contains("Keys put back: 1 of 1."), "{output}");
}

#[test]
fn undo_of_a_kubernetes_service_warns_about_its_node_port() {
    let server = start(server_path());
    let kv = Kv::new(&server.client_address());
    let backup = Backup::new(&server.client_address());
    kv.put("/registry/pods/blog/web", "pod");
    let good = kv.put("/registry/services/specs/shop/web", "service");
    let follower = backup.follow("");
    follower.wait_saved(good);
    follower.wait_saved(kv.delete_prefix("/registry/"));
    for (namespace, warns) in [("shop", true), ("blog", false)] {
        let output = backup.run(&format!("undo --namespace={namespace} --to={good} --yes")).ok();
        assert_eq!(output.contains("node port"), warns, "{output}");
    }
}
