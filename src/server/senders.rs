//! Decides whether a request for data comes from a member.
//!
//! A request names its sender, but the peer port lists all IDs, so that proves nothing. Without a
//! verified certificate, this member dials the sender's registered URL, and asks whether the
//! request is its own. See [`nonces`].
//!
//! A member that cannot be dialled, as behind NAT or a readiness gate, is recognized by its
//! [key](keys). A key is recorded when the member opens a stream, for one of these reasons:
//!
//! - the member has confirmed the request;
//! - clients need no credential, and the member has no other key;
//! - another member recognizes the key, or runs etcd and so serves anybody;
//! - the member, or this one, has just changed from etcd to Norn.

pub(crate) mod auth_check;

use std::rc::Rc;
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
use crate::peers::Transport;
use crate::peers::keys::{self, Recognition};
use crate::platform::runtime::{task, time};
use crate::routes::Needs;
use crate::routes::paths::CONFIRM_PATH;

/// Time for a confirmation. The sender waits for five seconds, and must still get the refusal.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for a denial by a known member that cannot be dialled. A copy of it has its key too.
const DENIAL_TIMEOUT: Duration = Duration::from_millis(250);
/// Time for the other members to recognize a key. It fits into the rest of those five seconds.
const WITNESS_TIMEOUT: Duration = Duration::from_millis(800);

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

/// Why a request gets a stream.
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
) -> Result<(), Refusal> {
    let has_certificate = TlsPeerIdentity::is_verified_in(&request.extensions);
    let may_be_etcd = needs == Needs::MemberOrEtcd;
    if may_be_etcd && has_certificate {
        return Ok(());
    }

    // A key may have been recorded while no credential was needed, so it gets no whole database.
    let key = signing_key(core, request).filter(|_| may_be_etcd);
    let is_known = key.is_some() && core.transport.keys.has_recorded(from, key);

    match ask_sender(core, from, request, is_known).await {
        Answer::Confirmed => Ok(()),
        // Clients often have certificates of the same CA, so a denial counts for more.
        Answer::Denied => Err(Refusal::Denied),
        _ if has_certificate || is_known => Ok(()),
        Answer::Unsupported if may_be_etcd => Ok(()),
        Answer::Unsupported | Answer::Silent => Err(Refusal::Unconfirmed),
    }
}

/// Checks that a request for a stream comes from the member `from`, and records its key.
pub(crate) async fn check_stream(
    core: &Rc<Core>,
    from: u64,
    request: &Parts,
) -> Result<Grounds, Refusal> {
    if TlsPeerIdentity::is_verified_in(&request.extensions) {
        return Ok(Grounds::Proved);
    }

    let key = signing_key(core, request);
    let by_key = key.map(|key| Recognition::Key(key.to_owned()));
    let is_known = core.transport.keys.recognizes(from, key);

    let recognition = match ask_sender(core, from, request, is_known).await {
        Answer::Confirmed => by_key,
        Answer::Denied => return Err(Refusal::Denied),
        Answer::Unsupported => return Ok(Grounds::Proved),
        Answer::Silent if is_credible(core, from, key).await => {
            sometimes!(
                "a member that cannot be dialled gets a protected stream",
                core.is_protected()
            );
            by_key.or(Some(Recognition::HiddenEtcd))
        }
        // In etcd, a member whose address has changed stays connected until its URL is updated.
        Answer::Silent if !core.is_protected() => return Ok(Grounds::Unprotected),
        Answer::Silent => return Err(Refusal::Unconfirmed),
    };

    record(core, from, recognition);
    Ok(Grounds::Proved)
}

/// Whether a request with this key, or with none, counts as that of a member that is silent.
async fn is_credible(core: &Core, member: u64, key: Option<&str>) -> bool {
    let keys = &core.transport.keys;
    if keys.recognizes(member, key) {
        return true;
    }
    if !core.is_protected() {
        return key.is_some() && !keys.has_key_of(member);
    }

    keys.is_migrating(member, key.is_some()) || has_witness(core, member, key).await
}

/// Whether another member would give a stream to a request of `member` with this key.
async fn has_witness(core: &Core, member: u64, key: Option<&str>) -> bool {
    // Another member's record of an etcd may be older than this member's record of a key.
    let needs_etcd = key.is_none() && core.transport.keys.has_key_of(member);

    let key = Some(key.unwrap_or_default().to_owned());
    let question = Confirmation { member, nonce: "recognized".to_owned(), key };

    let others = core.transport.peer_ids().into_iter().filter(|id| *id != member);
    let urls: Vec<String> = others.flat_map(|id| core.transport.registered_urls(id)).collect();
    let answers: FuturesUnordered<_> = urls.iter().map(|url| ask(core, url, &question)).collect();

    let is_positive = async |answer| {
        answer == Answer::Unsupported || (answer == Answer::Confirmed && !needs_etcd)
    };
    time::timeout(WITNESS_TIMEOUT, answers.any(is_positive)).await.unwrap_or(false)
}

/// The stream does not wait for the disk. A key that a crash loses is recorded again later.
fn record(core: &Rc<Core>, member: u64, recognition: Option<Recognition>) {
    let transport = Rc::clone(&core.transport);
    transport.keys.record(member, recognition, |id| transport.is_removed(id));

    let log = Rc::clone(&core.log);
    task::spawn_local(async move {
        if let Err(error) = transport.keys.file.save().await {
            log.warn("cannot record the key of a peer", &[("error", (&error.to_string()).into())]);
        }
    });
}

fn signing_key<'a>(core: &Core, request: &'a Parts) -> Option<&'a str> {
    let mut own_urls = core.transport.urls.clone();
    core.with_node(|node| {
        let registered = node.members().member(node.id());
        own_urls.extend(registered.into_iter().flat_map(|own| own.peer_urls.clone()));
    });

    keys::signing_key(&request.headers, &own_urls)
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

fn can_dial(core: &Core, member: u64) -> bool {
    core.with_node(|node| node.active_since(member).is_some())
}

/// Asks the member `from` whether it has sent the request.
async fn ask_sender(core: &Core, from: u64, request: &Parts, is_known: bool) -> Answer {
    let nonce = request.headers.get(NONCE_HEADER).and_then(|nonce| nonce.to_str().ok());
    let is_hidden = is_known && !can_dial(core, from);
    let timeout = if is_hidden { DENIAL_TIMEOUT } else { CONFIRMATION_TIMEOUT };

    let asked = ask_member(core, from, nonce.unwrap_or_default());
    let answer = time::timeout(timeout, asked).await.unwrap_or(Answer::Silent);

    sometimes!("the sender of a request for data cannot be asked", answer == Answer::Silent);
    answer
}

/// Asks at all URLs of a member at once, so that a dead one delays nothing.
async fn ask_member(core: &Core, member: u64, nonce: &str) -> Answer {
    if member == core.transport.id() {
        return Answer::Denied;
    }

    let confirmation = Confirmation { member, nonce: nonce.to_owned(), key: None };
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
    let confirmation =
        Confirmation { member: core.transport.id(), nonce: nonce.text.clone(), key: None };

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

/// Serves a peer's question about a nonce or a key. `transport` is `None` until the node is open.
pub(crate) async fn confirm(
    nonces: &Nonces,
    transport: Option<&Transport>,
    request: Request<Incoming>,
) -> Response<Body> {
    let recognizes = |member, key: &str| {
        let key = Some(key).filter(|key| !key.is_empty());
        transport.is_some_and(|transport| transport.keys.has_recorded(member, key))
    };

    match protocol::read(request).await {
        Ok(Confirmation { nonce, .. }) if nonces.contains(&nonce) => page(200, PLAIN, nonce),
        Ok(Confirmation { member, nonce, key: Some(key) }) if recognizes(member, &key) => {
            page(200, PLAIN, nonce)
        }
        Ok(Confirmation { member, .. }) if transport.map(Transport::id) == Some(member) => {
            page(nonces::DENIED, PLAIN, DENIAL)
        }
        _ => page(409, PLAIN, "that member does not run here\n"),
    }
}
