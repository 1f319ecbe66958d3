//! Tests of the manual: every recipe prints the output on its page, and every metric in the alerts
//! and the dashboard exists.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use norn_tests::command::{
    etcdctl, nornbackup_path, nornctl_path, run, server_is_etcd, server_path,
};
use norn_tests::http::get;
use norn_tests::page::{Page, Terminal, read as read_doc};
use norn_tests::pb::alarm_request::AlarmAction;
use norn_tests::pb::{AlarmRequest, AlarmType};
use norn_tests::poll::within;
use norn_tests::port::Port;
use norn_tests::{Cluster, Server, ServerSetup, req};
use regex::Regex;

/// Timeout for a recipe, on a machine that is busy with other tests.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn docs_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

/// Output of a script, as its page shows it.
fn documented_output(script: &str) -> String {
    let page = read_doc("developing/recipes.md");
    let start = format!("(../recipes/{script}) prints:\n\n```text\n");
    let (_, rest) = page.split_once(&start).unwrap_or_else(|| panic!("no output of {script}"));
    rest.split_once("```").expect("the end of the output").0.to_owned()
}

/// Runs a script with `nornctl`, and with etcdctl if it is installed.
fn assert_recipe_output(script: &str, prepare: impl Fn(&mut Command) -> Option<Server>) {
    for ctl in [Some(nornctl_path().to_owned()), etcdctl()].into_iter().flatten() {
        let mut command = Command::new(docs_dir().join("recipes").join(script));
        command.env("CTL", &ctl);
        let _server = prepare(&mut command);
        let output = run(&mut command, TIMEOUT);
        assert!(output.status.success(), "{script} with {}: {output:#?}", ctl.display());
        assert_eq!(output.stdout, documented_output(script), "{script} with {}", ctl.display());
    }
}

macro_rules! recipes {
    ($($test:ident: $script:literal,)*) => {
        const WITH_ONE_SERVER: &[&str] = &[$($script),*];
        $(#[test]
        fn $test() {
            assert_recipe_output($script, |command| {
                let server = Server::start();
                command.env("ENDPOINTS", server.client_address());
                Some(server)
            });
        })*
    };
}

recipes! {
    service_discovery: "service-discovery.sh",
    shared_configuration: "shared-configuration.sh",
    leader_election: "leader-election.sh",
    locks: "locks.sh",
    publish_and_subscribe: "publish-and-subscribe.sh",
    load_balancing: "load-balancing.sh",
    unique_names_and_ids: "unique-names-and-ids.sh",
}

const WITH_A_CLUSTER: &str = "survive-a-lost-machine.sh";

#[test]
fn survive_a_lost_machine() {
    let ports: Vec<Port> = (0..6).map(|_| Port::reserve().expect("a free port")).collect();
    assert_recipe_output(WITH_A_CLUSTER, |command| {
        command.env("NORND", server_path());
        command.args(ports.iter().map(|port| port.number.to_string()));
        None
    });
}

#[test]
fn every_recipe_is_tested() {
    let files = fs::read_dir(docs_dir().join("recipes")).expect("the recipes");
    let files: BTreeSet<String> = files
        .map(|file| file.expect("a recipe").file_name().to_string_lossy().into_owned())
        .collect();
    let tried = WITH_ONE_SERVER.iter().chain([&WITH_A_CLUSTER]);
    assert_eq!(files, tried.map(|script| (*script).to_owned()).collect());
}

/// Names of the metrics in a query: all words that are not a function, label or keyword.
fn metric_names(query: &str) -> BTreeSet<String> {
    // Strings are removed first, because they may contain brackets.
    let ignored = [
        r#""[^"]*""#,
        r"\{[^}]*\}",
        r"\[[^\]]*\]",
        r"\b(by|without|on|ignoring|group_left|group_right)\s*\([^)]*\)",
    ];
    let mut rest = query.to_owned();
    for pattern in ignored {
        let pattern = Regex::new(pattern).expect("a pattern");
        rest = pattern.replace_all(&rest, " ").into_owned();
    }
    let word = Regex::new(r"([a-zA-Z_:][a-zA-Z0-9_:]*)\s*(\(?)").expect("a pattern");
    let is_name = |name: &str| !["and", "or", "unless", "bool", "offset"].contains(&name);
    word.captures_iter(&rest)
        .filter(|found| found[2].is_empty() && is_name(&found[1]))
        .map(|found| found[1].to_owned())
        .collect()
}

#[test]
fn metric_names_are_extracted_from_queries() {
    let names = |query: &str| metric_names(query).into_iter().collect::<Vec<_>>();
    assert_eq!(
        names(r#"sum by (job, le) (rate(a_total{b="c)", d!="e"}[5m])) / 2 > 0.5"#),
        ["a_total"]
    );
    assert_eq!(names("a / (b > 0) and on (job) c or vector(0)"), ["a", "b", "c"]);
    assert_eq!(names("histogram_quantile(0.99, a_bucket)"), ["a_bucket"]);
}

/// Queries in `alerts.yml`: the text after `expr:`, or the more deeply indented lines below `expr:
/// |`.
fn alert_queries() -> Vec<String> {
    let text = read_doc("monitoring/alerts.yml");
    let mut lines = text.lines().peekable();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut queries = Vec::new();
    while let Some(line) = lines.next() {
        let Some(query) = line.trim_start().strip_prefix("expr: ") else { continue };
        let mut query = query.trim_start_matches('|').to_owned();
        while let Some(more) = lines.next_if(|next| indent(next) > indent(line)) {
            query.push_str(more);
        }
        queries.push(query);
    }
    queries
}

fn dashboard_queries() -> Vec<String> {
    let dashboard: serde_json::Value =
        serde_json::from_str(&read_doc("monitoring/dashboard.json")).expect("JSON");
    let list = |value: &serde_json::Value| value.as_array().cloned().unwrap_or_default();
    let panels = list(&dashboard["panels"]);
    let targets = panels.iter().flat_map(|panel| list(&panel["targets"]));
    targets.map(|target| target["expr"].as_str().expect("a query").to_owned()).collect()
}

/// Names of all metrics that are served at these addresses.
fn exported_metrics(addresses: &[String]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for address in addresses {
        let page = get(address, "/metrics").text();
        let samples = page.lines().filter(|line| !line.starts_with('#'));
        names.extend(samples.filter_map(|line| Some(line.split(['{', ' ']).next()?.to_owned())));
    }
    names
}

/// A cluster and its backup, set up so that they serve every metric.
pub(super) struct MonitoredCluster {
    /// The addresses of the members' metrics, followed by that of the backup's.
    pub(super) addresses: Vec<String>,
    // Fields are dropped in this order, so the programs stop before their directories are removed.
    _backup: Terminal,
    _cluster: Cluster,
    _page: Page,
    _certificates: tempfile::TempDir,
}

impl MonitoredCluster {
    pub(super) async fn start(members: usize) -> MonitoredCluster {
        // Some metrics need TLS, an audit log or a limit on keys.
        let dir = tempfile::tempdir().expect("a directory");
        let pair = norn_tests::authority::TestCa::new(dir.path(), "ca").issue("member");
        let setup = ServerSetup::default()
            .flag("--audit-log=/dev/null")
            .flag("--max-keys-per-prefix=a=1")
            .flag(format!("--peer-cert-file={}", pair.cert))
            .flag(format!("--peer-key-file={}", pair.key))
            .flag(format!("--peer-trusted-ca-file={}", dir.path().join("ca.crt").display()));
        let mut cluster = crate::security::tls::prepare_tls_peers(members, &setup);
        crate::security::tls::start_all(&mut cluster);

        // Others appear only after the first event that they count.
        let leader = cluster.leader().await;
        let client = cluster.servers[leader].client();
        client.put(req::put("a", "1")).await.expect("a put");
        let action = AlarmAction::Activate.into();
        let alarm = AlarmRequest { action, member_id: 1, alarm: AlarmType::Nospace.into() };
        client.alarm(alarm).await.expect("an alarm");

        let mut addresses: Vec<String> =
            cluster.servers.iter().map(Server::client_address).collect();
        let mut page = Page::open("reference/continuous-backup.md");
        page.install("nornbackup", nornbackup_path());
        let metrics = page.replace_address("METRICS");
        let member = &addresses[0];
        let follow =
            format!("nornbackup follow backup --listen-metrics METRICS --endpoints {member}");
        let backup = page.spawn(&follow);
        backup.wait_for("following");
        addresses.push(metrics);

        MonitoredCluster {
            addresses,
            _backup: backup,
            _cluster: cluster,
            _page: page,
            _certificates: dir,
        }
    }
}

#[tokio::test]
async fn alerts_and_dashboard_read_metrics_that_exist() {
    let alerts = alert_queries();
    let dashboard = dashboard_queries();
    assert!(alerts.len() > 10 && dashboard.len() > 20, "{alerts:#?}{dashboard:#?}");
    let mut read: BTreeSet<String> =
        alerts.iter().chain(&dashboard).flat_map(|query| metric_names(query)).collect();

    // Prometheus records this one itself.
    read.remove("up");

    let monitored = MonitoredCluster::start(3).await;

    // Round trips between members are measured only every few seconds.
    let mut missing = Vec::new();
    let found = within(Duration::from_secs(60), || {
        let shown = exported_metrics(&monitored.addresses);
        missing = read.difference(&shown).cloned().collect();
        missing.is_empty().then_some(())
    });
    assert!(found.is_some(), "no member shows {missing:?}");
}

#[test]
fn every_alert_has_a_runbook_that_names_it() {
    let runbooks = read_doc("operating/runbooks.md");
    for alert in read_doc("monitoring/alerts.yml").split("- alert: ").skip(1) {
        let prefix = "runbook: docs/operating/runbooks.md#";
        let anchor = alert.lines().find_map(|line| line.trim().strip_prefix(prefix)).expect(alert);
        let has_anchor = |section: &&str| {
            section.lines().next().unwrap_or_default().to_lowercase().replace(' ', "-") == anchor
        };
        let section = runbooks.split("\n## ").find(has_anchor).expect(alert);
        let name = alert.lines().next().unwrap_or_default();
        assert!(section.contains(&format!("`{name}`")), "{alert}");
    }
}

#[test]
fn alerts_fire_when_they_should() {
    if Command::new("promtool").arg("--version").output().is_err() {
        return norn_tests::skip::skip("promtool is missing: run .ci/install");
    }
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("alerts.yml");
    // It needs 12 s of CPU time, beside the other tests.
    run(Command::new("promtool").args(["test", "rules"]).arg(tests), 3 * TIMEOUT).ok();
}

#[test]
fn configuration_page_names_only_existing_flags() {
    if server_is_etcd() {
        return; // The page is about nornd.
    }
    let help = run(Command::new(server_path()).arg("--help"), TIMEOUT).ok();
    let known: BTreeSet<&str> = help.split_whitespace().collect();
    let page = read_doc("reference/configuration.md");
    let flag = Regex::new("`(--[a-z0-9-]+)").expect("a pattern");
    let named: BTreeSet<&str> =
        flag.captures_iter(&page).map(|found| found.extract::<1>().1[0]).collect();
    let unknown: Vec<_> = named.difference(&known).collect();
    assert!(named.len() > 30 && unknown.is_empty(), "{named:?}, and of these unknown: {unknown:?}");
}
