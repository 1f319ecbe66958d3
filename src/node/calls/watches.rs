//! Requests on watch streams.

use bytes::Bytes;
use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message;

use crate::Error;
use crate::auth::Access;
use crate::ids::StreamId;
use crate::log::writes::WriteQueues;
use crate::state::State;
use crate::turn::Turn;
use crate::watch::watchers::{Watchers, watched_range};

/// Creates or cancels a watcher, or requests progress. A malformed request is ignored.
pub(crate) fn handle_watch_request(
    turn: &mut Turn,
    work: &mut WriteQueues,
    state: &mut State,
    watchers: &mut Watchers,
    stream: StreamId,
    body: &Bytes,
) {
    let Ok(request) = pb::WatchRequest::decode(body.clone()) else { return };

    // The watcher reads history from the revision log, so everything applied must be there: the
    // header must not be ahead of it.
    state.commit(turn, work);

    let header = state.header();

    match request.request_union {
        Some(RequestUnion::CreateRequest(create)) => {
            let permission = check_watch_permission(turn, state, watchers, stream, &create);
            watchers.create(stream, &create, permission.err(), &header);
        }
        Some(RequestUnion::CancelRequest(cancel)) => {
            watchers.cancel(stream, cancel.watch_id, &header);
        }
        Some(RequestUnion::ProgressRequest(_)) => watchers.request_progress(stream, &header),
        None => {}
    }
}

/// Checks that the stream's user may read the watched range, and records who that is. With
/// authentication on, the stream's credentials replace those of the turn.
fn check_watch_permission(
    turn: &mut Turn,
    state: &mut State,
    watchers: &mut Watchers,
    stream: StreamId,
    request: &pb::WatchCreateRequest,
) -> Result<(), Error> {
    if !state.auth.is_enabled() {
        return Ok(());
    }

    turn.credentials = watchers.stream_credentials(stream);
    let caller = state.caller(turn)?;
    state.auth.check_keys(&caller, Access::Read, &watched_range(request))?;

    watchers.record_login(stream, || state.auth.password_login(&caller));
    Ok(())
}
