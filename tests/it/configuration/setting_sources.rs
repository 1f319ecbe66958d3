//! A setting means the same as a flag, as a variable and in the configuration file, and none is
//! dropped silently. The cases are generated from the table of flags.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_server::config::flags::{self, FLAGS, Flag, FlagKind, FlagValues};
use norn_server::config::{MemberConfig, file};
use norn_server::embed;
use norn_tests::command::{nornbackup_path, nornctl_path, run};
use norn_tests::{Server, ServerSetup, http};

const TIMEOUT: Duration = Duration::from_secs(30);
const SECRET: &str = "example-only";

/// Flags that are YAML lists in the file.
const LISTS: &[&str] = &[
    "log-outputs",
    "cipher-suites",
    "client-cert-allowed-hostname",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
];

fn settings() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(|flag| !matches!(flag.name, "config-file" | "version"))
}

/// Valid and invalid values for a flag. None is empty, because that means unset in a variable.
fn samples(flag: &Flag) -> Vec<String> {
    let of_kind: &[&str] = match flag.kind {
        FlagKind::Bool => &["true", "false", "2"],
        FlagKind::Uint | FlagKind::Int => &["0", "7", "5000", "-1", "1.5", "18446744073709551616"],
        FlagKind::Duration => &["0s", "90s", "-1s", "1d", "5 s"],
        FlagKind::Urls | FlagKind::Origins => {
            &["http://127.0.0.1:1", "HTTP://[::1]:1, unix://a:1", "*", "a:1", "http://a:1/", ","]
        }
        FlagKind::Text => {
            &["64MB", "1MB", "1h", "AllBeta=false", "Other=true", "TLS1.3", "debug", "/a/*/=5"]
        }
        FlagKind::Enum(allowed) => allowed,
    };
    let mut samples: Vec<String> = of_kind.iter().map(|value| (*value).to_owned()).collect();
    if let FlagKind::Enum(allowed) = flag.kind {
        samples
            .extend(allowed.iter().flat_map(|value| [value.to_uppercase(), format!("{value} ")]));
    }
    samples.extend([flag.default.to_owned(), "nonsense".to_owned()]);
    samples.retain(|value| !value.is_empty());
    samples
}

fn variable(flag: &Flag) -> String {
    format!("ETCD_{}", flag.name.to_uppercase().replace('-', "_"))
}

fn yaml(flag: &Flag, value: &str) -> String {
    match flag.kind {
        FlagKind::Bool | FlagKind::Uint | FlagKind::Int => format!("{}: {value}\n", flag.name),
        _ if LISTS.contains(&flag.name) => format!("{}: ['{value}']\n", flag.name),
        _ => format!("{}: '{value}'\n", flag.name),
    }
}

/// What a member would run with. `None`: it refuses to start.
fn effect(flag: &Flag, values: Option<FlagValues>) -> Option<(String, String)> {
    let mut values = values?;
    let value = values.text(flag.name).to_owned();
    // etcd has two more rules for a file, which do not concern the value of a single setting.
    values.is_file = false;
    let config = MemberConfig::from_flags(&values).map(|mut config| {
        config.flags = FlagValues::default();
        format!("{config:?}")
    });
    Some((value, config.unwrap_or_else(|error| error.to_string())))
}

#[test]
fn every_value_has_the_same_effect_from_every_source() {
    for flag in settings() {
        let mut refused = 0;
        for value in samples(flag) {
            let as_flag =
                effect(flag, flags::parse(&[format!("--{}={value}", flag.name)], []).ok());
            let as_variable =
                effect(flag, flags::parse(&[], [(variable(flag), value.clone())]).ok());
            let in_file = effect(flag, file::read(&yaml(flag, &value)).ok());
            assert_eq!(as_variable, as_flag, "{}={value}", variable(flag));
            assert_eq!(in_file, as_flag, "{}", yaml(flag, &value));
            refused += usize::from(as_flag.is_none());
        }
        assert!(refused > 0 || flag.kind == FlagKind::Text, "--{} accepts anything", flag.name);
    }
}

#[test]
fn an_empty_list_of_urls_is_the_default_from_every_source() {
    for flag in settings().filter(|flag| flag.kind == FlagKind::Urls) {
        let default = FlagValues::default().urls(flag.name);
        for values in [
            flags::parse(&[format!("--{}=", flag.name)], []).unwrap(),
            flags::parse(&[], [(variable(flag), String::new())]).unwrap(),
            file::read(&yaml(flag, "")).unwrap(),
        ] {
            assert_eq!(values.urls(flag.name), default, "{}", flag.name);
        }
    }
}

/// The values of a file and of a setting beside it, as a flag and as a variable.
fn beside_file(path: &Path, flag: &Flag, value: &str) -> [Option<FlagValues>; 2] {
    let path = path.to_str().unwrap();
    let file_flag = format!("--config-file={path}");
    [
        flags::parse(&[file_flag.clone(), format!("--{}={value}", flag.name)], []),
        flags::parse(&[file_flag], [(variable(flag), value.to_owned())]),
    ]
    .map(|values| file::load(path, &values.ok()?).ok())
}

#[test]
fn beside_a_file_norns_settings_apply_and_etcds_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    let mut own = Vec::new();
    for flag in settings() {
        let is_valid =
            |value: &String| flags::parse(&[format!("--{}={value}", flag.name)], []).is_ok();
        let (valid, invalid): (Vec<_>, Vec<_>) = samples(flag).into_iter().partition(is_valid);
        std::fs::write(&path, "{}").unwrap();
        let loaded = beside_file(&path, flag, &valid[0]);
        if !flag.help.contains("Norn only") {
            // A protection is refused instead, from both sources.
            assert_eq!(loaded[0].is_some(), loaded[1].is_some(), "{}", flag.name);

            let names = [format!("--{}", flag.name), variable(flag)];
            for (values, name) in loaded.iter().flatten().zip(names) {
                let warned: Vec<_> = values.notes.iter().map(|note| (note.0, &note.3)).collect();
                assert_eq!((values.is_set(flag.name), warned), (false, vec![("warn", &name)]));
            }
            continue;
        }
        own.push(flag.name);
        let loaded = loaded.map(Option::unwrap);
        let is_refused =
            |value: &String| beside_file(&path, flag, value).iter().all(Option::is_none);
        assert!(loaded.iter().all(|values| values.is_set(flag.name)), "{}", flag.name);
        assert!(loaded.iter().all(|values| values.text(flag.name) == valid[0]), "{}", flag.name);
        assert!(invalid.iter().all(is_refused), "{}", flag.name);
        std::fs::write(&path, yaml(flag, &valid[0])).unwrap();
        assert!(beside_file(&path, flag, &valid[0]).iter().all(Option::is_some), "{}", flag.name);
        assert!(
            valid[1..].iter().filter(|other| **other != valid[0]).all(is_refused),
            "{}",
            flag.name
        );
    }
    assert!(own.contains(&"max-cluster-version") && own.contains(&"audit-log"), "{own:?}");
}

#[test]
fn another_spelling_of_a_value_is_no_conflict() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    let budget = settings().find(|flag| flag.name == "memory-budget").unwrap();
    std::fs::write(&path, yaml(budget, "1GiB")).unwrap();
    assert!(beside_file(&path, budget, "1073741824").iter().all(Option::is_some));
}

#[test]
fn a_variable_in_lower_case_is_refused_with_its_proper_name() {
    let error = flags::parse(&[], [("ETCD_data-dir".to_owned(), "d".to_owned())]).unwrap_err();
    assert_eq!(error.to_string(), "rename the environment variable ETCD_data-dir to ETCD_DATA_DIR");
}

/// Moves the flags of a server into a file, and returns the flag that names it.
fn write_config_file(server: &Server) -> String {
    let path = server.dir().join("etcd.yml");
    std::fs::write(&path, crate::configuration::config::flags_to_yaml(&server.arguments()))
        .unwrap();
    format!("--config-file={}", path.display())
}

#[test]
fn the_version_limit_holds_beside_a_file() {
    let mut server = Server::prepare(ServerSetup::single_member());
    let file_flag = write_config_file(&server);
    server.setup.flags.extend([file_flag, "--max-cluster-version=3.5".to_owned()]);
    server.try_start().unwrap();
    let version = norn_tests::poll::until("a cluster version", TIMEOUT, || {
        let version = http::get(&server.client_address(), "/version").json();
        version["etcdcluster"]
            .as_str()
            .filter(|text| !["not_decided", "3.0.0"].contains(text))
            .map(str::to_owned)
    });
    assert_eq!(version, "3.5.0");
}

#[test]
fn an_embedded_server_reads_its_file() {
    let unstarted = Server::prepare(ServerSetup::single_member().flag("--log-level=error"));
    let mut server = embed::Server::start_with_flags([write_config_file(&unstarted)]).unwrap();
    assert_eq!(server.wait_until_ready(TIMEOUT).unwrap(), [unstarted.client_address()]);
}

#[test]
fn a_member_warns_of_foreign_variables_without_their_values() {
    for has_file in [false, true] {
        let mut server = Server::prepare(ServerSetup::single_member());
        if has_file {
            let file_flag = write_config_file(&server);
            server.setup.flags.push(file_flag);
        }
        let expected = [
            ("ETCD_ROOT_PASSWORD", SECRET, "does not enable authentication"),
            ("ETCD_ROOT_PASSWORD_FILE", SECRET, "does not enable authentication"),
            ("ALLOW_NONE_AUTHENTICATION", "no", "does not enable authentication"),
            ("ETCD_TOKEN", SECRET, "unrecognized environment variable"),
        ];
        server.setup.variables.extend(expected.map(|(name, value, _)| (name.into(), value.into())));
        server.try_start().unwrap();
        for (name, _, warning) in expected {
            let line = server.wait_log(&format!("\"{name}\""));
            assert!(line.contains("\"warn\"") && line.contains(warning), "{line}");
        }
        assert_eq!(server.count_lines(SECRET), 0);
    }
}

#[test]
fn tools_log_no_value_of_an_unknown_variable() {
    let name = "ETCDCTL_PASWORD";
    for program in [nornctl_path(), nornbackup_path()] {
        let output = run(Command::new(program).arg("version").env(name, SECRET), TIMEOUT);
        assert!(output.stderr.contains(name) && !output.stderr.contains(SECRET), "{output:?}");
    }
}
