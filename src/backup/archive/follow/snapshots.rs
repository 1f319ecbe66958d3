//! Takes snapshots and records hashes, while the watch goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::{StreamExt as _, stream};
use norn_membership::Epoch;
use prost::Message as _;

use super::context::{BACKOFF_MAX, Context, Session};
use super::lineage;
use crate::archive::Snapshot;
use crate::catalog::{Catalog, Head, Timeline};
use crate::error::{Error, ObjectError};
use crate::format::{Defect, Digest, Manifest, Name, RecordedHash, SnapshotId, digest_of};
use crate::log::ends_an_object;
use crate::point::Timestamp;
use crate::ports::{ClusterError, Level};
use crate::snapshot_file::{ChecksumVerifier, Database, Spool};
use crate::sync::{Backoff, Shared, unless};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause after a failed snapshot or hash. Each attempt is expensive for a member.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Concurrent uploads of chunks. More would compete with the segments for bandwidth.
const UPLOADS_MAX: usize = 2;
/// A snapshot without a manifest is abandoned if it does not grow for this long. At 1 Mbit/s, two
/// instances with two uploads each need over two minutes for a chunk.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// Before a snapshot is deleted, its instance gets this long to finish it, which takes only a few
/// requests.
const FINISH_TIME: Duration = Duration::from_secs(5);

/// The indexes of the chunks that have no manifest, by timeline and snapshot.
type Unfinished = BTreeMap<(u32, SnapshotId), BTreeSet<u32>>;

pub(super) async fn run(cx: &Context, session: &Shared<Session>) -> Infallible {
    let host = cx.host();
    let mut backoff = Backoff::up_to(RETRY_MAX);
    session.wait(|session| session.durable.is_some()).await;
    loop {
        // Ages are not comparable until the log has recorded a jump of the clock.
        cx.observe_clock(session);
        wait_for_period(session, clock_period(session)).await;
        if let Some(reason) = reason_for_snapshot(cx, &durable(session)).await {
            match replace_unfinished(cx, session, reason).await {
                Ok(()) => backoff.reset(),
                Err(error) => {
                    cx.report("a snapshot failed, and is retried", &error);
                    backoff.wait(host).await;
                    continue;
                }
            }
        }

        let log = durable(session).header;
        let hashed = session.read().buffer.header().hash.map(|hash| hash.revision);
        let is_due = host.monotonic() >= cx.schedule.borrow().hash_due;
        if is_due
            && hashed != Some(log.last_revision)
            && let Some(hash) = read_hash(cx, log.last_revision).await
        {
            let deliveries = session.read().deliveries;
            wait_for_log(session, deliveries, hash.revision).await;
            record_hash(cx, session, hash);
        }

        host.sleep(CHECK_INTERVAL).await;
    }
}

fn durable(session: &Shared<Session>) -> Head {
    session.read().durable.clone().expect("the run has a segment")
}

fn clock_period(session: &Shared<Session>) -> u64 {
    session.read().buffer.header().clock.number
}

async fn wait_for_period(session: &Shared<Session>, period: u64) {
    let has_period = |head: &Head| head.header.clock.number >= period;
    session.wait(|session| session.durable.as_ref().is_some_and(has_period)).await;
}

async fn reason_for_snapshot(cx: &Context, head: &Head) -> Option<&'static str> {
    let host = cx.host();
    let options = &cx.options;
    let Some(Snapshot { manifest: last, .. }) = cx.schedule.borrow().snapshot.clone() else {
        return Some("the end of the log has no snapshot");
    };
    if options.starts_with_snapshot && cx.status.borrow().snapshots == 0 {
        return Some("it was requested");
    }
    if host.now().since(cx.time_of(&last)) >= options.snapshot_interval {
        return Some("the snapshot interval has passed");
    }
    let replayed = head.header.log_bytes.saturating_sub(last.log_bytes);
    if replayed >= last.bytes.max(options.replay_bytes_min) {
        return Some("the changes outweigh the last snapshot");
    }

    if host.monotonic() < cx.schedule.borrow().metadata_due {
        return None;
    }

    // With a second copy of the users and roles, earlier points stay restorable if their segment is
    // lost. The check stays due until a snapshot has succeeded.
    if head.header.auth_version > Some(last.auth_version()) {
        return Some("users or roles have changed");
    }

    // A recovery takes the place of the old cluster only at a peer URL that its copy knows.
    let peer_urls = read_peer_urls(cx).await;
    if !last.peer_urls.is_empty() && !peer_urls.is_empty() && peer_urls != last.peer_urls {
        return Some("the members have changed");
    }

    cx.schedule.borrow_mut().metadata_due =
        host.monotonic().saturating_add(options.metadata_interval);
    None
}

/// The members' peer URLs. They are empty after an error, which must not prevent a snapshot.
async fn read_peer_urls(cx: &Context) -> Vec<String> {
    cx.source().peer_urls().await.unwrap_or_else(|error| {
        cx.report("cannot list the members", &error.into());
        Vec::new()
    })
}

/// Takes a snapshot, and deletes those that have not grown meanwhile. They may only be slow, so
/// that waits until this one is complete or lacks space: two instances must not undo each other's
/// work for ever.
async fn replace_unfinished(
    cx: &Context,
    session: &Shared<Session>,
    reason: &str,
) -> Result<(), Error> {
    let unfinished = unfinished_snapshots(cx, durable(session).timeline).await;
    let refusals = *cx.space_refusals.read();

    let make_room = pin!(async {
        let full = cx.space_refusals.wait(|count| *count > refusals);
        unless(full, cx.host().sleep(ABANDONED_AFTER)).await;
        delete_abandoned(cx, &unfinished).await;
    });
    match select(pin!(take_snapshot(cx, session, reason)), make_room).await {
        Either::Left((result, _)) => result?,
        Either::Right(((), snapshot)) => snapshot.await?,
    }

    delete_abandoned(cx, &unfinished).await;
    Ok(())
}

async fn take_snapshot(cx: &Context, session: &Shared<Session>, reason: &str) -> Result<(), Error> {
    let host = cx.host();
    host.log(Level::Info, "taking a snapshot", &[("reason", reason)]);

    let anchor = durable(session);
    // No log could follow a snapshot whose anchor is lost. The next segment repairs the log.
    if !ends_an_object(&cx.archive, anchor.timeline, anchor.sequence, &anchor.digest).await? {
        session.update(|session| session.buffer.force_segment());
        let name = Name::Segment(anchor.timeline, anchor.sequence);
        return Err(ObjectError::new(name, Defect::Missing).into());
    }

    // Snapshots with one anchor are ordered by their names, whatever the clock does.
    let previous = cx.schedule.borrow().snapshot.as_ref().map(|snapshot| snapshot.id);
    let previous = previous.filter(|id| id.anchor == anchor.sequence);
    let requested_ms = host.now().0.max(previous.map_or(0, |id| id.requested_ms.saturating_add(1)));
    let id = SnapshotId { anchor: anchor.sequence, requested_ms };

    let peer_urls = read_peer_urls(cx).await;

    // A linearizable read makes the member catch up with the anchor.
    cx.position().await?;
    let (spool, times) = download(cx, session).await?;
    // The stream names no revision, and the member may have been behind or ahead.
    let database = Database::open(&spool)?;
    let revision = database.revision()?;
    let auth_version = database.auth_version()?;
    if revision < anchor.header.last_revision || Some(auth_version) < anchor.header.auth_version {
        cx.cluster.switch_member();
        return Err(Error::Snapshot(format!("its revision {revision} is behind the log")));
    }

    // A forced cluster keeps its ID, and may go on in the same timeline.
    let cluster_id = anchor.header.cluster_id;
    let epoch = database.epoch(cluster_id)?;
    let source = epoch.history().nth(1).filter(|source| source.cluster != Some(cluster_id));
    let is_recovered = source.is_some() && epoch.recovered_sources().next() == source;
    let source = source.cloned().unwrap_or_default();

    replace_timelines(cx, session, &epoch).await?;

    // Read the hash now. After a long upload, its revision may be compacted.
    let hash = read_hash(cx, revision).await;
    let deliveries = session.read().deliveries;
    let chunk_digests = upload(cx, anchor.timeline, id, &spool).await?;

    let manifest = Manifest {
        timeline_id: anchor.header.timeline_id,
        cluster_id,
        revision,
        time_ms: times.wall.0,
        clock_period: times.period,
        steady_ms: times.steady_ms,
        hash,
        anchor_digest: anchor.digest.to_vec().into(),
        log_bytes: anchor.header.log_bytes,
        bytes: spool.len(),
        chunk_digests: chunk_digests.concat().into(),
        auth_enabled: auth_version.is_enabled,
        auth_revision: auth_version.revision,
        peer_urls,
        source_cluster_id: source.cluster.unwrap_or(0),
        source_revision: source.revision,
        is_recovered,
    };

    wait_for_log(session, deliveries, revision).await;
    wait_for_period(session, times.period).await;
    if let Some(hash) = hash {
        record_hash(cx, session, hash);
    }

    let snapshot = Snapshot { timeline: anchor.timeline, id, manifest };
    create_manifest(cx, &snapshot).await?;
    cx.set_snapshot(Some(snapshot));

    // Only the writer of the log deletes older snapshots, and an idle cluster causes no segment.
    cx.schedule.borrow_mut().has_saved_data = true;
    if durable(session).header.writer_id != cx.writer_id {
        session.update(|session| session.buffer.force_segment());
    }
    cx.request_check();

    cx.status.borrow_mut().snapshots += 1;
    cx.schedule.borrow_mut().metadata_due =
        host.monotonic().saturating_add(cx.options.metadata_interval);
    let revision_text = revision.to_string();
    let size = norn_go::format_size(spool.len());
    host.log(Level::Info, "saved a snapshot", &[("revision", &revision_text), ("size", &size)]);
    Ok(())
}

/// Ends the timelines of the clusters that a recovery has replaced. Only a snapshot names those, so
/// this precedes the first manifest.
async fn replace_timelines(
    cx: &Context,
    session: &Shared<Session>,
    epoch: &Epoch,
) -> Result<(), Error> {
    if cx.schedule.borrow().snapshot.is_some() || epoch.recovered_sources().next().is_none() {
        return Ok(());
    }

    let catalog = Catalog::load(&cx.archive).await?;
    let head = durable(session);
    if catalog.timelines.get(&head.timeline).is_none_or(|own| !own.manifests.is_empty()) {
        return Ok(());
    }

    let predecessors = lineage::after_recovery(&catalog, &head, epoch);
    session.update(|session| session.buffer.set_predecessors(predecessors.clone()));

    let has_them = |head: &Head| head.header.predecessors == predecessors;
    session.wait(|session| session.durable.as_ref().is_some_and(has_them)).await;
    Ok(())
}

/// Waits until the log has `revision`, and the watch has delivered more than `deliveries`. A watch
/// that outlives a response proves that the response did not come from a restored cluster. So does
/// the comparison before a watch that was closed for a full buffer is opened again.
async fn wait_for_log(session: &Shared<Session>, deliveries: u64, revision: i64) {
    let has_revision = |head: &Head| head.header.last_revision >= revision;
    session
        .wait(|session| {
            session.deliveries > deliveries && session.durable.as_ref().is_some_and(has_revision)
        })
        .await;
}

/// An instant at which a snapshot's revision had been committed.
#[derive(Default)]
pub(super) struct Times {
    wall: Timestamp,
    period: u64,
    steady_ms: u64,
}

/// Downloads to a file, so that a slow store does not keep the member's snapshot open.
pub(super) async fn download(
    cx: &Context,
    session: &Shared<Session>,
) -> Result<(Spool, Times), Error> {
    let mut spool = Spool::new(cx.host())?;
    let mut checksum = ChecksumVerifier::new();
    let mut stream = cx.cluster.snapshot().await?;
    let mut time = None;
    while let Some(bytes) = stream.next().await? {
        time.get_or_insert_with(|| Times {
            wall: cx.observe_clock(session).time.rounded_up(),
            period: clock_period(session),
            steady_ms: cx.clock.steady_ms(cx.host()),
        });
        checksum.update(&bytes);
        spool.append(&bytes)?;
    }

    checksum.finish()?;
    Ok((spool, time.unwrap_or_default()))
}

async fn unfinished_snapshots(cx: &Context, number: u32) -> Unfinished {
    let catalog = Catalog::load(&cx.archive).await;
    let catalog = catalog.inspect_err(|error| cx.report("cannot list the snapshots", error));
    let timeline = catalog.ok().and_then(|mut catalog| catalog.timelines.remove(&number));
    let Some(Timeline { chunks, manifests, .. }) = timeline else { return Unfinished::new() };
    let unfinished = chunks.into_iter().filter(|(id, _)| !manifests.contains(id));
    unfinished.map(|(id, indexes)| ((number, id), indexes)).collect()
}

/// Deletes the chunks of interrupted snapshots, which could leave no space for a complete one. No
/// restore can use them. If their instance was only slow, [`create_manifest`] finds the loss.
async fn delete_abandoned(cx: &Context, before: &Unfinished) {
    let Some(&(number, _)) = before.keys().next() else { return };
    cx.host().sleep(FINISH_TIME).await;

    let mut abandoned = unfinished_snapshots(cx, number).await;
    abandoned.retain(|snapshot, indexes| before.get(snapshot) == Some(indexes));
    for ((_, id), indexes) in abandoned {
        for index in indexes {
            if let Err(error) = cx.archive.delete(Name::Chunk(number, id, index)).await {
                return cx.report("cannot delete an interrupted snapshot", &error);
            }
        }
    }
}

/// Completes a snapshot, unless another instance has deleted a chunk. Every attempt checks that,
/// because a full store can delay the manifest for long.
async fn create_manifest(cx: &Context, snapshot: &Snapshot) -> Result<(), Error> {
    let name = snapshot.name();
    let object = cx.archive.seal(name, &snapshot.manifest.encode_to_vec());
    let mut backoff = Backoff::up_to(BACKOFF_MAX);
    loop {
        match require_chunks(cx, snapshot).await {
            Ok(()) => match cx.try_create(name, &object).await {
                Some(true) => return Ok(()),
                Some(false) => return Err(name_is_taken(name)),
                None => {}
            },
            Err(error @ Error::Store { .. }) => cx.report("cannot list the snapshots", &error),
            Err(error) => return Err(error),
        }
        backoff.wait(cx.host()).await;
    }
}

async fn require_chunks(cx: &Context, snapshot: &Snapshot) -> Result<(), Error> {
    let name = |(index, _)| Name::Chunk(snapshot.timeline, snapshot.id, index);
    let mut unlisted: BTreeSet<Name> = snapshot.manifest.chunks().map(name).collect();
    let mut visit = |text: &str| {
        if let Some(name) = Name::parse(text) {
            unlisted.remove(&name);
        }
    };
    cx.archive.list(&mut visit).await?;

    // A listing may miss a new object.
    for name in unlisted {
        cx.archive.read_existing(name).await?;
    }
    Ok(())
}

async fn upload(
    cx: &Context,
    timeline: u32,
    id: SnapshotId,
    spool: &Spool,
) -> Result<Vec<Digest>, Error> {
    let chunk_bytes = cx.options.chunk_bytes;
    let offsets = (0..spool.len()).step_by(chunk_bytes).zip(0..);
    let uploads = stream::iter(offsets).map(|(offset, index)| async move {
        create(cx, Name::Chunk(timeline, id, index), &spool.read(offset, chunk_bytes)?).await
    });

    let mut uploads = pin!(uploads.buffered(UPLOADS_MAX));
    let mut digests = Vec::new();
    while let Some(digest) = uploads.next().await {
        digests.push(digest?);
    }
    Ok(digests)
}

async fn create(cx: &Context, name: Name, payload: &[u8]) -> Result<Digest, Error> {
    let object = cx.archive.seal(name, payload);
    if cx.create(name, &object).await { Ok(digest_of(&object)) } else { Err(name_is_taken(name)) }
}

fn name_is_taken(name: Name) -> Error {
    Error::Store {
        operation: format!("create {name}"),
        source: io::ErrorKind::AlreadyExists.into(),
    }
}

/// `None`: the request failed, and is due again soon.
async fn read_hash(cx: &Context, revision: i64) -> Option<RecordedHash> {
    // If the session ends before the hash is recorded, the next one records one.
    cx.schedule.borrow_mut().hash_due = Duration::ZERO;
    match cx.cluster.hash_kv(revision).await {
        Ok(now) => {
            Some(RecordedHash { revision, compact_revision: now.compact_revision, hash: now.hash })
        }
        Err(error) => {
            if error != ClusterError::Compacted {
                cx.report("cannot read the cluster's hash", &error.into());
            }
            let pause = cx.options.hash_interval.min(RETRY_MAX);
            cx.schedule.borrow_mut().hash_due = cx.host().monotonic().saturating_add(pause);
            None
        }
    }
}

fn record_hash(cx: &Context, session: &Shared<Session>, hash: RecordedHash) {
    session.update(|session| session.buffer.set_hash(hash));
    let due = cx.host().monotonic().saturating_add(cx.options.hash_interval);
    cx.schedule.borrow_mut().hash_due = due;
}
