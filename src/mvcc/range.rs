//! Reading a range of keys at a revision.

use bytes::Bytes;

use crate::births::Births;
use crate::history::KeyAt;
use crate::{Error, KeyIndex, KeyRange, KeyValue, Revision};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    #[default]
    None,
    Ascend,
    Descend,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    #[default]
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// Inclusive limits on a revision; 0 is no limit, anything else (negative too) is one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    pub min: i64,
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

#[derive(Clone, Debug)]
pub struct RangeRequest {
    pub range: KeyRange,
    /// Revision to read. 0 or below: the current one.
    pub revision: i64,
    /// Most keys to return; 0 or below: all.
    pub limit: i64,
    pub sort_order: SortOrder,
    pub sort_target: SortTarget,
    pub keys_only: bool,
    pub count_only: bool,
    pub mod_revision: Bounds,
    pub create_revision: Bounds,
}

impl RangeRequest {
    /// A request for everything in `range`, now.
    pub fn all_of(range: KeyRange) -> RangeRequest {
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
    pub(crate) fn allows(&self, at: KeyAt) -> bool {
        self.mod_revision.allows(at.modified.main) && self.create_revision.allows(at.created)
    }

    /// Whether bounds may leave out some keys of the range.
    pub(crate) fn has_bounds(&self) -> bool {
        self.mod_revision.is_set() || self.create_revision.is_set()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// Encoded `KeyValue`s, as stored.
    pub kvs: Vec<Bytes>,
    /// Whether more keys matched than the limit let through.
    pub more: bool,
    /// Number of keys in the range, whatever limit and filters say.
    pub count: i64,
    /// The newest revision of the view that was read, also when an older one was asked for.
    pub revision: i64,
}

/// The state that a read sees: an index, its newest revision, and a way to get values.
pub(crate) struct View<'a, F> {
    pub(crate) index: &'a KeyIndex,
    pub(crate) births: &'a Births,
    pub(crate) current: i64,
    pub(crate) compacted: i64,
    /// Appends the encoded `KeyValue`s of kept revisions.
    pub(crate) fetch: F,
}

/// A key of the answer.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) at: KeyAt,
    /// The key, but only for `keys_only`, which does not read values. The value, if it decides the
    /// order.
    pub(crate) text: Bytes,
}

impl<F, E> View<'_, F>
where
    F: Fn(&[Revision], &mut Vec<Bytes>) -> Result<(), E>,
{
    /// The main revision at which a request with `revision` reads.
    pub(crate) fn read_revision(&self, revision: i64) -> Result<i64, Error<E>> {
        if revision > self.current {
            return Err(Error::Future);
        }
        let main = if revision <= 0 { self.current } else { revision };
        if main < self.compacted {
            return Err(Error::Compacted);
        }
        Ok(main)
    }

    /// Number of keys of the range that exist at a main revision, if it is known without a walk.
    pub(crate) fn count(&self, range: &KeyRange, main: i64) -> Option<usize> {
        let growth = self.births.growth(range, main)?;
        let now = self.index.count_live(range) as i64;
        usize::try_from(now - growth).ok()
    }

    pub(crate) fn fetch(&self, found: &[Found], out: &mut Vec<Bytes>) -> Result<(), Error<E>> {
        out.reserve(found.len());
        let before = out.len();
        let result = match found {
            [one] => (self.fetch)(&[one.at.modified], out),
            _ => {
                let revisions: Vec<Revision> = found.iter().map(|item| item.at.modified).collect();
                (self.fetch)(&revisions, out)
            }
        };
        result.map_err(Error::Values)?;
        assert_eq!(out.len() - before, found.len(), "records read and revisions asked for");
        Ok(())
    }

    pub(crate) fn encode(
        &self,
        request: &RangeRequest,
        found: &[Found],
        out: &mut Vec<Bytes>,
    ) -> Result<(), Error<E>> {
        if !request.keys_only {
            return self.fetch(found, out);
        }
        if request.sort_target == SortTarget::Value {
            // This is the only keys-only read for which etcd reads the records, so its answer has
            // the leases.
            let mut records = Vec::new();
            self.fetch(found, &mut records)?;
            for record in &records {
                let kv = KeyValue::decode(record).map_err(Error::Damaged)?;
                out.push(KeyValue { value: Bytes::new(), ..kv }.encode());
            }
            return Ok(());
        }
        out.extend(found.iter().map(|item| {
            let kv = KeyValue {
                key: item.text.clone(),
                create_revision: item.at.created,
                mod_revision: item.at.modified.main,
                version: item.at.version,
                ..KeyValue::default()
            };
            kv.encode()
        }));
        Ok(())
    }
}

norn_words::variants! { SortOrder:
    0 None;
    1 Ascend;
    2 Descend;
}
norn_words::variants! { SortTarget:
    0 Key;
    1 Version;
    2 Create;
    3 Mod;
    4 Value;
}
norn_words::fields! { Bounds { min, max } }
norn_words::fields! { RangeRequest {
    range, revision, limit, sort_order, sort_target, keys_only, count_only, mod_revision,
    create_revision,
} }
