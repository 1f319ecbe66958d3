//! Typed access to the objects of an archive.

use std::io;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};

use crate::error::{Error, ObjectError};
use crate::format::{self, Defect, Digest, Key, Manifest, NONCE_BYTES, Name, Segment, SnapshotId};
use crate::ports::{Host, ObjectStore};

/// Concurrent downloads. They hide the latency of small segments, and hold about 150 MiB if all
/// segments are full.
const DOWNLOADS_MAX: usize = 16;

/// A backup in an object store.
pub struct Archive {
    store: Rc<dyn ObjectStore>,
    pub(crate) host: Rc<dyn Host>,
    key: Option<Key>,
}

/// A snapshot whose manifest has been read.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub timeline: u32,
    pub id: SnapshotId,
    pub manifest: Manifest,
}

impl Snapshot {
    pub fn name(&self) -> Name {
        Name::Manifest(self.timeline, self.id)
    }
}

impl Archive {
    /// Creates a handle without accessing the store. With a key, all objects are encrypted.
    pub fn new(store: Rc<dyn ObjectStore>, host: Rc<dyn Host>, key: Option<Key>) -> Archive {
        Archive { store, host, key }
    }

    pub(crate) fn seal(&self, name: Name, payload: &[u8]) -> Bytes {
        let mut nonce = [0; NONCE_BYTES];
        self.host.random(&mut nonce);
        format::seal(name, payload, self.key.as_ref(), nonce)
    }

    /// Returns `false` if the name is taken.
    pub(crate) async fn create(&self, name: Name, object: Bytes) -> Result<bool, Error> {
        let created = self.store.create(&name.to_string(), object).await;
        created.map_err(|source| store_error("create", name, source))
    }

    pub(crate) async fn delete(&self, name: Name) -> Result<(), Error> {
        let deleted = self.store.delete(&name.to_string()).await;
        deleted.map_err(|source| store_error("delete", name, source))
    }

    pub(crate) async fn list(&self, visit: &mut dyn FnMut(&str)) -> Result<(), Error> {
        let listed = self.store.list(visit).await;
        listed.map_err(|source| Error::Store { operation: "list the backup".to_owned(), source })
    }

    /// Reads an object without checking it. `None`: it does not exist.
    pub(crate) async fn read_sealed(&self, name: Name) -> Result<Option<Bytes>, Error> {
        self.store.read(&name.to_string()).await.map_err(|source| store_error("read", name, source))
    }

    async fn read<T>(
        &self,
        name: Name,
        parse: fn(Bytes) -> Result<T, Defect>,
    ) -> Result<(T, Digest), Error> {
        let unusable = |defect| ObjectError::new(name, defect);
        let object = self.read_sealed(name).await?.ok_or_else(|| unusable(Defect::Missing))?;
        let payload = format::open(name, &object, self.key.as_ref()).and_then(parse);
        Ok((payload.map_err(unusable)?, format::digest_of(&object)))
    }

    pub(crate) async fn read_manifest(&self, name: Name) -> Result<Manifest, Error> {
        Ok(self.read(name, Manifest::parse).await?.0)
    }

    pub(crate) async fn read_segment(
        &self,
        timeline: u32,
        sequence: u64,
    ) -> Result<(Segment, Digest), Error> {
        self.read(Name::Segment(timeline, sequence), Segment::parse).await
    }

    /// Reads segments in order, with read-ahead.
    pub(crate) fn read_segments<'a>(
        &'a self,
        timeline: u32,
        sequences: impl Iterator<Item = u64> + 'a,
    ) -> impl Stream<Item = (u64, Result<(Segment, Digest), Error>)> + 'a {
        let read =
            move |sequence| async move { (sequence, self.read_segment(timeline, sequence).await) };
        stream::iter(sequences).map(read).buffered(DOWNLOADS_MAX)
    }

    /// Reads the chunks of a snapshot in order, with read-ahead.
    pub(crate) fn read_chunks<'a>(
        &'a self,
        snapshot: &'a Snapshot,
    ) -> impl Stream<Item = Result<Bytes, Error>> + 'a {
        let read = move |(index, expected): (u32, &'a [u8])| async move {
            let name = Name::Chunk(snapshot.timeline, snapshot.id, index);
            let (payload, digest) = self.read(name, Ok).await?;
            if digest != expected {
                let defect = Defect::Foreign("the snapshot's manifest lists another chunk");
                return Err(ObjectError::new(name, defect).into());
            }
            Ok(payload)
        };
        stream::iter(snapshot.manifest.chunks()).map(read).buffered(DOWNLOADS_MAX)
    }
}

fn store_error(verb: &str, name: Name, source: io::Error) -> Error {
    Error::Store { operation: format!("{verb} {name}"), source }
}
