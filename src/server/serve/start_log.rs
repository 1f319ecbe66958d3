//! The log line with which a member starts.

use norn_node::SERVER_VERSION;

use crate::config::MemberConfig;
use crate::config::start_line::{self, FieldValue};
use crate::log::{Log, Value};

pub(super) fn log_start(config: &MemberConfig, log: &Log, is_initialized: bool) {
    let more = start_line::start_fields(config);
    let more = more.iter().map(|(name, value)| {
        let value = match value {
            FieldValue::Text(text) => Value::Text(text),
            FieldValue::Number(number) => Value::Number(*number),
            FieldValue::Bool(flag) => Value::Bool(*flag),
            FieldValue::List(list) => Value::List(list),
        };
        (*name, value)
    });

    let data_dir = config.data_dir.to_string_lossy();
    let fields = [
        ("etcd-version", SERVER_VERSION.into()),
        ("git-sha", "norn".into()),
        ("go-version", "none".into()),
        ("go-os", crate::platform::os::GO_OS.into()),
        ("go-arch", crate::go_arch().into()),
        ("member-initialized", is_initialized.into()),
        ("name", (&config.name).into()),
        ("data-dir", data_dir.as_ref().into()),
        ("initial-advertise-peer-urls", config.advertise_peer_urls.as_slice().into()),
        ("listen-peer-urls", config.listen_peer_urls.as_slice().into()),
        ("advertise-client-urls", config.advertise_client_urls.as_slice().into()),
        ("listen-client-urls", config.listen_client_urls.as_slice().into()),
        ("initial-cluster", (&config.initial_cluster_text).into()),
        ("initial-cluster-token", (&config.token).into()),
        ("quota-backend-bytes", Value::Number(norn_node::effective_quota(config.quota_bytes))),
        (
            "memory-budget",
            Value::Number(i64::try_from(config.memory_budget_bytes()).unwrap_or(i64::MAX)),
        ),
        ("pre-vote", config.pre_vote.into()),
    ];

    let fields: Vec<(&str, Value<'_>)> = fields.into_iter().chain(more).collect();
    log.info("starting an etcd server", &fields);
}
