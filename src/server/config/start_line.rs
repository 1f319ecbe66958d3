//! The effective configuration as fields of the startup log line: first those that etcd logs, then
//! all other flags that were set.

use norn_go::duration;

use super::ServerConfig;
use super::flags::{FLAGS, Values};

/// The format of a value.
#[derive(Clone, Copy)]
enum Form {
    Text,
    Number,
    Bool,
    List,
    Duration,
    Milliseconds,
}

/// Field, flag and format, in etcd's order.
#[rustfmt::skip]
const FIELDS: &[(&str, &str, Form)] = &[
    ("wal-dir", "wal-dir", Form::Text),
    ("wal-dir-dedicated", "wal-dir", Form::Text),
    ("force-new-cluster", "force-new-cluster", Form::Bool),
    ("heartbeat-interval", "heartbeat-interval", Form::Milliseconds),
    ("election-timeout", "election-timeout", Form::Milliseconds),
    ("initial-election-tick-advance", "initial-election-tick-advance", Form::Bool),
    ("snapshot-count", "snapshot-count", Form::Number),
    ("max-wals", "max-wals", Form::Number),
    ("max-snapshots", "max-snapshots", Form::Number),
    ("snapshot-catchup-entries", "snapshot-catchup-entries", Form::Number),
    ("listen-metrics-urls", "listen-metrics-urls", Form::List),
    ("cors", "cors", Form::List),
    ("host-whitelist", "host-whitelist", Form::List),
    ("initial-cluster-state", "initial-cluster-state", Form::Text),
    ("max-request-bytes", "max-request-bytes", Form::Number),
    ("max-concurrent-streams", "max-concurrent-streams", Form::Number),
    ("feature-gates", "feature-gates", Form::Text),
    ("corrupt-check-time-interval", "corrupt-check-time", Form::Duration),
    ("compact-check-time-interval", "compact-hash-check-time", Form::Duration),
    ("auto-compaction-mode", "auto-compaction-mode", Form::Text),
    ("auto-compaction-retention", "auto-compaction-retention", Form::Text),
    ("discovery-token", "discovery-token", Form::Text),
    ("discovery-endpoints", "discovery-endpoints", Form::Text),
    ("discovery-dial-timeout", "discovery-dial-timeout", Form::Duration),
    ("discovery-request-timeout", "discovery-request-timeout", Form::Duration),
    ("discovery-keepalive-time", "discovery-keepalive-time", Form::Duration),
    ("discovery-keepalive-timeout", "discovery-keepalive-timeout", Form::Duration),
    ("discovery-insecure-transport", "discovery-insecure-transport", Form::Bool),
    ("discovery-insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify", Form::Bool),
    ("discovery-cert", "discovery-cert", Form::Text),
    ("discovery-key", "discovery-key", Form::Text),
    ("discovery-cacert", "discovery-cacert", Form::Text),
    ("discovery-user", "discovery-user", Form::Text),
    ("downgrade-check-interval", "downgrade-check-time", Form::Duration),
    ("max-learners", "max-learners", Form::Number),
];

/// Flags that the line already shows, and flags whose values must not be logged.
const ELSEWHERE: &[&str] = &[
    "name",
    "data-dir",
    "initial-advertise-peer-urls",
    "listen-peer-urls",
    "advertise-client-urls",
    "listen-client-urls",
    "initial-cluster",
    "initial-cluster-token",
    "quota-backend-bytes",
    "pre-vote",
    "config-file",
    "version",
    "discovery-password",
];

/// A field's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shown {
    Text(String),
    Number(i64),
    Bool(bool),
    List(Vec<String>),
}

pub fn fields(config: &ServerConfig) -> Vec<(&'static str, Shown)> {
    let flags = &config.flags;
    let known = FIELDS.iter().map(|(field, flag, form)| (*field, shown(flags, flag, *form)));
    let more = FLAGS.iter().map(|flag| flag.name).filter(|name| {
        let is_shown = FIELDS.iter().any(|(_, flag, _)| flag == name) || ELSEWHERE.contains(name);
        flags.is_set(name) && !is_shown
    });
    known.chain(more.map(|name| (name, shown(flags, name, Form::Text)))).collect()
}

fn shown(flags: &Values, name: &str, form: Form) -> Shown {
    match form {
        Form::Text => Shown::Text(flags.text(name).to_owned()),
        Form::Number => Shown::Number(flags.text(name).parse().unwrap_or(0)),
        Form::Bool => Shown::Bool(flags.bool(name)),
        Form::List => Shown::List(flags.list(name)),
        Form::Duration => Shown::Text(duration(flags.duration(name))),
        Form::Milliseconds => {
            Shown::Text(duration(std::time::Duration::from_millis(flags.uint(name))))
        }
    }
}
