//! Reading a range of keys at a revision.

use bytes::Bytes;
use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::count_deltas::KeyCountDeltas;
use crate::history::KeyMeta;
use crate::key_value::FIELD_BYTES_USUAL;
use crate::leases::RevisionLeases;
use crate::{Error, KeyIndex, KeyRange, KeyValue, Revision};

/// The sort direction of a range request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortOrder {
    /// No explicit order. With a target other than the key, the keys within the limit are sorted
    /// ascending.
    #[default]
    None,
    /// Lowest first.
    Ascend,
    /// Highest first.
    Descend,
}

/// The field by which a range is sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The create revision.
    Create,
    /// The mod revision.
    Mod,
    /// The value.
    Value,
}

/// Inclusive bounds on a revision. 0 means unbounded; any other value, even a negative one, is a
/// bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// The lower bound, or 0.
    pub min: i64,
    /// The upper bound, or 0.
    pub max: i64,
}

impl Bounds {
    fn is_set(self) -> bool {
        self.min != 0 || self.max != 0
    }

    fn allows(self, revision: i64) -> bool {
        (self.min == 0 || revision >= self.min) && (self.max == 0 || revision <= self.max)
    }
}

/// A range read, as etcd's `RangeRequest`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RangeRequest {
    /// The keys to read.
    pub range: KeyRange,
    /// Revision to read. 0 or below: the current one.
    pub revision: i64,
    /// Maximum number of keys to return. 0 or below: no limit.
    pub limit: i64,
    /// The sort direction.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Omit the values. Unlike etcd 3.7, the response keeps the leases.
    pub keys_only: bool,
    /// Return only the count.
    pub count_only: bool,
    /// Filter on the mod revision.
    pub mod_revision: Bounds,
    /// Filter on the create revision.
    pub create_revision: Bounds,
}

impl RangeRequest {
    /// A request for all keys in `range` at the current revision.
    pub fn for_range(range: KeyRange) -> RangeRequest {
        RangeRequest {
            range,
            revision: 0,
            limit: 0,
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            keys_only: false,
            count_only: false,
            mod_revision: Bounds::default(),
            create_revision: Bounds::default(),
        }
    }

    /// Whether the bounds allow this version of a key.
    pub(crate) fn allows(&self, meta: KeyMeta) -> bool {
        self.mod_revision.allows(meta.modified.main) && self.create_revision.allows(meta.created)
    }

    /// Whether bounds may leave out some keys of the range.
    pub(crate) fn has_bounds(&self) -> bool {
        self.mod_revision.is_set() || self.create_revision.is_set()
    }
}

/// The result of a range read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// Encoded `KeyValue`s, as stored.
    pub kvs: Vec<Bytes>,
    /// Whether more keys matched than the limit allowed.
    pub more: bool,
    /// Number of keys in the range, regardless of limit and filters.
    pub count: i64,
    /// The store's current revision, even if an older one was read.
    pub revision: i64,
}

/// The state that a read sees: an index, its newest revision, and a way to get values.
pub(crate) struct View<'a, F> {
    pub(crate) index: &'a KeyIndex,
    pub(crate) leases: &'a RevisionLeases,
    pub(crate) count_deltas: &'a KeyCountDeltas,
    pub(crate) current: i64,
    pub(crate) compacted: i64,
    /// `fetch(revisions, out)` appends the encoded `KeyValue` of each revision to `out`. The
    /// revisions must still be stored.
    pub(crate) fetch: F,
}

/// A key that is part of the response.
#[derive(Clone, Debug)]
pub(crate) struct MatchedKey {
    pub(crate) meta: KeyMeta,
    /// The key bytes for `keys_only`, which reads no values; or the value, if the range is sorted
    /// by value.
    pub(crate) bytes: Bytes,
}

impl<F, E> View<'_, F>
where
    F: Fn(&[Revision], &mut Vec<Bytes>) -> Result<(), E>,
{
    /// The main revision at which a request with `revision` reads. 0 or below means the current
    /// one. Fails for a future or compacted revision.
    pub(crate) fn read_revision(&self, revision: i64) -> Result<i64, Error<E>> {
        if revision > self.current {
            return Err(Error::Future);
        }

        let main = if revision <= 0 { self.current } else { revision };
        if main < self.compacted {
            sometimes!("a range reads a revision that is compacted");
            return Err(Error::Compacted);
        }
        Ok(main)
    }

    /// Number of keys in the range at a main revision, if it is known without walking the index.
    pub(crate) fn count(&self, range: &KeyRange, main: i64) -> Option<usize> {
        let growth = self.count_deltas.delta_since(range, main)?;
        let now = self.index.count_live(range) as i64;

        usize::try_from(now - growth).ok()
    }

    /// Appends the stored records of the keys to `out`.
    pub(crate) fn fetch(&self, found: &[MatchedKey], out: &mut Vec<Bytes>) -> Result<(), Error<E>> {
        out.reserve(found.len());
        let before = out.len();

        let result = match found {
            // A single key needs no allocation.
            [one] => (self.fetch)(&[one.meta.modified], out),
            _ => {
                let revisions: Vec<Revision> =
                    found.iter().map(|item| item.meta.modified).collect();
                (self.fetch)(&revisions, out)
            }
        };
        result.map_err(Error::Values)?;

        assert_eq!(out.len() - before, found.len(), "records read and revisions requested");
        Ok(())
    }

    /// Appends the encoded `KeyValue`s that the response has for the keys to `out`. They were found
    /// at the revision `main`.
    pub(crate) fn encode(
        &self,
        request: &RangeRequest,
        main: i64,
        found: &[MatchedKey],
        out: &mut Vec<Bytes>,
    ) -> Result<(), Error<E>> {
        if !request.keys_only {
            return self.fetch(found, out);
        }

        // A sort by value has replaced the keys' bytes, and only the records have the leases from
        // before a restart.
        if request.sort_target == SortTarget::Value || !self.leases.is_complete_at(main) {
            let mut records = Vec::new();
            self.fetch(found, &mut records)?;
            for record in &records {
                let kv = KeyValue::decode(record).map_err(Error::Corrupt)?;
                out.push(KeyValue { value: Bytes::new(), ..kv }.encode());
            }
            return Ok(());
        }

        // All other fields are in memory, so no record is read. The keys share one allocation.
        let bytes = found.iter().map(|item| item.bytes.len() + FIELD_BYTES_USUAL).sum();
        let mut encoded = Vec::with_capacity(bytes);
        let mut lengths = Vec::with_capacity(found.len());
        let mut kv = KeyValue::default();

        for MatchedKey { meta, bytes: key } in found {
            kv.create_revision = meta.created;
            kv.mod_revision = meta.modified.main;
            kv.version = meta.version;
            kv.lease = self.leases.lease_of(meta.modified);

            let start = encoded.len();
            kv.encode_with_key(key, &mut encoded);
            lengths.push(encoded.len() - start);
        }

        let mut encoded = Bytes::from(encoded);
        out.extend(lengths.into_iter().map(|len| encoded.split_to(len)));
        Ok(())
    }
}
