//! A protection that the operator has asked for is applied, or the member refuses to start.

use std::time::Duration;

use norn_server::config::{MemberConfig, file, flags};
use norn_server::embed;
use norn_server::log::Log;
use norn_tests::command::run;
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);

const CLIENT_TLS: &str = "--auto-tls --listen-client-urls=https://127.0.0.1:1 \
                          --advertise-client-urls=https://127.0.0.1:1";
const PEER_TLS: &str =
    "--listen-peer-urls=https://127.0.0.1:2 --peer-cert-file=c --peer-key-file=k";
const FILE_WITH_TLS: &str = "listen-client-urls: https://0.0.0.0:1\n\
                             client-transport-security:\n  cert-file: c\n  key-file: k\n";

/// Reads the settings as `nornd` does. The words that begin with `ETCD_` are variables.
fn configure(words: &str, yaml: Option<&str>) -> Result<MemberConfig, String> {
    let (variables, arguments): (Vec<_>, Vec<_>) =
        words.split_whitespace().partition(|word| word.starts_with("ETCD_"));
    let variables = variables.iter().map(|word| word.split_once('=').unwrap());
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml").display().to_string();
    if let Some(yaml) = yaml {
        std::fs::write(&path, yaml).unwrap();
        arguments.push(format!("--config-file={path}"));
    }

    let mut values = flags::parse(&arguments, variables).map_err(|error| error.to_string())?;
    if yaml.is_some() {
        values = file::load(&path, &values).map_err(|error| format!("{error:?}"))?;
    }
    MemberConfig::from_flags(&values).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_refused(words: &str, yaml: Option<&str>, reason: &str) {
    let Err(error) = configure(words, yaml) else { panic!("accepted: {words} {yaml:?}") };
    assert!(error.contains(reason), "{words} {yaml:?}: {error}");
}

#[test]
fn tls_settings_need_a_url_with_tls() {
    for flag in ["client-cert-auth", "trusted-ca-file=ca", "cert-file=c", "auto-tls"] {
        let name = flag.split('=').next().unwrap();
        for prefix in ["--", "--peer-"] {
            let reason = format!("{prefix}{name} would have no effect, because no URL");
            assert_refused(&format!("{prefix}{flag}"), None, &reason);
        }
    }

    assert_refused("--peer-cert-file=c", None, "list the future https URLs in --initial-cluster");
    assert_refused("--peer-auto-tls --listen-peer-urls=unixs://a:1", None, "no URL");
    let discovery = "--discovery-token=t --discovery-endpoints=http://a:1 --discovery-cacert=ca";
    assert_refused(discovery, None, "--discovery-cacert would have no effect");
}

#[test]
fn tls_settings_that_apply_somewhere_are_accepted() {
    let plain_too = "--listen-client-urls=http://127.0.0.1:3,https://127.0.0.1:1";
    for words in [
        &format!("{CLIENT_TLS} {plain_too} --client-cert-auth --trusted-ca-file=ca"),
        "--peer-cert-file=c --peer-trusted-ca-file=ca --initial-cluster=a=http://a:1,b=https://b:1",
        // etcd's sample file has these without any TLS.
        "--tls-min-version=TLS1.2 --cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    ] {
        configure(words, None).unwrap();
    }
}

#[test]
fn restrictions_on_certificates_need_a_demand_for_them() {
    for (tls, flag, ca) in [
        (CLIENT_TLS, "--client-crl-file", "--trusted-ca-file"),
        (CLIENT_TLS, "--client-cert-allowed-hostname", "--trusted-ca-file"),
        (PEER_TLS, "--peer-crl-file", "--peer-trusted-ca-file"),
        (PEER_TLS, "--peer-cert-allowed-cn", "--peer-trusted-ca-file"),
        (PEER_TLS, "--peer-cert-allowed-hostname", "--peer-trusted-ca-file"),
    ] {
        assert_refused(&format!("{tls} {flag}=a"), None, &format!("Set {ca}"));
        configure(&format!("{tls} {flag}=a {ca}=ca"), None).unwrap();
    }

    assert_refused("", Some(&format!("{FILE_WITH_TLS}  allowed-cn: [a]\n")), "allowed-cn");
}

#[test]
fn demand_for_certificates_does_not_trust_all_public_authorities() {
    assert_refused(&format!("{CLIENT_TLS} --client-cert-auth"), None, "Set --trusted-ca-file");

    let peers = format!("{PEER_TLS} --peer-client-cert-auth");
    assert_refused(&peers, None, "Set --peer-trusted-ca-file");
    configure(&format!("{peers} --peer-cert-allowed-hostname=a.example"), None).unwrap();
}

#[test]
fn proxy_or_discovery_of_v2_does_not_become_an_empty_cluster() {
    assert_refused("ETCD_PROXY=on", None, "the v2 proxy is gone");
    assert_refused("", Some("proxy: readonly"), "the v2 proxy is gone");
    assert_refused("ETCD_DISCOVERY=https://a/b", None, "use --discovery-token");
    assert_refused("", Some("discovery: https://a/b"), "use --discovery-token");
}

#[test]
fn self_signed_peers_cannot_demand_certificates() {
    for demand in ["--peer-client-cert-auth", "--peer-trusted-ca-file=ca"] {
        let words = format!("--listen-peer-urls=https://127.0.0.1:2 --peer-auto-tls {demand}");
        assert_refused(&words, None, "cannot be enforced with --peer-auto-tls");

        configure(&format!("{PEER_TLS} --peer-auto-tls --peer-trusted-ca-file=ca {demand}"), None)
            .unwrap();
    }
}

#[test]
fn protection_beside_a_file_must_be_in_the_file() {
    for word in [
        "--client-cert-auth",
        "--trusted-ca-file=ca",
        "--tls-min-version=TLS1.3",
        "--cors=http://a:1",
        "--enable-grpc-gateway=false",
        "--listen-peer-urls=https://127.0.0.1:2",
        "--listen-client-urls=https://127.0.0.1:1",
        "ETCD_CLIENT_CERT_AUTH=true",
        "ETCD_CLIENT_CERT_AUTH=yes",
        "ETCD_CLIENT_CERT_AUHT=true",
        "ETCD_PEER_CRL_FILE=crl",
    ] {
        let name = word.split('=').next().unwrap();
        assert_refused(word, Some(FILE_WITH_TLS), &format!("{name} asks for a protection"));
    }

    let harmless = "--cert-file=c --client-cert-auth=false --name=a ETCD_TRUSTED_CA_FILE= \
                    ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 ETCD_TLS_MIN_VERSION=TLS1.2";
    configure(harmless, Some(FILE_WITH_TLS)).unwrap();
    configure("ETCD_LISTEN_CLIENT_URLS=http://localhost:2379", Some(FILE_WITH_TLS)).unwrap();
}

#[test]
fn file_does_not_make_a_member_start_empty() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("member")).unwrap();
    let dir = dir.path().display();

    for word in [format!("--data-dir={dir}"), format!("ETCD_DATA_DIR={dir}")] {
        assert_refused(&word, Some("name: a"), "would start empty");
        configure(&word, Some(&format!("data-dir: {dir}"))).unwrap();
    }
    assert_refused("", Some(""), "is empty");
}

#[test]
fn repeated_key_is_refused() {
    for (yaml, reason) in [
        ("name: a\nname: b\n", "repeats the key name in line 2"),
        ("Name: a\nname: b\n", "repeats the key"),
        ("socket-options: {reuse-port: true, Reuse-Port: false}\n", "repeats the key"),
        (&format!("{FILE_WITH_TLS}client-transport-security: {{}}\n"), "repeats the key"),
        (
            &format!("{FILE_WITH_TLS}  client-cert-auth: false\nclient-cert-auth: true\n"),
            "two keys",
        ),
    ] {
        assert_refused("", Some(yaml), reason);
    }
}

#[test]
fn empty_value_does_not_lift_a_protection() {
    let yaml = format!("{FILE_WITH_TLS}  trusted-ca-file: ''\ntrusted-ca-file: ca\n");
    assert_eq!(configure("", Some(&yaml)).unwrap().client_tls.trusted_ca_file, "ca");
}

#[test]
fn misspelt_security_key_is_refused() {
    for line in [
        "  client-cert-auht: true",
        "  client_cert_auth: true",
        "  ca-file: ca",
        "  verify-clients: true",
        "  peer-client-cert-auth: true",
        "clientCertAuth: true",
        "ETCD_TRUSTED_CA_FILE: ca",
        "trusted-ca: ca",
        "allowed-cn: [a]",
        "root-password: a",
        "cros: http://a:1",
        "auditlog: a",
        "audit-log-path: a",
        "requireClientCert: true",
        "enable-grpc-gatway: false",
        "peer-transport-securty: {auto-tls: true}",
        "peer: {client-cert-auth: true}",
        "PeerTLSInfo: {ServerName: a}",
        "socket-options: {client-cert-auth: true}",
    ] {
        let yaml = format!("{FILE_WITH_TLS}{line}\n");
        assert_refused("", Some(&yaml), "looks like a security setting");
    }
}

#[test]
fn other_unknown_keys_are_accepted() {
    for lines in [
        "  ca-file:\n  client-cert-auht: false",
        "  ca-file: ca\n  trusted-ca-file: ca",
        "proxy: 'off'\nproxy-failure-wait: 5000\ndiscovery-proxy: a\nenable-v2: true\ndebug: true",
        "lease-ttls: 5\nlog-package-levels: a\nlog-output: default\nexperimental-enable-v2v3: a\ndiscovery: a",
        "PeerTLSInfo: {CertFile: '', ClientCertAuth: false, InsecureSkipVerify: true}",
    ] {
        configure("", Some(&format!("{FILE_WITH_TLS}{lines}\n"))).unwrap();
    }

    let merged = "x-tls: &tls {cert-file: a, key-file: k, trusted-ca-file: ca}\nlisten-peer-urls: https://127.0.0.1:2\n\
                  peer-transport-security: {<<: *tls, cert-file: c, peer-client-cert-auth: true}\n";
    let peer_tls = configure("", Some(merged)).unwrap().peer_tls;
    assert!(peer_tls.client_cert_auth && peer_tls.own.cert == "c", "{peer_tls:?}");
}

#[test]
fn misspelt_security_variable_is_refused() {
    for word in [
        "ETCD_CLIENT_CERT_AUHT=true",
        "ETCD_CFG_CLIENT_CERT_AUTH=true",
        "ETCD_CLIENT_CERT_AUTH_FILE=a",
        "ETCD_TRUSTED_CAFILE=ca",
        "ETCD_PEER_CA_FILE=ca",
        "ETCD_TRUSTED_CA=ca",
        "ETCD_CLIENT_AUTH=true",
        "ETCD_ROOT_PASWORD=a",
    ] {
        assert_refused(word, None, "looks like a security setting");
    }

    // Kubernetes and start scripts set such variables.
    let others = "ETCD_PORT=1 ETCD_CLIENT_PORT=1 ETCD_CA_CERT=ca ETCD_CERT_DIR=a ETCD_PASSWORD=a";
    configure(others, None).unwrap();
    configure(&format!("{CLIENT_TLS} --trusted-ca-file=ca ETCD_CA_FILE=other"), None).unwrap();
    for of_client in ["ETCD_CLIENT_CERT_PATH=/cert", "ETCD_CLIENT_CA_FILE=/ca"] {
        configure(of_client, None).unwrap();
    }
}

#[test]
fn no_word_of_the_command_line_is_ignored() {
    for (words, reason) in [
        ("--name --client-cert-auth", "flag needs an argument: -name"),
        ("--client-cert-auth false", "\"false\" is not a valid flag"),
        ("--config=etcd.yml", "not defined: -config"),
        ("--config-file=a --config-file=b", "given twice"),
        ("--auth-token=simple,ttl=1m", "no option \"ttl\""),
        ("--bcrypt-cost=32", "at most 31"),
    ] {
        assert_refused(words, None, reason);
    }
}

#[test]
fn jwts_do_not_outlive_the_ttl_that_was_asked_for() {
    let secret = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&secret, "secret").unwrap();
    let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.path().display());

    assert_refused(&format!("{jwt},tll=1m"), None, "no option \"tll\"");
    assert_refused(&format!("{jwt} --auth-token-ttl=60"), None, "Set ttl=60s");
    configure(&format!("{jwt},ttl=1m --auth-token-ttl=60"), None).unwrap();
    configure(&format!("{jwt},ttl=1h --auth-token-ttl=300"), None).unwrap();
}

#[test]
fn refused_member_exits_without_a_data_directory() {
    let server = Server::prepare(ServerSetup::single_member().flag("--client-cert-auth"));
    let output = run(&mut server.command(), TIMEOUT);

    assert_eq!(output.status.code(), Some(1), "{output:#?}");
    assert!(output.stderr.contains("Use an https URL"), "{output:#?}");
    assert!(!server.data_dir().join("member").exists());
}

#[test]
fn embedded_server_checks_a_changed_configuration() {
    let unstarted = Server::prepare(ServerSetup::single_member());
    let values = flags::parse(&unstarted.arguments(), []).unwrap();
    let mut config = MemberConfig::from_flags(&values).unwrap();
    config.client_tls.client_cert_auth = true;

    let log = Log::open("fatal", "json", "default", None).unwrap();
    let error =
        embed::Server::start_with_config(config, log).wait_until_ready(TIMEOUT).unwrap_err();
    assert!(error.to_string().contains("--client-cert-auth would have no effect"), "{error}");
}
