//! `--initial-root-password-file`.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_tests::cluster::initial_cluster;
use norn_tests::command::{nornctl_path, run};
use norn_tests::poll::until;
use norn_tests::{Server, ServerSetup, http};

const TIMEOUT: Duration = Duration::from_secs(30);

fn setup(file: &Path) -> ServerSetup {
    ServerSetup::default().flag(format!("--initial-root-password-file={}", file.display()))
}

fn succeeds(server: &Server, args: &str) -> bool {
    let mut command = Command::new(nornctl_path());
    command.args(["--endpoints", &server.client_url()]).args(args.split(' '));
    run(&mut command, TIMEOUT).status.success()
}

/// Sends anonymous reads from the launch on, and checks the first that the member responds to.
fn assert_first_request_is_refused(server: &Server) {
    let address = server.client_address();
    let body = br#"{"key":"aw==","serializable":true}"#;
    let page = until("a response", TIMEOUT, || {
        let page = http::try_exchange(&address, "POST", "/v3/kv/range", body, TIMEOUT);
        page.ok().filter(|page| page.status != 503)
    });
    assert!(page.text().contains("user name is empty"), "{}", page.text());
}

#[test]
fn members_agree_on_one_password_before_they_serve() {
    for state in ["new", "auto"] {
        let dir = tempfile::tempdir().unwrap();
        let names = ["n1", "n2", "n3"];
        let mut servers = names.map(|name| {
            let file = dir.path().join(name);
            std::fs::write(&file, format!("of-{name}\n")).unwrap();
            let setup = setup(&file).flag(format!("--initial-cluster-state={state}"));
            Server::prepare(ServerSetup { name: name.to_owned(), ..setup })
        });
        let list = initial_cluster(&servers);
        for server in &mut servers {
            server.setup.initial_cluster = Some(list.clone());
            server.launch();
        }
        std::thread::scope(|scope| {
            for server in &servers {
                scope.spawn(|| assert_first_request_is_refused(server));
            }
        });
        let works = |name: &&str| succeeds(&servers[0], &format!("--user root:of-{name} put k v"));
        assert_eq!(names.into_iter().filter(works).count(), 1);
    }
}

#[test]
fn restart_never_resets_the_password() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password");
    std::fs::write(&file, "first\r\n").unwrap();
    let mut server = Server::prepare(setup(&file));
    server.try_start().unwrap();
    assert!(succeeds(&server, "--user root:first auth disable"));

    std::fs::write(&file, "second").unwrap();
    server.kill();
    server.launch();
    assert_first_request_is_refused(&server);
    assert!(!succeeds(&server, "--user root:second get k"));

    std::fs::remove_file(&file).unwrap();
    server.crash_and_restart();
    assert!(succeeds(&server, "--user root:first get k"));
}

#[test]
fn unusable_file_refuses_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("password");
    let mut server = Server::prepare(setup(&file));
    assert!(server.try_start().unwrap_err().reason.contains("name a readable text file"));

    // The Cyrillic letters are in UTF-16 without a byte order mark.
    let cyrillic = "\x04\x3f\x04\x30";
    for text in ["", "\n", "two\nlines\n", "two\rlines\r", cyrillic, &"x".repeat(73)] {
        std::fs::write(&file, text).unwrap();
        let reason = server.try_start().unwrap_err().reason;
        assert!(reason.contains("password: it must have one line"), "{text:?}: {reason}");
    }
    assert_eq!(server.count_lines("serving client traffic"), 0);
}
