//! `init`: makes members that wait with empty data directories bootstrap a new cluster.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use norn_client::{EtcdError, method};
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_go as go;
use norn_proto::etcdserverpb as pb;

use super::http_connection::Connection;
use crate::connect::Config;
use crate::context::Context;

const INIT_PATH: &str = "/norn/init";

/// The default time for all members to start, find each other and elect a leader.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);
/// A member forgets a request after three seconds, so each must be repeated sooner.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);

/// What a member says to the request.
enum Response {
    /// It has not started, for this reason.
    Waiting(String),
    /// It belongs to a cluster.
    Initialized,
    /// It will never accept the request.
    Refused(String),
}

pub(super) async fn init(context: &Context) -> CommandResult {
    if !context.line.args.is_empty() {
        return bad_args("init takes no arguments: name the members with --endpoints");
    }

    let config = &context.config;
    let timeout = if config.command_timeout_set { config.command_timeout } else { INIT_TIMEOUT };
    let began = Instant::now();
    check_not_initialized(config).await?;

    loop {
        let requests = config.endpoints.iter().map(|endpoint| request(config, endpoint));
        let responses = join_all(requests).await;

        let mut reasons = Vec::new();
        for (endpoint, response) in config.endpoints.iter().zip(responses) {
            match response {
                Response::Initialized if is_ready(config, endpoint).await => {
                    println!("The cluster is running.");
                    return Ok(());
                }
                Response::Initialized => reasons.push(format!("{endpoint}: it is not ready yet")),
                Response::Refused(reason) => return failed(format!("{endpoint}: {reason}")),
                Response::Waiting(reason) => reasons.push(format!("{endpoint}: {reason}")),
            }
        }

        if began.elapsed() >= timeout {
            return failed(format!(
                "no cluster is running after {}. All members in --initial-cluster must be started, \
                 and be empty:\n{}",
                go::format_duration(timeout),
                reasons.join("\n")
            ));
        }
        tokio::time::sleep(REPEAT_INTERVAL).await;
    }
}

/// Fails if a member belongs to a cluster, before any is permitted to bootstrap one.
async fn check_not_initialized(config: &Config) -> CommandResult {
    let queries = config.endpoints.iter().map(|endpoint| ask(config, endpoint, "GET", ""));

    for (endpoint, response) in config.endpoints.iter().zip(join_all(queries).await) {
        if matches!(response, Ok((409, _))) {
            return failed(format!("{endpoint} already belongs to a cluster, so none is created"));
        }
    }
    Ok(())
}

async fn request(config: &Config, endpoint: &str) -> Response {
    let password = config.user.as_ref().map_or("", |(_, password)| password);
    let body = serde_json::json!({ "password": password }).to_string();

    // The text comes from a server, and a terminal would interpret its control characters.
    let printable = |text: String| text.trim().replace(char::is_control, " ");

    match ask(config, endpoint, "POST", &body).await {
        Ok((409, _)) => Response::Initialized,
        Ok((401, reason)) => Response::Refused(printable(reason)),
        Ok((404, _)) => {
            Response::Refused("it runs etcd or an older Norn, or is a proxy".to_owned())
        }
        Ok((_, reason)) => Response::Waiting(printable(reason)),
        Err(error) => Response::Waiting(error.to_string()),
    }
}

/// Sends a request to [`INIT_PATH`]. With `--listen-client-http-urls`, a member's client URLs serve
/// that only while it waits, and only gRPC once it belongs to a cluster.
async fn ask(
    config: &Config,
    endpoint: &str,
    method: &str,
    body: &str,
) -> std::io::Result<(u16, String)> {
    let response = exchange(config, endpoint, method, INIT_PATH, body).await;

    let is_rejected = response.as_ref().is_err_and(|error| error.kind() != ErrorKind::TimedOut);
    let serializable = true;
    if is_rejected && serves_reads(config, endpoint, serializable).await {
        return Ok((409, String::new()));
    }
    response
}

async fn is_ready(config: &Config, endpoint: &str) -> bool {
    match exchange(config, endpoint, "GET", "/readyz", "").await {
        Ok((status, _)) => status == 200,
        Err(_) => serves_reads(config, endpoint, false).await,
    }
}

/// Whether the endpoint responds to a gRPC read, even if only to demand a login.
async fn serves_reads(config: &Config, endpoint: &str, serializable: bool) -> bool {
    let endpoints = vec![endpoint.to_owned()];
    let anonymous = Config { endpoints, user: None, token: String::new(), ..config.clone() };
    let options = anonymous.options().wait_for_ready_timeout(Duration::ZERO);
    let Ok(client) = options.timeout(Some(REQUEST_TIMEOUT)).client() else { return false };

    let request = pb::RangeRequest { key: "health".into(), serializable, ..Default::default() };
    match client.call(&method::RANGE, &request).await {
        Ok(_) => true,
        Err(error) => {
            matches!(error.etcd_error(), Some(EtcdError::UserEmpty | EtcdError::PermissionDenied))
        }
    }
}

async fn exchange(
    config: &Config,
    endpoint: &str,
    method: &str,
    path: &str,
    body: &str,
) -> std::io::Result<(u16, String)> {
    let exchange =
        async { Connection::open(config, endpoint).await?.exchange(method, path, body).await };

    tokio::time::timeout(REQUEST_TIMEOUT, exchange).await?
}
