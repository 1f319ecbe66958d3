//! The configuration file.

use std::process::Command;
use std::time::Duration;

use norn_tests::command::{run, server_path};
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(20);

/// A server's flags as a configuration file. Numbers and booleans are not quoted.
pub(crate) fn flags_to_yaml(arguments: &[String]) -> String {
    // Of two flags with one name, the last counts. A file must not repeat a key.
    let settings =
        arguments.iter().map(|flag| flag.trim_start_matches('-').split_once('=').unwrap());

    let mut yaml = String::new();
    for (key, value) in settings.collect::<std::collections::BTreeMap<_, _>>() {
        let is_text = value.parse::<i64>().is_err() && value.parse::<bool>().is_err();
        let quote = if is_text { "'" } else { "" };
        yaml.push_str(&format!("{key}: {quote}{value}{quote}\n"));
    }
    yaml
}

#[tokio::test]
async fn config_file_overrides_flags_and_env() {
    for is_variable in [false, true] {
        let named = ServerSetup { name: "from-file".to_owned(), ..ServerSetup::single_member() };
        let mut server = Server::prepare(named);
        let path = server.dir().join("etcd.yml");
        let rest = "proxy: 'off'\nno-such-key: [1]\nlog-outputs: [stderr]\nclient-transport-security:\n  cert-file:\n";
        std::fs::write(&path, flags_to_yaml(&server.arguments()) + rest).unwrap();
        // With a configuration file, etcd's other flags and variables are ignored.
        server.setup = ServerSetup { name: "from-flags".to_owned(), ..ServerSetup::default() };
        if is_variable {
            server
                .setup
                .variables
                .push(("ETCD_CONFIG_FILE".to_owned(), path.display().to_string()));
        } else {
            server.setup.flags.push(format!("--config-file={}", path.display()));
        }
        server.setup.variables.push(("ETCD_HEARTBEAT_INTERVAL".to_owned(), "nonsense".to_owned()));
        server.launch();
        server.wait_log("loaded server configuration, other configuration");
        server.wait_ready();
        let members = server.client().member_list().await.unwrap().members;
        assert_eq!(members[0].name, "from-file");
    }
}

/// Templates often produce such values. The test also passes with etcd.
#[test]
fn empty_and_zero_values_in_a_file_mean_the_default() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let path = server.dir().join("etcd.yml");
    let log = server.dir().join("member.log");
    let rest = format!(
        "auto-compaction-retention: ''\nlog-format: ''\n\
         self-signed-cert-validity: 0\nclient-transport-security: {{auto-tls: true}}\n\
         listen-metrics-urls: https://127.0.0.1:0\n\
         log-outputs: [stderr, 'file://{}']\n",
        log.display()
    );
    let yaml = flags_to_yaml(&server.arguments()).replace("state: 'new'", "state: ''");
    std::fs::write(&path, yaml + &rest).unwrap();
    server.setup.flags.push(format!("--config-file={}", path.display()));
    server.launch();
    server.wait_ready();
    server.wait_log("ready to serve client requests");
    assert!(std::fs::read_to_string(log).unwrap().contains("starting an etcd server"));
}

#[test]
fn invalid_config_file_exits_1_and_names_the_field() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    let json = "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal";
    for (yaml, text) in [
        ("a: [", "error converting YAML to JSON: yaml: ".to_owned()),
        ("- a", format!("{json} array into Go value of type embed.configYAML")),
        (
            "heartbeat-interval: '5'",
            format!("{json} string into Go struct field configYAML.Config.heartbeat-interval of type uint"),
        ),
        (
            "grpc-keepalive-timeout: soon",
            format!("{json} string into Go struct field configYAML.Config.grpc-keepalive-timeout of type time.Duration"),
        ),
        (
            "peer-transport-security: {cert-file: 1}",
            format!("{json} number into Go struct field securityConfig.configJSON.peer-transport-security.cert-file of type string"),
        ),
        (
            "listen-peer-urls: localhost:1",
            "unexpected error setting up listen-peer-urls: URL scheme must be http, https, unix, or unixs: localhost:1".to_owned(),
        ),
        ("quota-backend-bytes: 8GiB", "without a unit or quotes: write quota-backend-bytes: 8589934592".to_owned()),
        ("max-request-bytes: large", "must be a number of bytes".to_owned()),
        // The warning explains the error that follows it.
        ("election-timeout: 50\nheartbeat-intervall: 5", "mean heartbeat-interval?".to_owned()),
        // Copied from a web page.
        ("name:\u{a0}a", "an ordinary space after each colon".to_owned()),
        ("election-timeout: 50", "should be at least as 5 times as".to_owned()),
        ("auto-compaction-mode: Periodic", "auto-compaction-mode: must be periodic or revision".to_owned()),
        ("feature-gates: Foo=true", "unrecognized feature gate: Foo".to_owned()),
    ] {
        std::fs::write(&path, yaml).unwrap();
        let output = run(
            Command::new(server_path()).current_dir(dir.path()).arg("--config-file").arg(&path),
            TIMEOUT,
        );
        assert_eq!(output.status.code(), Some(1), "{yaml}: {output:#?}");
        assert!(output.stderr.contains(&text), "{yaml}: no {text:?} in {output:#?}");
    }
    let missing = run(Command::new(server_path()).arg("--config-file=/no/such/file"), TIMEOUT);
    assert_eq!(missing.status.code(), Some(1));
    assert!(missing.stderr.contains("open /no/such/file: no such file or directory"));
    // Flags are parsed before the file is read.
    let unknown = ["--config-file=/no/such/file", "--no-such-flag"];
    let unknown = run(Command::new(server_path()).args(unknown), TIMEOUT);
    assert_eq!(unknown.status.code(), Some(2));
}

#[test]
fn ignored_keys_are_logged_with_advice() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let path = server.dir().join("etcd.yml");
    // As saved on Windows. `proxy` is in etcd's sample file.
    let rest = "max-cluster-verison: 3.5\nETCD_SNAPSHOT_COUNT: 5\nproxy: 'off'\nallowed-cn: []\n\
                Log-Level: info\nexperimental-initial-corrupt-check: false\nzzz:\n\
                client-transport-securty: {}\n\
                peer-transport-security:\n  peer-key-file:\n  cert-fle:\n  max-wals: 1\n";
    let yaml = format!("\u{feff}{}{rest}", flags_to_yaml(&server.arguments()));
    std::fs::write(&path, yaml.replace('\n', "\r\n")).unwrap();
    server.setup.flags.push(format!("--config-file={}", path.display()));
    server.launch();
    server.wait_ready();
    let expected = [
        "allowed-cn: it belongs in a section, such as client-transport-security",
        "client-transport-securty: did you mean client-transport-security?",
        "etcd_snapshot_count: did you mean snapshot-count?",
        "max-cluster-verison: did you mean max-cluster-version?",
        "peer-transport-security.cert-fle: did you mean cert-file?",
        "peer-transport-security.max-wals: it belongs at the top level",
        "peer-transport-security.peer-key-file: did you mean key-file?",
        "proxy: etcd 3.6 removed --proxy",
        "zzz\"",
    ];
    for reason in expected {
        let line = format!("{}: unknown key {reason}", path.display());
        assert_eq!(server.count_lines(&line), 1, "{reason}: {}", server.log_tail());
    }
    assert_eq!(server.count_lines("ignoring a key of the configuration file"), expected.len());
}
