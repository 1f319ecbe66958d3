//! Runs the production examples of `docs/clients` together, against one cluster with TLS and
//! passwords. `.ci/clients` downloads their libraries.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use norn_tests::authority::TestCa;
use norn_tests::command::{Output, nornctl_path, run, server_is_etcd};
use norn_tests::{Cluster, Server, ServerSetup, poll};

use crate::documentation::first_steps::{libraries_dir, repository_root};

/// Java takes seconds to start on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running example. It is killed when this is dropped.
struct Example {
    language: &'static str,
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Example {
    fn start(language: &'static str, command: &mut Command, dir: &Path) -> Example {
        let [stdout, stderr] = ["out", "err"].map(|end| dir.join(format!("{language}.{end}")));
        command.stdout(File::create(&stdout).unwrap()).stderr(File::create(&stderr).unwrap());
        Example { language, child: command.spawn().expect(language), stdout, stderr }
    }

    fn assert_prints(&self, expected: &str) {
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        let _ =
            poll::within(TIMEOUT, || (read(&self.stdout).len() >= expected.len()).then_some(()));
        assert_eq!(read(&self.stdout), expected, "{}: {}", self.language, read(&self.stderr));
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// `None` if the language's library is missing.
fn example_command(language: &str) -> Option<Command> {
    let libraries = libraries_dir(language)?;
    let sources = repository_root().join("docs/clients");
    let (program, args) = match language {
        "go" => (libraries.join("production"), vec![]),
        "python" => (libraries.join("bin/python"), vec![sources.join("production.py")]),
        "java" => (
            "java".into(),
            vec![
                "-XX:TieredStopAtLevel=1".into(),
                "-cp".into(),
                libraries.join("*"),
                sources.join("Production.java"),
            ],
        ),
        _ => {
            // Node.js looks for modules next to the program.
            let copy = libraries.join("production.mjs");
            fs::copy(sources.join("production.mjs"), &copy).expect("a copy");
            ("node".into(), vec![copy])
        }
    };
    let mut command = Command::new(program);
    command.args(args);
    Some(command)
}

fn https_url(server: &Server) -> String {
    format!("https://{}", server.client_address())
}

fn start_secure_cluster(dir: &Path, ca: &TestCa) -> Cluster {
    let pair = ca.issue("server");
    let password = dir.join("password");
    fs::write(&password, "secret").unwrap();
    let setup = ServerSetup::default()
        .flag(format!("--cert-file={}", pair.cert))
        .flag(format!("--key-file={}", pair.key))
        .flag(format!("--initial-root-password-file={}", password.display()))
        .flag("--bcrypt-cost=4");
    let servers = ["n1", "n2", "n3"].map(|name| {
        let mut server = Server::prepare(ServerSetup { name: name.to_owned(), ..setup.clone() });
        for flag in ["--listen-client-urls", "--advertise-client-urls"] {
            let url = https_url(&server);
            server.setup.omitted.push(flag.to_owned());
            server.setup.flags.push(format!("{flag}={url}"));
        }
        server
    });
    Cluster::bootstrap(servers.into())
}

fn nornctl_as_root(server: &Server, ca: &TestCa, args: &str) -> Output {
    let mut command = Command::new(nornctl_path());
    command.args(["--endpoints", &https_url(server), "--cacert", &ca.file, "--user=root:secret"]);
    run(command.args(args.split(' ')), TIMEOUT)
}

#[test]
fn production_examples_keep_their_lease_and_resume_their_watch() {
    let languages = ["go", "python", "java", "node"];
    let commands: Vec<_> = languages
        .into_iter()
        .filter_map(|language| Some((language, example_command(language)?)))
        .collect();
    // etcd has no --initial-root-password-file.
    if commands.is_empty() || server_is_etcd() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let mut servers = start_secure_cluster(dir.path(), &ca).servers;
    for args in [
        "role add app",
        "role grant-permission app read /config/ --prefix",
        "role grant-permission app readwrite /workers/ --prefix",
        "user add app:password",
        "user grant-role app app",
        "put /config/mode first",
    ] {
        nornctl_as_root(&servers[0], &ca, args).ok();
    }
    let endpoints = servers.iter().map(https_url).collect::<Vec<_>>().join(",");
    let examples: Vec<_> = commands
        .into_iter()
        .map(|(language, mut command)| {
            let host = if language == "node" { "localhost" } else { "127.0.0.1" };
            command.env("ENDPOINTS", endpoints.replace("127.0.0.1", host)).env("CA_FILE", &ca.file);
            command.env("APP_USER", "app").env("APP_PASSWORD", "password");
            Example::start(language, &mut command, dir.path())
        })
        .collect();
    let mut expected = "PUT /config/mode first\n".to_owned();
    examples.iter().for_each(|example| example.assert_prints(&expected));

    // Each member is killed once, so every watch loses its member. An example that read the key
    // again, instead of resuming, would miss the put or repeat a line.
    for killed in 0..servers.len() {
        servers[killed].kill();
        let survivor = &servers[(killed + 1) % servers.len()];
        // A read can be retried until there is a leader. A write might then be applied twice.
        poll::until("a leader", TIMEOUT, || {
            nornctl_as_root(survivor, &ca, "get /config/mode").status.success().then_some(())
        });
        nornctl_as_root(survivor, &ca, &format!("put /config/mode {killed}")).ok();
        nornctl_as_root(survivor, &ca, "del /config/mode").ok();
        expected += &format!("PUT /config/mode {killed}\nDELETE /config/mode \n");
        examples.iter().for_each(|example| example.assert_prints(&expected));
        servers[killed].launch();
        servers[killed].wait_ready();
    }
    for Example { language, .. } in &examples {
        let fields =
            nornctl_as_root(&servers[0], &ca, &format!("get /workers/{language} -w fields")).ok();
        assert!(fields.contains("\"alive\"") && !fields.contains("\"Lease\" : 0\n"), "{fields}");
    }
}
