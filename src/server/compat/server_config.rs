//! The first configuration type, which cannot gain a field, and the functions that take it.

#![allow(deprecated)]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri};
use norn_node::{AutoCompaction, Host};

use crate::admission::connection_limiter::ConnectionLimiter;
use crate::client_api::http::{debug, routes};
use crate::client_api::http2::{self, Http2Limits};
use crate::config::discovery::Discovery;
use crate::config::flags::FlagValues;
use crate::config::gates::Gates;
use crate::config::start_line::{self, FieldValue};
use crate::config::tracing_flags::TracingConfig;
use crate::config::{AuditLogConfig, MemberConfig, configured_budget, max_cluster_version};
use crate::connections::reply::Body;
use crate::connections::tls::{self, MaybeTlsStream, TlsPeerIdentity};
use crate::connections::traffic::ListenerKind;
use crate::embed::Server;
use crate::event_loop::Core;
use crate::formats::jwt::JwtProvider;
use crate::listener::{self, ListenerContext};
use crate::log::Log;
use crate::peers::Transport;
use crate::platform::disk::DiskMetrics;
use crate::platform::runtime::disk::{Disk, Reader};
use crate::platform::runtime::sync::{Notify, watch};
use crate::platform::runtime::time::Instant;
use crate::serve::{ProcessExit, run_member, serve_member};

#[deprecated(note = "use `MemberConfig`")]
#[derive(Clone, Debug)]
pub struct ServerConfig {
    pub name: String,
    pub data_dir: PathBuf,
    pub wal_dir: Option<PathBuf>,
    pub listen_peer_urls: Vec<String>,
    pub listen_client_urls: Vec<String>,
    pub listen_client_http_urls: Vec<String>,
    pub listen_metrics_urls: Vec<String>,
    pub advertise_peer_urls: Vec<String>,
    pub advertise_client_urls: Vec<String>,
    pub initial_cluster: BTreeMap<String, Vec<String>>,
    pub initial_cluster_text: String,
    pub discovery: Discovery,
    pub is_new_cluster: bool,
    pub token: String,
    pub tick_ms: u64,
    pub election_ticks: u32,
    pub tick_advance: bool,
    pub pre_vote: bool,
    pub strict_reconfig_check: bool,
    pub learners_max: usize,
    pub quota_bytes: i64,
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    pub streams_max: u32,
    pub connections_max: usize,
    pub keepalive_ms: u64,
    pub keepalive_timeout_ms: u64,
    pub keepalive_min: Duration,
    pub snapshot_count: u64,
    pub catch_up_entries: u64,
    pub wals_max: usize,
    pub snapshots_max: usize,
    pub auto_compaction: AutoCompaction,
    pub compact_records: usize,
    pub compact_pause_ms: u64,
    pub watch_progress_interval_ms: u64,
    pub lease_checkpoint: bool,
    pub gates: Gates,
    pub corrupt_check_time: Duration,
    pub compact_hash_check_time: Duration,
    pub force_new_cluster: bool,
    pub auth_token_ttl_ms: u64,
    pub signed_tokens: Option<Arc<JwtProvider>>,
    pub bcrypt_cost: u32,
    pub downgrade_check_ms: Option<u64>,
    pub no_fsync: bool,
    pub pprof: bool,
    pub is_debugging: bool,
    pub metrics_extensive: bool,
    pub warning_apply_ms: u64,
    pub warning_request_ms: u64,
    pub locks_memory: bool,
    pub connection_threads: usize,
    pub gateway: bool,
    pub cors: Vec<String>,
    pub host_whitelist: Vec<String>,
    pub client_tls: tls::Options,
    pub peer_tls: tls::Options,
    pub reuse_port: bool,
    pub reuse_address: bool,
    pub tracing: Option<TracingConfig>,
    pub serves_without_leader: bool,
    pub flight_recorder: Option<norn_flight::Options>,
    pub flags: FlagValues,
    pub warnings: Vec<String>,
}

/// Converts in both directions, given the fields that have the same name in both types.
macro_rules! conversions {
    ($($field:ident,)*) => {
        impl From<ServerConfig> for MemberConfig {
            fn from(old: ServerConfig) -> MemberConfig {
                MemberConfig {
                    $($field: old.$field,)*
                    jwt: old.signed_tokens,
                    max_cluster_version: max_cluster_version(&old.flags),
                    memory_budget: configured_budget(&old.flags),
                    audit_log: AuditLogConfig::read(&old.flags),
                    flags: old.flags,
                }
            }
        }

        fn to_old(new: MemberConfig) -> ServerConfig {
            ServerConfig { $($field: new.$field,)* signed_tokens: new.jwt, flags: new.flags }
        }
    };
}

conversions! {
    name, data_dir, wal_dir, listen_peer_urls, listen_client_urls, listen_client_http_urls,
    listen_metrics_urls, advertise_peer_urls, advertise_client_urls, initial_cluster,
    initial_cluster_text, discovery, is_new_cluster, token, tick_ms, election_ticks,
    tick_advance, pre_vote, strict_reconfig_check, learners_max, quota_bytes, request_bytes_max,
    txn_ops_max, streams_max, connections_max, keepalive_ms, keepalive_timeout_ms,
    keepalive_min, snapshot_count, catch_up_entries, wals_max, snapshots_max, auto_compaction,
    compact_records, compact_pause_ms, watch_progress_interval_ms, lease_checkpoint, gates,
    corrupt_check_time, compact_hash_check_time, force_new_cluster, auth_token_ttl_ms,
    bcrypt_cost, downgrade_check_ms, no_fsync, pprof, is_debugging, metrics_extensive,
    warning_apply_ms, warning_request_ms, locks_memory, connection_threads, gateway, cors,
    host_whitelist, client_tls, peer_tls, reuse_port, reuse_address, tracing,
    serves_without_leader, flight_recorder, warnings,
}

fn convert(config: &ServerConfig) -> Rc<MemberConfig> {
    Rc::new(config.clone().into())
}

impl ServerConfig {
    pub fn new(values: &FlagValues) -> Result<ServerConfig, String> {
        MemberConfig::from_flags(values).map(to_old).map_err(|error| error.to_string())
    }

    pub fn with_default_host(
        values: &FlagValues,
        machine: Option<IpAddr>,
    ) -> Result<ServerConfig, String> {
        MemberConfig::from_flags_with_host(values, machine)
            .map(to_old)
            .map_err(|error| error.to_string())
    }

    pub fn at(values: &FlagValues, machine: Option<IpAddr>) -> Result<ServerConfig, String> {
        Self::with_default_host(values, machine)
    }
}

impl From<&ServerConfig> for Http2Limits {
    fn from(config: &ServerConfig) -> Http2Limits {
        Http2Limits::from(&*convert(config))
    }
}

#[doc(hidden)]
impl Server {
    #[deprecated(note = "use `start_with_config`")]
    pub fn start_with(config: ServerConfig, log: Log) -> Server {
        Server::start_with_config(config.into(), log)
    }
}

#[doc(hidden)]
impl Core {
    #[deprecated(note = "use `with_config`")]
    pub fn new(
        host: Host<Disk, Reader>,
        wake: Arc<Notify>,
        started: Instant,
        log: Rc<Log>,
        disk_metrics: Arc<DiskMetrics>,
        transport: Rc<Transport>,
        config: &ServerConfig,
    ) -> Rc<Core> {
        Core::with_config(host, wake, started, log, disk_metrics, transport, &convert(config))
    }
}

#[deprecated(note = "use `run_member`")]
pub fn run(config: ServerConfig, log: Log) -> ProcessExit {
    run_member(config.into(), log)
}

#[deprecated(note = "use `serve_member`")]
pub async fn serve(config: Rc<ServerConfig>, log: Rc<Log>) -> ProcessExit {
    serve_member(convert(&config), log).await
}

#[deprecated(note = "use `start_fields`")]
pub fn fields(config: &ServerConfig) -> Vec<(&'static str, FieldValue)> {
    start_line::start_fields(&convert(config))
}

#[deprecated(note = "use `accept_connections`")]
pub async fn accept(
    core: Rc<Core>,
    context: ListenerContext,
    config: Rc<ServerConfig>,
    limiter: Rc<ConnectionLimiter>,
    stop: watch::Receiver<bool>,
) {
    listener::accept_connections(core, context, convert(&config), limiter, stop).await;
}

#[deprecated(note = "use `serve_connection`")]
pub async fn serve_http2(
    core: Rc<Core>,
    stream: (MaybeTlsStream, Vec<u8>),
    tls_peer: Option<TlsPeerIdentity>,
    serves: ListenerKind,
    config: &Rc<ServerConfig>,
    stop: watch::Receiver<bool>,
) {
    http2::serve_connection(core, stream, tls_peer, serves, &convert(config), stop).await;
}

#[deprecated(note = "use `serve_request`")]
pub async fn serve_http<B>(
    core: Rc<Core>,
    config: &ServerConfig,
    request: Request<B>,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + 'static,
{
    routes::serve_request(core, &convert(config), request).await
}

#[deprecated(note = "use `serve_page`")]
pub async fn serve_debug(core: &Core, config: &ServerConfig, uri: &Uri) -> Option<Response<Body>> {
    debug::serve_page(core, &convert(config), uri).await
}
