//! Decides whether a request for data comes from a member.
//!
//! A request names its sender, but the peer port lists all IDs, so that proves nothing. Without a
//! verified certificate, this member dials the sender's registered URL, and asks whether the
//! request is its own. See [`nonces`].

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::request::Parts;
use http::{HeaderMap, Request, Response};
use hyper::body::Incoming;
use norn_knobs::sometimes;
use serde::Deserialize;

use crate::connections::nonces::{self, Confirmation, NONCE_HEADER, Nonces};
use crate::connections::reply::{Body, PLAIN, page};
use crate::connections::tls::TlsPeerIdentity;
use crate::event_loop::Core;
use crate::membership::protocol;
use crate::platform::runtime::time;
use crate::routes::Needs;
use crate::routes::paths::CONFIRM_PATH;

/// Time for a confirmation. The sender waits for five seconds, and must still get the refusal.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(4);

/// What the server at a member's registered URL says about a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Confirmed,
    Denied,
    /// It runs etcd or Norn 0.5, which cannot confirm. Its own peer port serves anybody.
    Unsupported,
    /// The member has not responded.
    Silent,
}

/// Why a request gets data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grounds {
    Proved,
    /// The client ports demand no credential either. That may change.
    Unprotected,
}

/// Why a request gets no data. The text is for the sender's log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the member that the request names has not sent it")]
    Denied,
    #[error(
        "the sender does not confirm the request at its registered peer URL. Make that URL \
         reachable, correct it with nornctl member update, or use --peer-client-cert-auth"
    )]
    Unconfirmed,
}

impl Refusal {
    pub(crate) fn response(&self) -> Response<Body> {
        page(401, PLAIN, format!("{self}\n"))
    }
}

/// The member from which a request claims to come.
pub(crate) fn sender_id(headers: &HeaderMap) -> Option<u64> {
    let id = headers.get("X-Server-From")?.to_str().ok()?;
    u64::from_str_radix(id, 16).ok()
}

/// Checks that a request comes from the member `from`, as strictly as its route `needs`.
pub(crate) async fn check(
    core: &Core,
    needs: Needs,
    from: u64,
    request: &Parts,
) -> Result<Grounds, Refusal> {
    let has_certificate = TlsPeerIdentity::is_verified_in(&request.extensions);
    let may_be_etcd = needs == Needs::MemberOrEtcd;
    if may_be_etcd && has_certificate {
        return Ok(Grounds::Proved);
    }

    let nonce = request.headers.get(NONCE_HEADER).and_then(|nonce| nonce.to_str().ok());
    let asked = ask_member(core, from, nonce.unwrap_or_default());
    let answer = time::timeout(CONFIRMATION_TIMEOUT, asked).await.unwrap_or(Answer::Silent);
    sometimes!("the sender of a request for data cannot be asked", answer == Answer::Silent);

    match answer {
        Answer::Confirmed => Ok(Grounds::Proved),
        // Clients often have certificates of the same CA, so a denial counts for more.
        Answer::Denied => Err(Refusal::Denied),
        _ if has_certificate => Ok(Grounds::Proved),
        Answer::Unsupported if may_be_etcd => Ok(Grounds::Proved),
        // In etcd, a member whose address has changed stays connected until its URL is updated.
        Answer::Silent if may_be_etcd && !core.is_protected() => Ok(Grounds::Unprotected),
        Answer::Unsupported | Answer::Silent => Err(Refusal::Unconfirmed),
    }
}

/// Like [`check`], for a request that any client could make too, and in which etcd names no sender.
pub(crate) async fn check_if_protected(
    core: &Core,
    needs: Needs,
    request: &Parts,
) -> Result<(), Refusal> {
    if !core.is_protected() || TlsPeerIdentity::is_verified_in(&request.extensions) {
        return Ok(());
    }

    let senders = match sender_id(&request.headers) {
        Some(from) => vec![from],
        None => core.transport.peer_ids(),
    };
    let mut checks: FuturesUnordered<_> =
        senders.into_iter().map(|from| check(core, needs, from, request)).collect();

    while let Some(result) = checks.next().await {
        if result.is_ok() {
            return Ok(());
        }
    }
    Err(Refusal::Unconfirmed)
}

/// Asks at all URLs of a member at once, so that a dead one delays nothing.
async fn ask_member(core: &Core, member: u64, nonce: &str) -> Answer {
    if member == core.transport.id() {
        return Answer::Denied;
    }

    let confirmation = Confirmation { member, nonce: nonce.to_owned() };
    let urls = core.transport.registered_urls(member);
    let mut answers: FuturesUnordered<_> =
        urls.iter().map(|url| ask(core, url, &confirmation)).collect();

    while let Some(answer) = answers.next().await {
        if answer != Answer::Silent {
            return answer;
        }
    }
    Answer::Silent
}

async fn ask(core: &Core, url: &str, confirmation: &Confirmation) -> Answer {
    let transport = &core.transport;

    match transport.post_once(url, CONFIRM_PATH, protocol::to_json(confirmation)).await {
        Ok((200, body)) if body == confirmation.nonce && !body.is_empty() => Answer::Confirmed,
        Ok((nonces::DENIED, body)) if body == DENIAL => Answer::Denied,
        // Any server that has taken over the address says 404 too.
        Ok((404, _)) if lists_member(core, url, confirmation.member).await => Answer::Unsupported,
        _ => Answer::Silent,
    }
}

/// Whether one of these URLs leads to this process.
pub(crate) async fn is_reached_at(core: &Core, urls: &[String]) -> bool {
    let nonce = core.transport.dialer.nonces.issue();
    let confirmation = Confirmation { member: core.transport.id(), nonce: nonce.text.clone() };

    for url in urls {
        if ask(core, url, &confirmation).await == Answer::Confirmed {
            return true;
        }
    }
    false
}

/// Whether the server at `url` belongs to a cluster that has this member.
async fn lists_member(core: &Core, url: &str, member: u64) -> bool {
    #[derive(Deserialize)]
    struct Listed {
        id: u64,
    }

    let Ok((200, body)) = core.transport.get(url, "/members").await else { return false };
    let listed: Vec<Listed> = serde_json::from_slice(&body).unwrap_or_default();

    listed.iter().any(|listed| listed.id == member)
}

/// The body of a denial, which tells it from the refusal of a proxy.
const DENIAL: &str = "this member has not sent that request\n";

/// Serves a peer's question about a nonce. `own_id` is `None` until the node is open.
pub(crate) async fn confirm(
    nonces: &Nonces,
    own_id: Option<u64>,
    request: Request<Incoming>,
) -> Response<Body> {
    match protocol::read(request).await {
        Ok(Confirmation { nonce, .. }) if nonces.contains(&nonce) => page(200, PLAIN, nonce),
        Ok(Confirmation { member, .. }) if own_id == Some(member) => {
            page(nonces::DENIED, PLAIN, DENIAL)
        }
        _ => page(409, PLAIN, "that member does not run here\n"),
    }
}
