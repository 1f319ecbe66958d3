//! `init`: makes members that wait with empty data directories bootstrap a new cluster.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use norn_command::exit::{CommandResult, bad_args, failed};
use norn_go as go;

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
    let queries = config.endpoints.iter().map(|url| exchange(config, url, "GET", INIT_PATH, ""));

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

    match exchange(config, endpoint, "POST", INIT_PATH, &body).await {
        Ok((409, _)) => Response::Initialized,
        Ok((401, reason)) => Response::Refused(printable(reason)),
        Ok((404, _)) => {
            Response::Refused("it runs etcd or an older Norn, or is a proxy".to_owned())
        }
        Ok((_, reason)) => Response::Waiting(printable(reason)),
        Err(error) => Response::Waiting(error.to_string()),
    }
}

async fn is_ready(config: &Config, endpoint: &str) -> bool {
    matches!(exchange(config, endpoint, "GET", "/readyz", "").await, Ok((200, _)))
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
