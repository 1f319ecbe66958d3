//! Chooses the users and roles of a restore. They are the newest ones whatever the target, because
//! going back in time must not bring back access that was revoked.

use bytes::Bytes;
use norn_proto::authpb::User;
use prost::Message as _;

use crate::archive::Archive;
use crate::catalog::{Catalog, OTHER_BACKUP, Timeline};
use crate::error::{Error, ObjectError};
use crate::format::{AuthState, Name};
use crate::log::LogReader;
use crate::plan::{Cursor, Plan};
use crate::point::{Selection, Target};
use crate::snapshot_file::Database;

/// The name of the user, and of its role.
const ROOT: &str = "root";

/// The users and roles for a restore. `of_snapshot` are those of the plan's snapshot.
pub(crate) async fn choose(
    archive: &Archive,
    catalog: &Catalog,
    plan: &Plan<'_>,
    selection: Selection,
    of_snapshot: AuthState,
) -> Result<AuthState, Error> {
    if selection.has_old_users {
        return at_target(archive, plan, selection.target, of_snapshot).await;
    }

    let newest = newest(archive, catalog, plan, of_snapshot.clone()).await?;
    if newest.version.is_enabled || selection.target == Target::Latest {
        return Ok(newest);
    }

    // The values of that time were protected, and may have been deleted before the protection
    // ended.
    let old = at_target(archive, plan, selection.target, of_snapshot).await?;
    if old.version.is_enabled { enable(newest) } else { Ok(newest) }
}

/// Turns authentication on, which needs a user who can turn it off again.
fn enable(mut state: AuthState) -> Result<AuthState, Error> {
    let root = state.rows.iter().find(|row| row.bucket == "authUsers" && row.key == ROOT);
    let root = root.and_then(|row| User::decode(row.value.clone()).ok());
    if !root.is_some_and(|root| root.roles.iter().any(|role| role == ROOT)) {
        return Err(Error::RootDeleted);
    }

    // It was on once, so the row exists.
    for row in state.rows.iter_mut().filter(|row| row.bucket == "auth" && row.key == "authEnabled")
    {
        row.value = Bytes::from_static(&[1]);
    }
    state.version.is_enabled = true;
    Ok(state)
}

/// The newest users and roles of the plan's cluster. `of_snapshot` are those of its snapshot.
///
/// # Errors
/// The backup knows of newer ones than it can restore.
async fn newest(
    archive: &Archive,
    catalog: &Catalog,
    plan: &Plan<'_>,
    of_snapshot: AuthState,
) -> Result<AuthState, Error> {
    let timeline = newest_timeline(catalog, plan.snapshot.timeline);
    let number = timeline.log.timeline;
    let wanted = timeline.auth_version;
    if Some(of_snapshot.version) >= wanted {
        return Ok(of_snapshot);
    }

    let header = timeline.newest_header.as_ref().filter(|header| header.auth_version == wanted);
    let is_usable = |sequence: &u64| {
        timeline.log.holder(*sequence).is_some()
            && !catalog.is_unusable(Name::Segment(number, *sequence))
    };
    let sequence = header.map(|header| header.auth_segment).filter(|sequence| *sequence > 0);
    if let Some(sequence) = sequence.filter(is_usable) {
        let (segment, _) = LogReader::new(archive, &timeline.log).read(sequence).await?;
        let state = segment.auth.filter(|_| segment.header.timeline_id == timeline.id);
        let foreign = ObjectError::new(Name::Segment(number, sequence), OTHER_BACKUP);
        return Ok(state.ok_or(foreign)?);
    }

    let mut snapshots = timeline.chains.iter().flat_map(|chain| &chain.snapshots);
    let snapshot = snapshots.rfind(|snapshot| Some(snapshot.manifest.auth_version()) == wanted);
    let spool = archive.download(snapshot.ok_or(Error::NewestUsersLost(number))?).await?;
    Database::open(&spool)?.auth_state()
}

/// The timeline with the newest users and roles, among one and those that were restored from it.
fn newest_timeline(catalog: &Catalog, number: u32) -> &Timeline {
    let own = &catalog.timelines[&number];
    let is_enabled =
        |timeline: &Timeline| timeline.auth_version.is_some_and(|version| version.is_enabled);

    let mut newest = own;
    for (other_number, other) in &catalog.timelines {
        let predecessors = catalog.predecessors(*other_number);
        let is_successor =
            predecessors.iter().any(|entry| entry.timeline == number && entry.is_proven);

        // A trial restore can pass for a successor, and must not turn authentication off.
        let is_as_safe = is_enabled(other) || !is_enabled(own);
        if is_successor && is_as_safe && other.auth_version > newest.auth_version {
            newest = other;
        }
    }
    newest
}

/// The users and roles that the cluster had at the target. After an outage of the follower, those
/// are the ones that it found at its return.
async fn at_target(
    archive: &Archive,
    plan: &Plan<'_>,
    target: Target,
    of_snapshot: AuthState,
) -> Result<AuthState, Error> {
    let last = plan.chain.last_segment;
    let mut cursor = Cursor::after(plan.snapshot);
    let mut reader = LogReader::ahead(archive, plan.log, cursor.sequence + 1..=last);

    let mut state = of_snapshot;
    while cursor.sequence < last {
        let segment = cursor.advance(&mut reader, plan.snapshot).await?;
        let is_later = match target {
            Target::Latest => false,
            Target::Revision(_) => true,
            Target::Time(time) => segment.header.end_ms > time.0,
        };
        if is_later && segment.first_revision > plan.revision {
            break;
        }

        if let Some(changed) = segment.auth.filter(|changed| changed.version > state.version) {
            state = changed;
        }
    }
    Ok(state)
}
