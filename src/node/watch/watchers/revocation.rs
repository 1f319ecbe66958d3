//! Ends the watchers whose user has lost access.
//!
//! | What has changed | What ends | Why |
//! |---|---|---|
//! | the user may no longer read a range | that watcher | creating it again would be refused |
//! | the login no longer holds, or is now needed | the stream | the client can log in, and resume |

use super::{Watchers, grpc_error_text};
use crate::Error;
use crate::auth::{Access, Affected, AuthStore, Caller, Login};
use crate::encoding::wire::Header;
use crate::ids::StreamId;
use crate::watch::part::{WatchOutput, WatchPart};

impl Watchers {
    /// Records the login with which a stream's token has created a watcher.
    pub(crate) fn record_login(&mut self, stream: StreamId, login: impl FnOnce() -> Option<Login>) {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.login = Login::without_password(&state.credentials).or_else(login);
        }
    }

    /// Checks the watchers of the `affected` users again. Call it after a change of `auth`, and
    /// before any later event.
    pub(crate) fn end_revoked(
        &mut self,
        auth: &mut AuthStore,
        affected: Affected<'_>,
        header: &Header,
    ) {
        if !auth.is_enabled() {
            return;
        }

        // A cancelled watcher may lack events, so its last response names no revision.
        let header = Header { revision: 0, ..*header };

        let watching = self.streams.iter().filter(|(_, state)| {
            state.watchers.values().any(|watcher| affected.concerns(&watcher.filter.range))
        });
        let callers: Vec<(StreamId, Option<Caller>)> = watching
            .filter(|(_, state)| {
                state.login.as_ref().is_none_or(|login| auth.affects(&affected, login))
            })
            .map(|(stream, state)| {
                (*stream, state.login.as_ref().and_then(|login| auth.renew_login(login)))
            })
            .collect();

        for (stream, caller) in callers {
            match caller {
                Some(caller) if auth.is_root(&caller) => {}
                Some(caller) => self.cancel_denied(stream, &caller, auth, &header),
                None => {
                    self.outbox.out.push((stream, WatchOutput::Part(WatchPart::LoginRevoked)));
                    self.close(stream);
                }
            }
        }
    }

    /// Cancels the watchers of a stream whose range `caller` may not read.
    fn cancel_denied(
        &mut self,
        stream: StreamId,
        caller: &Caller,
        auth: &mut AuthStore,
        header: &Header,
    ) {
        let mut denied: Vec<(i64, Error)> = Vec::new();
        for (id, watcher) in &self.streams[&stream].watchers {
            // A compacted watcher has had its last response.
            if !watcher.is_compacted
                && let Err(error) = auth.check_keys(caller, Access::Read, &watcher.filter.range)
            {
                denied.push((*id, error));
            }
        }

        for (id, error) in denied {
            self.cancel_because(stream, id, header, &grpc_error_text(&error));
        }
    }
}
