//! The background work of a compaction: it removes revisions, and computes etcd's hash.
//!
//! That hash covers the records up to the previous compaction that this one keeps, followed by all
//! records since then. So it is computed in two parts:
//!
//! ```text
//!   revisions   ...........previous..........main
//!   step 1                         [ hash all   ]   before any of them is removed
//!   step 2      [ remove                        ]   visits only keys with older revisions
//!   step 3      [ hash what is left]                reads only around removed records
//! ```
//!
//! No step reads what has not changed since the previous compaction.

use norn_knobs::sometimes;
use serde::{Deserialize, Serialize};

use crate::digest::Digest;
use crate::digest_cache::{DigestCache, Records};
use crate::hash::{HASH_PREFIX, HashScan, KvHash, keeps_any};
use crate::history::TombstonePolicy;
use crate::leases::RevisionLeases;
use crate::{Error, KeyIndex, Revision, Values};

/// The compacted revision of a store that was never compacted.
pub(crate) const NEVER_COMPACTED: i64 = -1;

/// An accepted compaction that is not complete.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Compaction {
    pub(crate) main: i64,
    /// The revision of the compaction before this one.
    previous: i64,
    stage: Stage,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Stage {
    Accepted,
    /// The compaction was found at startup. Its hash is lost, because some of its records may be
    /// gone.
    Restored {
        was_finished: bool,
    },
    /// A compaction that keeps nothing hashes all records, as in etcd, and then removes them all.
    HashingAll(HashScan),
    /// Step 1 of the module's diagram.
    HashingNew,
    /// Step 2.
    Removing {
        next_key: Option<Vec<u8>>,
        /// The result of step 1, if step 3 is to follow.
        new_records: Option<Digest>,
    },
    /// Step 3.
    HashingKept {
        new_records: Digest,
    },
}

/// The parts of the store that a compaction changes.
pub(crate) struct Target<'a> {
    pub(crate) index: &'a mut KeyIndex,
    pub(crate) digests: &'a mut DigestCache,
    pub(crate) leases: &'a mut RevisionLeases,
    /// See `Store::purged`.
    pub(crate) purged: &'a mut i64,
}

/// What a step has achieved.
#[derive(Default)]
pub(crate) struct StepOutcome {
    pub(crate) hash: Option<KvHash>,
    pub(crate) is_finished: bool,
}

impl Compaction {
    pub(crate) fn new(main: i64, previous: i64) -> Compaction {
        Compaction { main, previous, stage: Stage::Accepted }
    }

    pub(crate) fn restored(main: i64, was_finished: bool) -> Compaction {
        Compaction { main, previous: NEVER_COMPACTED, stage: Stage::Restored { was_finished } }
    }

    /// Whether the compaction had finished before the restart, and has not taken a step since.
    pub(crate) fn had_finished(&self) -> bool {
        matches!(self.stage, Stage::Restored { was_finished: true })
    }

    /// Advances by about `records_max` revisions or keys. Each removed revision is passed to
    /// `dead`. A step that fails can be repeated.
    pub(crate) fn step<V: Values>(
        &mut self,
        target: &mut Target<'_>,
        values: &V,
        records_max: usize,
        dead: &mut dyn FnMut(Revision),
    ) -> Result<StepOutcome, Error<V::Error>> {
        self.begin(target);

        let mut outcome = StepOutcome::default();
        match &mut self.stage {
            Stage::HashingAll(scan) => {
                outcome.hash = scan.step(target.index, values, records_max)?;
                if outcome.hash.is_some() {
                    self.stage = Stage::Removing { next_key: None, new_records: None };
                }
            }
            Stage::HashingNew => {
                if target.refresh_digests_after(self.previous, values, records_max)? {
                    let new_records = Some(target.digests.digest_after(self.previous));
                    self.stage = Stage::Removing { next_key: None, new_records };
                }
            }
            Stage::Removing { next_key, new_records } => {
                *next_key = target.remove(self.main, next_key.as_deref(), records_max, dead);
                if next_key.is_none() {
                    match *new_records {
                        Some(new_records) => self.stage = Stage::HashingKept { new_records },
                        None => outcome.is_finished = true,
                    }
                }
            }
            Stage::HashingKept { .. } => {}
            Stage::Accepted | Stage::Restored { .. } => {
                unreachable!("`begin` has left these stages")
            }
        }

        // The kept records are hashed right after the last removal, so that a small compaction
        // takes only two calls. `NEVER_COMPACTED` is below all revisions, so it selects every stale
        // digest.
        if let Stage::HashingKept { new_records } = self.stage
            && target.refresh_digests_after(NEVER_COMPACTED, values, records_max)?
        {
            outcome.hash = Some(self.hash(target.digests, new_records));
            outcome.is_finished = true;
            target.digests.merge_groups();
        }

        Ok(outcome)
    }

    /// Enters the first working stage, which depends on what earlier compactions have left. A newly
    /// accepted compaction also extends the digests to its revision. Later calls do nothing.
    fn begin(&mut self, target: &mut Target<'_>) {
        match self.stage {
            Stage::Accepted => {
                target.digests.extend_to(self.main);

                let policy = TombstonePolicy::Kept;
                self.stage = if keeps_any(target.index, self.main, policy) {
                    Stage::HashingNew
                } else {
                    sometimes!("a compaction keeps no revision");
                    Stage::HashingAll(HashScan::new(self.main, self.previous, policy))
                };
            }
            Stage::Restored { .. } => {
                self.stage = Stage::Removing { next_key: None, new_records: None };
            }
            _ => {}
        }
    }

    /// Combines the records that remain up to the previous compaction with `new_records`, the
    /// digest of all records between the two compactions.
    fn hash(&self, digests: &DigestCache, new_records: Digest) -> KvHash {
        let kept_records = digests.digest_up_to(self.previous);
        let all = Digest::of(HASH_PREFIX).concat(kept_records).concat(new_records);

        KvHash { hash: all.crc(), compact_revision: self.previous, hash_revision: self.main }
    }
}

impl Target<'_> {
    /// Compacts the index from the key `from` on. Returns the key to continue at, if any. Also
    /// raises `purged`, and marks the digest of each removed revision as stale before passing the
    /// revision to `dead`.
    pub(crate) fn remove(
        &mut self,
        main: i64,
        from: Option<&[u8]>,
        records_max: usize,
        dead: &mut dyn FnMut(Revision),
    ) -> Option<Vec<u8>> {
        *self.purged = main.max(*self.purged);

        self.index.compact(main, from, records_max, &mut |revision| {
            self.digests.invalidate(revision);
            self.leases.remove(revision);
            dead(revision);
        })
    }

    /// Recomputes stale digests after `main`, from about `records_max` records. Returns whether all
    /// of those digests are now current.
    fn refresh_digests_after<V: Values>(
        &mut self,
        main: i64,
        values: &V,
        records_max: usize,
    ) -> Result<bool, Error<V::Error>> {
        let records = Records { values, index: self.index, removed_up_to: *self.purged };

        self.digests.refresh_after(main, &records, records_max)
    }
}
