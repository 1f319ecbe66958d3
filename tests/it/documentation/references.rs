//! The reference pages that are generated from the programs. With `NORN_WRITE_DOCS=1`, these tests
//! write the pages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use norn_tests::command::{nornctl_path, server_is_etcd, server_path};
use norn_tests::http::get;
use norn_tests::page;
use norn_tests::poll::until;
use regex::Regex;

use super::help_examples::{help, subcommands};
use super::manual::{MonitoredCluster, TIMEOUT, docs_dir};

const FLAGS_HEAD: &str = "\
# Flags

Generated from `nornd --help`. [Configuration](configuration.md) explains the common flags.

| flag | default | meaning |
|---|---|---|
";

const NORNCTL_HEAD: &str = "\
# nornctl

Generated from the help of each command. `nornctl` has the commands, flags and output of `etcdctl`, apart from the
[differences](differences.md), so etcd's documentation applies to it. [Inspecting a cluster](diagnose.md) explains
`diagnose`, `top`, `du` and `ls`.
";

const METRICS_HEAD: &str = "\
# Norn's metrics

Generated from `/metrics`. A member also has [etcd's metrics](telemetry.md#metrics). The metrics of the audit log, of
TLS files and of limits on keys appear only if those are configured. `nornbackup follow` serves those that begin with
`norn_backup_`.

| metric | type | labels | meaning |
|---|---|---|---|
";

#[track_caller]
fn assert_up_to_date(name: &str, generated: &str) {
    if std::env::var_os("NORN_WRITE_DOCS").is_some() {
        fs::write(docs_dir().join(name), generated).expect("the page is written");
    }

    assert!(
        page::read(name) == generated,
        "docs/{name} is out of date: run this test with NORN_WRITE_DOCS=1"
    );
}

#[test]
fn flags_page_is_up_to_date() {
    if server_is_etcd() {
        return;
    }
    let text = help(server_path(), &[]);
    let (_, flags) = text.split_once("\nFlags:\n").expect("the flags");

    let mut page = FLAGS_HEAD.to_owned();
    let mut lines = flags.lines();
    while let Some(line) = lines.next() {
        let Some((flag, default)) = line.trim().split_once(' ') else { continue };
        let default = match default.trim_matches('\'') {
            "" => String::new(),
            text => format!("`{text}`"),
        };
        let meaning = lines.next().unwrap_or_default().trim();
        page += &format!("| `{flag}` | {default} | {meaning} |\n");
    }

    assert_up_to_date("reference/flags.md", &page);
}

/// Appends the help of the command at `path`, and then that of each of its subcommands.
fn append_nornctl_command(page: &mut String, path: &[String]) {
    let text = help(nornctl_path(), path);

    // Every command repeats the global flags, so the page has them only for the program itself.
    let sections: Vec<&str> = text
        .split("\n\n")
        .map(|section| section.trim_matches('\n'))
        .filter(|section| path.is_empty() || !section.starts_with("Global flags:"))
        .collect();

    if !path.is_empty() {
        let level = "#".repeat(path.len() + 1);
        page.push_str(&format!("\n{level} {}\n", path.join(" ")));
    }
    page.push_str(&format!("\n```text\n{}\n```\n", sections.join("\n\n").trim_end()));

    for name in subcommands(&text) {
        append_nornctl_command(page, &[path, &[name.to_owned()]].concat());
    }
}

#[test]
fn nornctl_page_is_up_to_date() {
    let mut page = NORNCTL_HEAD.to_owned();
    append_nornctl_command(&mut page, &[]);

    assert_up_to_date("reference/nornctl.md", &page);
}

/// The rest of each line `# KEYWORD NAME ...` of a scrape, by the name of the metric.
fn metric_comments<'a>(scrape: &'a str, keyword: &str) -> BTreeMap<&'a str, &'a str> {
    let prefix = format!("# {keyword} ");
    let comments = scrape.lines().filter_map(|line| line.strip_prefix(&prefix));
    comments.filter_map(|comment| comment.split_once(' ')).collect()
}

/// The table's rows for Norn's own metrics in a scrape, in the order of their names.
fn metric_rows(scrape: &str) -> String {
    let label = Regex::new(r#"[{,](\w+)=""#).expect("a pattern");
    let types = metric_comments(scrape, "TYPE");
    let mut meanings = metric_comments(scrape, "HELP");
    meanings.retain(|name, _| name.starts_with("norn_"));

    let mut rows = String::new();
    for (name, meaning) in meanings {
        let start = format!("{name}{{");
        let samples = scrape.lines().filter(|line| line.starts_with(&start));
        let found = samples.flat_map(|sample| label.captures_iter(sample));
        let labels: BTreeSet<String> = found.map(|found| format!("`{}`", &found[1])).collect();

        let labels = Vec::from_iter(labels).join(", ");
        rows += &format!("| `{name}` | {} | {labels} | {meaning} |\n", types[name]);
    }
    rows
}

#[tokio::test]
async fn metrics_page_is_up_to_date() {
    if server_is_etcd() {
        return;
    }
    let monitored = MonitoredCluster::start(1).await;

    // This metric is the last to appear, because it needs the put to be counted.
    let member = until("the metrics of the limit on keys", TIMEOUT, || {
        let scrape = get(&monitored.addresses[0], "/metrics").text();
        scrape.contains("norn_prefix_keys{").then_some(scrape)
    });
    let backup = get(&monitored.addresses[1], "/metrics").text();

    let page = format!("{METRICS_HEAD}{}{}", metric_rows(&member), metric_rows(&backup));
    assert_up_to_date("reference/metrics.md", &page);
}
