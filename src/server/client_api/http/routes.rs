//! HTTP requests of clients, browsers and dashboards: health, version, metrics, and calls as JSON.

use std::io::Read as _;
use std::rc::Rc;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    CONTENT_ENCODING, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use http::{Method as HttpMethod, Request, Response, StatusCode};
use norn_node::{Error, Method};
use norn_proto::etcdserverpb as pb;
use prost::Message;

use super::{accept_encoding, browsers, debug, gateway, paths, websocket};
use crate::client_api::auth::user_from_certificate;
use crate::config::MemberConfig;
use crate::connections::reply::{Body, JSON, PLAIN, page};
use crate::event_loop::Core;
use crate::routes::pages::StatusPage;
use crate::routes::{self, Miss, table};

/// Serves a client's HTTP request: a gateway call, a debug page, or health, version and metrics.
pub(crate) async fn serve_request<B>(
    core: Rc<Core>,
    config: &MemberConfig,
    request: Request<B>,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + 'static,
{
    if let Some(refused) = paths::reject_invalid(request.uri()) {
        return refused;
    }
    let is_auth_enabled = core.with_node(|node| node.is_auth_enabled());
    if let Some(refused) = browsers::reject(config, &request, is_auth_enabled) {
        return refused;
    }

    let origin = browsers::allowed_origin(config, request.headers());
    let is_gateway_path = config.gateway && gateway::is_gateway_path(request.uri().path());
    if is_gateway_path
        && is_auth_enabled
        && user_from_certificate(&core, request.extensions()).is_some()
    {
        return page(400, PLAIN, format!("{COMMON_NAME_IGNORED}\n"));
    }

    let subtree = config.gateway.then_some(gateway::PATH_PREFIX);
    let redirect = paths::redirect_to_canonical(request.method(), request.uri(), subtree);
    let mut response = if request.method() == HttpMethod::OPTIONS {
        Response::new(Body::empty())
    } else if let Some(redirect) = redirect {
        redirect
    } else if is_gateway_path && websocket::is_upgrade_request(request.headers()) {
        websocket::handshake(&request, browsers::may_use_cookie(config, &request))
    } else if is_gateway_path {
        gateway::serve(&core, request).await
    } else if let Some(page) = debug::serve_page(&core, config, request.uri()).await {
        page
    } else {
        serve_status_endpoints(&core, &request).await
    };

    // CORS headers are meaningless after an upgrade to a WebSocket.
    if let Some(origin) = origin
        && response.status() != StatusCode::SWITCHING_PROTOCOLS
    {
        let headers = response.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
        let allowed = HeaderValue::from_static("accept, content-type, authorization");
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, allowed);
    }
    response
}

/// etcd's error for a client certificate at the gateway. etcd's gateway is a separate gRPC client,
/// so the user in the certificate would be ignored.
const COMMON_NAME_IGNORED: &str = "CommonName of client sending a request against gateway will be ignored and not used as expected";

/// Serves the health, version and metrics endpoints.
pub(crate) async fn serve_status_endpoints<B>(
    core: &Rc<Core>,
    request: &Request<B>,
) -> Response<Body> {
    let path = paths::percent_decode(request.uri().path()).unwrap_or_default();
    let query = request.uri().query().unwrap_or_default();
    let route = match routes::find(table::STATUS, request.method(), &path) {
        Ok((route, _)) => route,
        Err(Miss::Method) => return method_not_allowed(),
        Err(Miss::Path) => return not_found(),
    };

    // The path of a probe may name one check, as `/readyz/non_learner` does.
    let check = path.split('/').nth(2);

    match route.page {
        StatusPage::Version => page(200, JSON, version(core)),
        StatusPage::Health => health(core, query).await,
        StatusPage::Live => serve_probe(core, "livez", check, query).await,
        StatusPage::Ready => serve_probe(core, "readyz", check, query).await,
        StatusPage::Advice => page(200, JSON, core.membership.status.advice_json()),
        StatusPage::Init => page(409, PLAIN, "it serves clients\n"),
        StatusPage::Metrics => {
            let text = crate::telemetry::metrics::render(&**core);
            serve_metrics(request.headers(), text)
        }
    }
}

/// Prometheus asks for gzip, which shrinks a scrape to about a tenth.
pub(crate) fn serve_metrics(request: &http::HeaderMap, text: impl Into<Bytes>) -> Response<Body> {
    const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

    let text: Bytes = text.into();
    if !accept_encoding::prefers_gzip(request) {
        return page(200, CONTENT_TYPE, text);
    }

    let mut compressed = Vec::new();
    let mut encoder = GzEncoder::new(&text[..], Compression::fast());
    encoder.read_to_end(&mut compressed).expect("a read from memory cannot fail");

    let mut response = page(200, CONTENT_TYPE, compressed);
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

fn not_found() -> Response<Body> {
    let mut response = page(404, PLAIN, "404 page not found\n");
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// The checks of `livez` or `readyz`.
fn probe_checks(kind: &str) -> Option<&'static [&'static str]> {
    match kind {
        "livez" => Some(&["serializable_read"]),
        "readyz" => {
            Some(&["data_corruption", "serializable_read", "linearizable_read", "non_learner"])
        }
        _ => None,
    }
}

fn method_not_allowed() -> Response<Body> {
    let mut response = page(405, PLAIN, "Method Not Allowed\n");
    let headers = response.headers_mut();
    headers.insert(http::header::ALLOW, http::HeaderValue::from_static("GET"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub(crate) fn version(core: &Core) -> String {
    version_of(core, norn_node::SERVER_VERSION)
}

/// The body of `/version`, with `server` as this member's version.
pub(crate) fn version_of(core: &Core, server: &str) -> String {
    core.with_node(|node| {
        format!(
            "{{\"etcdserver\":\"{}\",\"etcdcluster\":\"{}\",\"storage\":\"{}\"}}",
            server,
            node.cluster_version().unwrap_or("not_decided"),
            node.storage_version().unwrap_or_else(|| "unknown".to_owned()),
        )
    })
}

/// Why a member is unhealthy until its store is replaced.
const CONTRADICTED: &str = "a majority of the members holds other data";

async fn health(core: &Rc<Core>, query: &str) -> Response<Body> {
    let excluded = paths::query_values(query, "exclude");
    let serializable = paths::query_values(query, "serializable");
    let is_serializable = serializable.first().is_some_and(|value| value == "true");
    let reason = match first_active_alarm(core, |name| excluded.iter().any(|other| other == name)) {
        Some(alarm) => Some(format!("ALARM {alarm}")),
        None if core.with_node(|node| node.is_contradicted()) => Some(CONTRADICTED.to_owned()),
        None if !is_serializable && !core.with_node(|node| node.has_leader()) => {
            Some("RAFT NO LEADER".to_owned())
        }
        None => match probe_read(core, is_serializable).await {
            Ok(_) => None,
            Err(error) => Some(format!("RANGE ERROR:{error}")),
        },
    };

    core.health_metrics.record_health(reason.is_none());
    match reason {
        None => page(200, PLAIN, "{\"health\":\"true\",\"reason\":\"\"}"),
        Some(reason) => {
            let text = format!("{{\"health\":\"false\",\"reason\":\"{reason}\"}}\n");
            core.log.warn("/health error", &[("output", (&text).into())]);
            let mut response = page(503, PLAIN, text);
            let nosniff = HeaderValue::from_static("nosniff");
            response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, nosniff);
            response
        }
    }
}

fn first_active_alarm(core: &Core, is_excluded: impl Fn(&str) -> bool) -> Option<&'static str> {
    core.with_node(|node| {
        node.alarms()
            .map(|(_, kind)| match pb::AlarmType::try_from(kind) {
                Ok(pb::AlarmType::Nospace) => "NOSPACE",
                Ok(pb::AlarmType::Corrupt) => "CORRUPT",
                _ => "UNKNOWN",
            })
            .find(|name| !is_excluded(name))
    })
}

async fn probe_read(core: &Rc<Core>, is_serializable: bool) -> Result<Bytes, Error> {
    if !is_serializable {
        // In etcd this read waits for the disk, so probes rely on it to reveal one that hangs.
        if !core.with_node(|node| node.can_write()) {
            return Err(Error::TimeoutWaitAppliedIndex);
        }
        return core.call(Method::Barrier, Bytes::new()).await;
    }

    let request = pb::RangeRequest {
        key: Bytes::from_static(&[0]),
        limit: 1,
        keys_only: true,
        serializable: true,
        ..Default::default()
    };
    core.call(Method::Range, request.encode_to_vec().into()).await
}

async fn serve_probe(
    core: &Rc<Core>,
    kind: &'static str,
    only: Option<&str>,
    query: &str,
) -> Response<Body> {
    let excluded = paths::query_values(query, "exclude");
    let is_verbose = !paths::query_values(query, "verbose").is_empty();
    let mut lines = String::new();
    let mut has_failed = false;
    for check in probe_checks(kind).unwrap_or_default() {
        // A check that is named in the path is not excluded.
        let is_selected = match only {
            Some(only) => only == *check,
            None => !excluded.iter().any(|name| name == check),
        };
        if !is_selected {
            continue;
        }

        let result = match *check {
            "data_corruption" => match first_active_alarm(core, |name| name != "CORRUPT") {
                Some(_) => Err("alarm activated: CORRUPT".to_owned()),
                None if core.with_node(|node| node.is_contradicted()) => {
                    Err(CONTRADICTED.to_owned())
                }
                None => Ok(()),
            },
            "non_learner" => {
                if core.with_node(|node| node.is_learner()) {
                    Err("not supported for learner".to_owned())
                } else {
                    Ok(())
                }
            }
            "linearizable_read" => {
                probe_read(core, false).await.map(drop).map_err(|error| error.to_string())
            }
            _ => probe_read(core, true).await.map(drop).map_err(|error| error.to_string()),
        };

        core.health_metrics.record_check(kind, check, result.is_ok());
        match result {
            Ok(()) => lines.push_str(&format!("[+]{check} ok\n")),
            Err(error) => {
                has_failed = true;
                lines.push_str(&format!("[-]{check} failed: {error}\n"));
            }
        }
    }

    if kind == "readyz" {
        // What the member waits for does not fail a probe that names a check, but is shown if that
        // check fails.
        let waiting = core.membership.status.probe_line().filter(|_| has_failed || only.is_none());
        if waiting.is_some() && core.membership.status.awaits_authentication.get() {
            has_failed = true;
        }

        let explanation = waiting.or_else(|| core.membership.status.finding_line());
        if has_failed && let Some(explanation) = explanation {
            lines.push_str(&explanation);
        }
    }

    let mut response = if has_failed {
        core.log.error("Health check error", &[("output", (&lines).into())]);
        page(503, PLAIN, lines + "\n")
    } else if is_verbose {
        page(200, PLAIN, lines + "ok\n")
    } else {
        page(200, PLAIN, "ok\n")
    };

    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
