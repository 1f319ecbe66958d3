//! Typed access to the objects of an archive.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use crate::error::{Error, ObjectError};
use crate::format::{
    self, Defect, Digest, Key, Manifest, NONCE_BYTES, Name, Pack, Segment, SnapshotId,
};
use crate::point::{Point, Timestamp};
use crate::ports::{Host, Level, ObjectStore};
use crate::snapshot_file::Spool;
use crate::sync::Backoff;

/// Concurrent downloads. They hide the latency of small segments, and hold about 150 MiB if all
/// segments are full.
pub(crate) const DOWNLOADS_MAX: usize = 16;
/// Chunks are large, so a few fill a fast link. More would starve each other on a slow one.
const CHUNK_DOWNLOADS_MAX: usize = 6;
/// How long an operation is retried after its first failure. It outlasts throttling and the restart
/// of a store, and still reports a wrong endpoint to an operator who waits.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// An operation gets this many attempts anyway. On a slow link, a single one outlasts that time.
const ATTEMPTS_MIN: u32 = 4;
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// An object is unreadable after this many further failures, each followed by a successful read of
/// another object. A store that fails at random hardly ever alternates so often.
const CONTROL_READS: u32 = 4;
/// Manifests, and as many segments, that are kept for those reads. One may be unreadable too.
const CONTROLS_MAX: usize = 2;
/// Maximum number of unreadable objects that are remembered. Others get their retries again.
const UNREADABLE_MAX: usize = 1000;
/// For this long, an unreadable object is not requested again. Every pass of a follower would wait
/// for its retries.
const UNREADABLE_TIME: Duration = Duration::from_secs(300);

/// The objects that were found unreadable, each with that time and the store's error.
type Unreadable = BTreeMap<Name, (Duration, String)>;

/// A backup in an object store.
pub struct Archive {
    store: Rc<dyn ObjectStore>,
    pub(crate) host: Rc<dyn Host>,
    key: Option<Key>,
    pub(crate) retry_time: Duration,
    /// Whether the store accepts a conditional write. `None`: no write has succeeded yet.
    accepts_conditions: Cell<Option<bool>>,
    /// Objects of the last listing, whose reads tell an outage from one unreadable object.
    controls: RefCell<Vec<Name>>,
    unreadable: RefCell<Unreadable>,
}

/// A snapshot whose manifest has been read.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub timeline: u32,
    pub id: SnapshotId,
    pub manifest: Manifest,
}

impl Snapshot {
    pub(crate) fn name(&self) -> Name {
        Name::Manifest(self.timeline, self.id)
    }

    pub(crate) fn point(&self) -> Point {
        Point { revision: self.manifest.revision, time: Timestamp(self.manifest.time_ms) }
    }
}

impl Archive {
    /// Creates a handle without accessing the store. With a key, all objects are encrypted.
    pub fn new(store: Rc<dyn ObjectStore>, host: Rc<dyn Host>, key: Option<Key>) -> Archive {
        Archive {
            store,
            host,
            key,
            retry_time: RETRY_TIME,
            accepts_conditions: Cell::new(None),
            controls: RefCell::default(),
            unreadable: RefCell::default(),
        }
    }

    pub(crate) fn seal(&self, name: Name, payload: &[u8]) -> Bytes {
        let mut nonce = [0; NONCE_BYTES];
        self.host.random(&mut nonce);
        format::seal(name, payload, self.key.as_ref(), nonce)
    }

    /// Makes one attempt. Returns `false` if the name is taken, and the store can tell.
    pub(crate) async fn create(&self, name: Name, object: Bytes) -> Result<bool, Error> {
        let text = name.to_string();
        let failed = |source| Error::Store { operation: format!("create {name}"), source };
        let accepts = self.accepts_conditions.get();
        if accepts != Some(false) {
            match self.store.create(&text, object.clone()).await {
                // One odd error must not turn off the protection against a second writer.
                Err(error) if error.kind() == ErrorKind::Unsupported && accepts.is_none() => {}
                other => {
                    let is_created = other.map_err(failed)?;
                    // A file system finds a name taken before it rejects the condition.
                    if is_created {
                        self.accepts_conditions.set(Some(true));
                    }
                    return Ok(is_created);
                }
            }
        }

        self.store.overwrite(&text, object).await.map_err(failed)?;
        // Only this success shows that the condition was the cause.
        self.accepts_conditions.set(Some(false));
        Ok(true)
    }

    /// Repeats an idempotent operation while its failures are transient.
    async fn retry<T>(
        &self,
        verb: &str,
        object: &str,
        mut attempt: impl AsyncFnMut() -> io::Result<T>,
    ) -> Result<T, Error> {
        let mut backoff = Backoff::up_to(BACKOFF_MAX);
        let mut first_failure = None;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let source = match attempt().await {
                Ok(result) => return Ok(result),
                Err(source) => source,
            };

            let is_transient =
                matches!(source.kind(), ErrorKind::TimedOut | ErrorKind::Interrupted);
            let error = Error::Store { operation: format!("{verb} {object}"), source };
            let now = self.host.monotonic();
            let is_late = now - first_failure.unwrap_or(now) >= self.retry_time;
            if !is_transient || (is_late && attempts >= ATTEMPTS_MIN) {
                return Err(error);
            }

            if first_failure.is_none() {
                first_failure = Some(now);
                let message = "a request to the store failed, and is retried";
                self.host.log(Level::Warning, message, &[("error", &error.to_string())]);
            }
            backoff.wait(&*self.host).await;
        }
    }

    /// Deletes an object. One that can be neither deleted nor read stays: no reader can use it,
    /// and it must not keep the objects after it from being deleted.
    pub(crate) async fn delete(&self, name: Name) -> Result<(), Error> {
        let text = name.to_string();
        let Err(error) = self.retry("delete", &text, async || self.store.delete(&text).await).await
        else {
            self.unreadable.borrow_mut().remove(&name);
            return Ok(());
        };

        if !matches!(self.read_sealed(name).await, Err(Error::Object(_))) {
            return Err(error);
        }
        let message = "an unreadable object cannot be deleted: remove it from the target";
        self.host.log(Level::Warning, message, &[("error", &error.to_string())]);
        Ok(())
    }

    /// Lists all objects. A name may be visited more than once.
    pub(crate) async fn list(&self, visit: &mut dyn FnMut(&str)) -> Result<(), Error> {
        let mut manifests = BTreeSet::new();
        let mut segments = BTreeSet::new();
        let mut visit = |text: &str| {
            visit(text);
            let (newest, name) = match Name::parse(text) {
                Some(name @ Name::Manifest(..)) => (&mut manifests, name),
                Some(name @ Name::Segment(..)) => (&mut segments, name),
                _ => return,
            };
            newest.insert(name);
            if newest.len() > CONTROLS_MAX {
                newest.pop_first();
            }
        };

        self.retry("list", "the backup", async || self.store.list(&mut visit).await).await?;
        self.controls.replace(manifests.into_iter().chain(segments).collect());
        Ok(())
    }

    /// Reads an object without checking it. `None`: it does not exist.
    ///
    /// # Errors
    /// [`Error::Object`] if only this object is unreadable, and otherwise [`Error::Store`].
    pub(crate) async fn read_sealed(&self, name: Name) -> Result<Option<Bytes>, Error> {
        let unreadable = |cause| Err(ObjectError::new(name, Defect::Unreadable(cause)).into());
        if let Some((_, cause)) = self.unreadable().get(&name) {
            return unreadable(cause.clone());
        }

        let text = name.to_string();
        let error = match self.retry("read", &text, async || self.store.read(&text).await).await {
            Err(error) => error,
            read => return read,
        };

        // The error does not tell the cause: MinIO reports both corruption and overload as 503.
        let mut cause = String::new();
        for _ in 0..CONTROL_READS {
            cause = match self.store.read(&text).await {
                Ok(object) => return Ok(object),
                Err(cause) => cause.to_string(),
            };
            if !self.serves_other_than(name).await {
                return Err(error);
            }
        }

        if self.unreadable().len() < UNREADABLE_MAX {
            self.unreadable().insert(name, (self.host.monotonic(), cause.clone()));
        }
        unreadable(cause)
    }

    /// The objects that were recently found unreadable.
    pub(crate) fn unreadable(&self) -> RefMut<'_, Unreadable> {
        let mut unreadable = self.unreadable.borrow_mut();
        unreadable.retain(|_, (since, _)| self.host.monotonic() - *since < UNREADABLE_TIME);
        unreadable
    }

    async fn serves_other_than(&self, name: Name) -> bool {
        let mut controls = self.controls.borrow().clone();
        controls.retain(|other| *other != name && !self.unreadable().contains_key(other));
        for control in controls {
            if matches!(self.store.read(&control.to_string()).await, Ok(Some(_))) {
                return true;
            }
        }
        false
    }

    /// Whether a name is taken, even by an object that cannot be read.
    pub(crate) async fn exists(&self, name: Name) -> Result<bool, Error> {
        Ok(self.holds(name, &[]).await?.is_some())
    }

    /// Whether a name holds exactly this object. `None`: the name is free.
    pub(crate) async fn holds(&self, name: Name, object: &[u8]) -> Result<Option<bool>, Error> {
        match self.read_sealed(name).await {
            Err(Error::Object(_)) => Ok(Some(false)),
            other => Ok(other?.map(|existing| existing == object)),
        }
    }

    /// Reads an object that must exist, without checking it.
    pub(crate) async fn read_existing(&self, name: Name) -> Result<Bytes, Error> {
        Ok(self.read_sealed(name).await?.ok_or(ObjectError::new(name, Defect::Missing))?)
    }

    /// Checks and parses an object.
    pub(crate) fn open<T>(
        &self,
        name: Name,
        object: &[u8],
        parse: fn(Bytes) -> Result<T, Defect>,
    ) -> Result<(T, Digest), Error> {
        let payload = format::open(name, object, self.key.as_ref()).and_then(parse);
        Ok((payload.map_err(|defect| ObjectError::new(name, defect))?, format::digest_of(object)))
    }

    async fn read<T>(
        &self,
        name: Name,
        parse: fn(Bytes) -> Result<T, Defect>,
    ) -> Result<(T, Digest), Error> {
        self.open(name, &self.read_existing(name).await?, parse)
    }

    pub(crate) async fn read_manifest(&self, name: Name) -> Result<Manifest, Error> {
        Ok(self.read(name, Manifest::parse).await?.0)
    }

    pub(crate) async fn read_pack(&self, name: Name) -> Result<Pack, Error> {
        Ok(self.read(name, Pack::parse).await?.0)
    }

    /// Reads a segment that is not merged yet.
    pub(crate) async fn read_segment(
        &self,
        timeline: u32,
        sequence: u64,
    ) -> Result<(Segment, Digest), Error> {
        self.read(Name::Segment(timeline, sequence), Segment::parse).await
    }

    /// Reads a chunk, given its index and the checksum that the manifest has for it.
    pub(crate) async fn read_chunk(
        &self,
        snapshot: &Snapshot,
        index: u32,
        expected: &[u8],
    ) -> Result<Bytes, Error> {
        let name = Name::Chunk(snapshot.timeline, snapshot.id, index);
        let (payload, digest) = self.read(name, Ok).await?;
        if digest != expected {
            let defect = Defect::Foreign("the snapshot's manifest lists another chunk");
            return Err(ObjectError::new(name, defect).into());
        }
        Ok(payload)
    }

    /// Reads the chunks of a snapshot in order, with read-ahead.
    pub(crate) fn read_chunks<'a>(
        &'a self,
        snapshot: &'a Snapshot,
    ) -> impl Stream<Item = Result<Bytes, Error>> + 'a {
        let reads = stream::iter(snapshot.manifest.chunks())
            .map(|(index, checksum)| self.read_chunk(snapshot, index, checksum));
        reads.buffered(CHUNK_DOWNLOADS_MAX)
    }

    /// Reads a snapshot into a temporary file.
    pub(crate) async fn download(&self, snapshot: &Snapshot) -> Result<Spool, Error> {
        let mut spool = Spool::new(&*self.host)?;
        let mut chunks = pin!(self.read_chunks(snapshot));
        while let Some(chunk) = chunks.next().await {
            spool.append(&chunk?)?;
            self.host.progress("reading the snapshot", spool.len(), snapshot.manifest.bytes);
        }
        Ok(spool)
    }
}
