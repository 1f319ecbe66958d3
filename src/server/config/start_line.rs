//! The effective configuration as fields of the startup log line: first those that etcd logs, then
//! all other flags that were set.

use norn_go::format_duration;

use super::MemberConfig;
use super::flags::{FLAGS, FlagValues};

/// The format of a value.
#[derive(Clone, Copy)]
enum FieldFormat {
    Text,
    Number,
    Bool,
    List,
    Duration,
    Milliseconds,
}

/// Field, flag and format, in etcd's order.
#[rustfmt::skip]
const FIELDS: &[(&str, &str, FieldFormat)] = &[
    ("wal-dir", "wal-dir", FieldFormat::Text),
    ("wal-dir-dedicated", "wal-dir", FieldFormat::Text),
    ("force-new-cluster", "force-new-cluster", FieldFormat::Bool),
    ("heartbeat-interval", "heartbeat-interval", FieldFormat::Milliseconds),
    ("election-timeout", "election-timeout", FieldFormat::Milliseconds),
    ("initial-election-tick-advance", "initial-election-tick-advance", FieldFormat::Bool),
    ("snapshot-count", "snapshot-count", FieldFormat::Number),
    ("max-wals", "max-wals", FieldFormat::Number),
    ("max-snapshots", "max-snapshots", FieldFormat::Number),
    ("snapshot-catchup-entries", "snapshot-catchup-entries", FieldFormat::Number),
    ("listen-metrics-urls", "listen-metrics-urls", FieldFormat::List),
    ("cors", "cors", FieldFormat::List),
    ("host-whitelist", "host-whitelist", FieldFormat::List),
    ("initial-cluster-state", "initial-cluster-state", FieldFormat::Text),
    ("max-request-bytes", "max-request-bytes", FieldFormat::Number),
    ("max-concurrent-streams", "max-concurrent-streams", FieldFormat::Number),
    ("feature-gates", "feature-gates", FieldFormat::Text),
    ("corrupt-check-time-interval", "corrupt-check-time", FieldFormat::Duration),
    ("compact-check-time-interval", "compact-hash-check-time", FieldFormat::Duration),
    ("auto-compaction-mode", "auto-compaction-mode", FieldFormat::Text),
    ("auto-compaction-retention", "auto-compaction-retention", FieldFormat::Text),
    ("discovery-token", "discovery-token", FieldFormat::Text),
    ("discovery-endpoints", "discovery-endpoints", FieldFormat::Text),
    ("discovery-dial-timeout", "discovery-dial-timeout", FieldFormat::Duration),
    ("discovery-request-timeout", "discovery-request-timeout", FieldFormat::Duration),
    ("discovery-keepalive-time", "discovery-keepalive-time", FieldFormat::Duration),
    ("discovery-keepalive-timeout", "discovery-keepalive-timeout", FieldFormat::Duration),
    ("discovery-insecure-transport", "discovery-insecure-transport", FieldFormat::Bool),
    ("discovery-insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify", FieldFormat::Bool),
    ("discovery-cert", "discovery-cert", FieldFormat::Text),
    ("discovery-key", "discovery-key", FieldFormat::Text),
    ("discovery-cacert", "discovery-cacert", FieldFormat::Text),
    ("discovery-user", "discovery-user", FieldFormat::Text),
    ("downgrade-check-interval", "downgrade-check-time", FieldFormat::Duration),
    ("max-learners", "max-learners", FieldFormat::Number),
];

/// Flags that the line already shows, and flags whose values must not be logged.
const EXCLUDED_FLAGS: &[&str] = &[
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
pub(crate) enum FieldValue {
    Text(String),
    Number(i64),
    Bool(bool),
    List(Vec<String>),
}

pub(crate) fn start_fields(config: &MemberConfig) -> Vec<(&'static str, FieldValue)> {
    let flags = &config.flags;
    let known = FIELDS.iter().map(|(field, flag, form)| (*field, field_value(flags, flag, *form)));
    let more = FLAGS.iter().map(|flag| flag.name).filter(|name| {
        let is_shown =
            FIELDS.iter().any(|(_, flag, _)| flag == name) || EXCLUDED_FLAGS.contains(name);
        flags.is_set(name) && !is_shown
    });
    known.chain(more.map(|name| (name, field_value(flags, name, FieldFormat::Text)))).collect()
}

fn field_value(flags: &FlagValues, name: &str, form: FieldFormat) -> FieldValue {
    match form {
        FieldFormat::Text => FieldValue::Text(flags.text(name).to_owned()),
        FieldFormat::Number => FieldValue::Number(flags.int(name)),
        FieldFormat::Bool => FieldValue::Bool(flags.bool(name)),
        FieldFormat::List => FieldValue::List(flags.list(name)),
        FieldFormat::Duration => FieldValue::Text(format_duration(flags.duration(name))),
        FieldFormat::Milliseconds => {
            FieldValue::Text(format_duration(std::time::Duration::from_millis(flags.uint(name))))
        }
    }
}
