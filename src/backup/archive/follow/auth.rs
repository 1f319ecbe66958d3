//! Saves every change of users and roles before any later write, so that no restore has a value
//! without the protection under which it was written.
//!
//! Such changes have no event, so their version is polled. Only a snapshot has the passwords, so a
//! change costs a download, of which only the users and roles are uploaded.

use std::time::Duration;

use super::capture::{self, Interruption};
use super::context::{BACKOFF_MAX, Context, Session};
use super::snapshots;
use crate::error::Error;
use crate::format::{AuthState, AuthVersion};
use crate::ports::{ClusterError, Level};
use crate::snapshot_file::Database;
use crate::sync::{Backoff, Shared, unless};

/// The minimum time between two checks, each of which is a Raft entry. If the cluster is lost, so
/// are the writes since the last check.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The time between two checks of an idle cluster, unless uploads are rarer.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(cx: &Context, session: &Shared<Session>) -> Interruption {
    let host = cx.host();
    let mut backoff = Backoff::up_to(BACKOFF_MAX);
    loop {
        let result = match check(cx, session).await {
            Ok(None) => Ok(()),
            Ok(Some(version)) => match download(cx, session, version).await {
                Ok(change) => {
                    if let Err(error) = require_same_cluster(cx, session).await {
                        return Interruption::Failed(error);
                    }
                    change.save(session);
                    Ok(())
                }
                Err(error) => Err(error),
            },
            Err(error) => Err(error.into()),
        };

        session.update(|session| session.is_auth_current = result.is_ok());
        if let Err(error) = result {
            cx.report("cannot read the users and roles, and saves no later write", &error);
            backoff.wait(host).await;
            continue;
        }

        backoff.reset();
        host.sleep(CHECK_INTERVAL_MIN).await;

        let idle = host.sleep(cx.options.interval.max(IDLE_INTERVAL) - CHECK_INTERVAL_MIN);
        unless(idle, session.wait(|session| session.buffer.needs_check())).await;
    }
}

/// Lets all that is buffered now be written, or returns the version that must be saved first.
pub(super) async fn check(
    cx: &Context,
    session: &Shared<Session>,
) -> Result<Option<AuthVersion>, ClusterError> {
    let count = session.update(|session| session.buffer.begin_check());
    let current = cx.source().auth_version().await?;

    if saved_version(cx, session, current) != Some(current) {
        return Ok(Some(current));
    }

    session.update(|session| {
        session.buffer.finish_check(count, current, None);
        session.needs_first_auth_version = false;
    });
    Ok(None)
}

/// The version of the users and roles that a restore of the log's end would have.
fn saved_version(
    cx: &Context,
    session: &Shared<Session>,
    current: AuthVersion,
) -> Option<AuthVersion> {
    // A run can only be restored from its first snapshot on, which is yet to be taken.
    if session.read().needs_first_auth_version {
        return Some(current);
    }

    // The log of an earlier release has no version.
    let schedule = cx.schedule.borrow();
    let of_snapshot = schedule.snapshot.as_ref().map(|snapshot| snapshot.manifest.auth_version());
    session.read().buffer.header().auth_version.or(of_snapshot)
}

/// Users and roles that were read after the first `count` unchecked segments.
struct Change {
    count: usize,
    state: AuthState,
}

impl Change {
    fn save(self, session: &Shared<Session>) {
        let Change { count, state } = self;
        session.update(|session| session.buffer.finish_check(count, state.version, Some(state)));
    }
}

/// Reads the users and roles, which have at least the version `seen`.
async fn download(
    cx: &Context,
    session: &Shared<Session>,
    seen: AuthVersion,
) -> Result<Change, Error> {
    let revision = seen.revision.to_string();
    cx.host().log(Level::Info, "saving changed users and roles", &[("auth-revision", &revision)]);

    let count = session.update(|session| {
        session.is_auth_current = false;
        session.buffer.force_segment();
        session.buffer.begin_check()
    });
    let wanted = cx.source().auth_version().await?;

    let (spool, _) = snapshots::download(cx, session).await?;
    let state = Database::open(&spool)?.auth_state()?;
    if state.version < wanted {
        cx.cluster.switch_member();
        return Err(Error::Snapshot("its users and roles are behind the cluster's".to_owned()));
    }

    Ok(Change { count, state })
}

/// Fails unless the responses so far came from the cluster of this session. A watch that outlives
/// them proves that.
async fn require_same_cluster(cx: &Context, session: &Shared<Session>) -> Result<(), ClusterError> {
    let deliveries = session.read().deliveries;
    session.wait(|session| session.deliveries > deliveries || session.is_watch_paused).await;

    // A watch that was closed for a full buffer waits for this very change.
    if session.read().is_watch_paused {
        capture::watch_again(cx, session).await?;
    }
    Ok(())
}
