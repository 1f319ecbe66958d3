//! Keeps the pages of other sites away from a member.
//!
//! A page can make its browser send a POST, or open a WebSocket, to any address that the browser
//! reaches. CORS headers hide only the response, so the request itself must be refused. A browser
//! names the page's site in `Origin`, and other clients name none, or the member's own.

use std::net::IpAddr;

use http::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, REFERER};
use http::{HeaderMap, HeaderValue, Request, Response};
use norn_go::urls;

use crate::config::MemberConfig;
use crate::connections::reply::{Body, PLAIN, page};
use crate::connections::tls::TlsPeerIdentity;

/// The response to a request that `--host-whitelist` or `--cors` does not allow.
pub(crate) fn reject<B>(
    config: &MemberConfig,
    request: &Request<B>,
    is_auth_enabled: bool,
) -> Option<Response<Body>> {
    reject_unlisted_host(config, request)
        .or_else(|| reject_foreign_origin(config, request, is_auth_enabled))
}

/// Rejects a request for a host that is not in `--host-whitelist`. This protects against DNS
/// rebinding.
fn reject_unlisted_host<B>(config: &MemberConfig, request: &Request<B>) -> Option<Response<Body>> {
    let name = host_name(authority(request));
    let is_listed = |listed: &String| listed == "*" || is_same_host(listed, name);

    // With TLS the certificate has already proved the server's name.
    if has_tls(request)
        || config.host_whitelist.is_empty()
        || config.host_whitelist.iter().any(is_listed)
    {
        return None;
    }

    let text = format!(
        "A request for the host {name:?}, which --host-whitelist does not name, is refused: \
         against DNS rebinding. Start the server with --host-whitelist={name} to allow it.\n"
    );
    Some(page(421, PLAIN, text))
}

/// Rejects a request from a page of another site, unless `--cors` names that site.
pub(crate) fn reject_foreign_origin<B>(
    config: &MemberConfig,
    request: &Request<B>,
    is_auth_enabled: bool,
) -> Option<Response<Body>> {
    let origin = String::from_utf8_lossy(request.headers().get(ORIGIN)?.as_bytes());
    let is_named = config.flags.is_set("cors")
        && config.cors.iter().any(|allowed| allowed == "*" || is_same_origin(allowed, &origin));

    // With authentication a page needs a token. A browser adds one by itself only as a cookie.
    if is_auth_enabled || is_named || is_own_origin(config, request, &origin) {
        return None;
    }

    let text = format!(
        "A request from a web page at {origin:?} is refused, because authentication is off. \
         To allow that site, name it in --cors.\n"
    );
    Some(page(403, PLAIN, text))
}

/// Whether the token in a request's cookie counts. A browser adds it for a page of any origin, so
/// `--cors` must name that origin itself, and not by `*`.
pub(super) fn may_use_cookie<B>(config: &MemberConfig, request: &Request<B>) -> bool {
    let Some(origin) = request.headers().get(ORIGIN) else { return true };
    let origin = String::from_utf8_lossy(origin.as_bytes());

    config.cors.iter().any(|allowed| is_same_origin(allowed, &origin))
        || is_own_origin(config, request, &origin)
}

fn is_same_origin(one: &str, other: &str) -> bool {
    fn without_default_port(origin: &str) -> &str {
        let default_port = if origin.starts_with("https:") { ":443" } else { ":80" };
        origin.strip_suffix(default_port).unwrap_or(origin)
    }

    without_default_port(one).eq_ignore_ascii_case(without_default_port(other))
}

/// Whether the origin is the member itself. Libraries for WebSockets name that one.
fn is_own_origin<B>(config: &MemberConfig, request: &Request<B>, origin: &str) -> bool {
    let authority = authority(request);
    if !urls::address(origin).trim_end_matches('/').eq_ignore_ascii_case(authority) {
        return false;
    }

    // Another site can point its own name at the member, so the name must be known to be ours.
    let name = host_name(authority);
    let advertised = config.advertise_client_urls.iter().map(|url| urls::host(url));
    let listed = config.host_whitelist.iter().map(String::as_str);
    let mut own_names = advertised.chain(listed).chain(["localhost"]);

    has_tls(request)
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || own_names.any(|own| is_same_host(own, name))
}

/// The value of `Access-Control-Allow-Origin`. `None` if the origin is not allowed.
pub(super) fn allowed_origin(config: &MemberConfig, headers: &HeaderMap) -> Option<HeaderValue> {
    let allows = |origin: &str| config.cors.iter().any(|allowed| is_same_origin(allowed, origin));
    if config.cors.is_empty() || allows("*") {
        return Some(HeaderValue::from_static("*"));
    }

    let origin = headers.get(ORIGIN)?;
    origin.to_str().is_ok_and(allows).then(|| origin.clone())
}

/// The response of the peer port to a browser. No member names an origin.
pub(crate) fn reject_at_peer_port(headers: &HeaderMap) -> Option<Response<Body>> {
    headers.contains_key(ORIGIN).then(|| page(403, PLAIN, "the peer port serves no web page\n"))
}

/// Whether a browser has sent the request. A page whose own name leads to the member sends a GET
/// without `Origin`, but it cannot remove all of these headers. No member sends one.
pub(crate) fn is_from_browser(headers: &HeaderMap) -> bool {
    [ACCEPT_LANGUAGE.as_str(), REFERER.as_str(), "sec-fetch-mode"]
        .into_iter()
        .any(|name| headers.contains_key(name))
}

fn has_tls<B>(request: &Request<B>) -> bool {
    request.extensions().get::<TlsPeerIdentity>().is_some()
}

/// The host and the port to which the client believes that it has sent the request.
fn authority<B>(request: &Request<B>) -> &str {
    let named = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    named.or(request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default()
}

fn host_name(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => authority,
    }
}

fn is_same_host(listed: &str, name: &str) -> bool {
    listed == name || listed == name.trim_matches(['[', ']'])
}
