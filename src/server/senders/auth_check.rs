//! Checks that authentication would take no working member out of the cluster.
//!
//! Only the member that serves a stream knows whether it can prove the reader, so each is asked.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use http::Response;

use super::{Answer, WITNESS_TIMEOUT, ask_member, can_dial, has_witness};
use crate::connections::reply::{Body, PLAIN, page};
use crate::event_loop::Core;
use crate::platform::runtime::time;
use crate::routes::paths::AUTH_CHECK_PATH;

/// Time for a peer's check, which asks its readers and then their witnesses.
const PEER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The status with which a peer objects.
const OBJECTION: u16 = 409;

/// Authentication would end the streams of a member that works without it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WouldCutOff {
    #[error(
        "etcdserver: authentication would cut off member {name} ({id:x}), which does not answer \
         at its peer URL {urls}, and has no key that its peers know. Make that URL reachable, \
         correct it with nornctl member update, or use --peer-client-cert-auth. If the member \
         runs an earlier version of Norn, it is enough to upgrade it"
    )]
    Unrecognized { id: u64, name: String, urls: String },
    #[error(
        "etcdserver: authentication would cut off a member that cannot be dialled, because member \
         {name} ({id:x}) runs Norn 0.6. Upgrade that member first"
    )]
    OldPeer { id: u64, name: String },
    /// The text of another member's objection.
    #[error("{0}")]
    AtPeer(String),
}

/// Checks the streams of this member and of every member that it can dial. The others serve none.
pub(crate) async fn check_cluster(core: &Core) -> Result<(), WouldCutOff> {
    check_own_streams(core).await?;

    let peers = core.transport.peer_ids().into_iter().filter(|id| can_dial(core, *id));
    let checks = peers
        .map(async |id| time::timeout(PEER_TIMEOUT, check_peer(core, id)).await.unwrap_or(Ok(())));

    try_join_all(checks).await.map(drop)
}

/// Serves a peer's question about the streams of this member.
pub(crate) async fn serve(core: &Core) -> Response<Body> {
    match check_own_streams(core).await {
        Ok(()) => page(200, PLAIN, ""),
        Err(objection) => page(OBJECTION, PLAIN, objection.to_string()),
    }
}

async fn check_own_streams(core: &Core) -> Result<(), WouldCutOff> {
    // Anybody can open a stream in the name of a member that is down, which must prevent nothing.
    // Without a leader, no messages show which members work.
    let may_work =
        |id: &u64| core.with_node(|node| node.has_heard(*id) || node.live_leader().is_none());

    let readers = core.transport.unproved_peers().into_iter().filter(may_work);
    try_join_all(readers.map(|id| check_reader(core, id))).await.map(drop)
}

async fn check_reader(core: &Core, id: u64) -> Result<(), WouldCutOff> {
    let asked = time::timeout(WITNESS_TIMEOUT, ask_member(core, id, "")).await;
    let is_silent = asked.unwrap_or(Answer::Silent) == Answer::Silent;

    if is_silent && !has_witness(core, id, None).await {
        let urls = core.transport.registered_urls(id).join(",");
        return Err(WouldCutOff::Unrecognized { id, name: name_of(core, id), urls });
    }
    Ok(())
}

async fn check_peer(core: &Core, id: u64) -> Result<(), WouldCutOff> {
    for url in core.transport.registered_urls(id) {
        match core.transport.post_once(&url, AUTH_CHECK_PATH, Bytes::new()).await {
            Ok((200, _)) => break,
            Ok((OBJECTION, text)) => {
                return Err(WouldCutOff::AtPeer(String::from_utf8_lossy(&text).into_owned()));
            }
            // Norn 0.6 demands a confirmation, and knows no keys.
            Ok((404, _))
                if has_one_way_link(core) && ask_member(core, id, "").await == Answer::Denied =>
            {
                return Err(WouldCutOff::OldPeer { id, name: name_of(core, id) });
            }
            _ => {}
        }
    }
    Ok(())
}

fn has_one_way_link(core: &Core) -> bool {
    let is_one_way = |id| core.transport.serves_stream_to(id) != can_dial(core, id);

    core.transport.peer_ids().into_iter().any(is_one_way)
}

fn name_of(core: &Core, id: u64) -> String {
    core.with_node(|node| Some(node.members().member(id)?.name.clone())).unwrap_or_default()
}
