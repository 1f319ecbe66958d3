//! What etcd's Go client sees when its access changes during a watch, directly and through the
//! proxy.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use norn_tests::command::{etcdctl, nornctl_path, run};
use norn_tests::forwarder::Forwarder;
use norn_tests::poll::{exit_within, until};
use norn_tests::{Cluster, Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Watcher {
    process: Child,
    output: PathBuf,
}

impl Watcher {
    fn has_seen(&self, value: &str) -> bool {
        std::fs::read_to_string(&self.output).unwrap().contains(value)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn go_client_resumes_while_it_has_access_and_stops_when_it_has_none() {
    let Some(etcdctl) = etcdctl() else { return };
    let server = Server::start_with(ServerSetup::single_member().flag("--bcrypt-cost=4"));
    let cluster = Cluster { servers: vec![server] };
    let proxy = Forwarder::proxy(&cluster, &[]);
    let server = &cluster.servers[0];

    let as_root = |words: &str| {
        let mut command = Command::new(nornctl_path());
        command.args(["--endpoints", &server.client_url(), "--user=root:pw"]);
        run(command.args(words.split(' ')), TIMEOUT).ok();
    };
    for words in
        ["user add root:pw", "user grant-role root root", "user add ann:pw", "role add app"]
    {
        as_root(words);
    }
    as_root("role grant-permission app read k");
    as_root("user grant-role ann app");

    let urls = [("direct", server.client_url()), ("proxied", proxy.port.url())];
    let mut watchers = urls.map(|(name, url)| {
        let output = server.dir().join(name);
        let mut command = Command::new(&etcdctl);
        command.args(["--endpoints", &url, "--user=ann:pw", "watch", "k", "--rev=1"]);
        command.stdout(File::create(&output).unwrap()).stderr(std::process::Stdio::null());
        Watcher { process: command.spawn().unwrap(), output }
    });
    let assert_delivered = |value: &str| {
        as_root(&format!("put k {value}"));
        until(value, TIMEOUT, || {
            watchers.iter().all(|watcher| watcher.has_seen(value)).then_some(())
        });
    };

    assert_delivered("before-authentication");
    as_root("auth enable");
    assert_delivered("after-authentication");
    as_root("user add bob:pw");
    as_root("user delete bob");
    assert_delivered("after-an-unrelated-change");

    as_root("user revoke-role ann app");
    as_root("put k after-the-revocation");
    for watcher in &mut watchers {
        assert!(exit_within(TIMEOUT, &mut watcher.process).is_some_and(|status| !status.success()));
        assert!(!watcher.has_seen("after-the-revocation"));
    }
}
