//! A naive model of the store, which is a list of every change searched linearly, paired with a
//! real store. The `mvcc_ops` fuzz body uses it too.

// Each crate that includes this module uses a part of it.
#![allow(dead_code, unreachable_pub)]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use norn_mvcc::{
    Bounds, Change, CompactProgress, DeleteRequest, Error, Event, KeyRange, KeyValue, Op,
    PutRequest, RangeRequest, RangeResult, RangeScan, Revision, SortOrder, SortTarget, Store,
    TxnRequest, Values, events_between,
};

/// Records by revision, as the log would hold them.
#[derive(Default)]
pub struct MemoryLog(pub BTreeMap<Revision, (bool, Bytes)>);

impl Values for MemoryLog {
    type Error = String;

    fn read(&self, revision: Revision) -> Result<Bytes, String> {
        match self.0.get(&revision) {
            Some((_, record)) => Ok(record.clone()),
            None => Err(format!("{revision} is not kept")),
        }
    }

    fn scan(
        &self,
        from: Revision,
        to_main: i64,
        visit: &mut dyn FnMut(Revision, bool, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), String> {
        for (revision, (tombstone, record)) in self.0.range(from..=Revision::new(to_main, i64::MAX))
        {
            if visit(*revision, *tombstone, record).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl MemoryLog {
    pub fn add(&mut self, changes: &[Change]) {
        for change in changes {
            self.0.insert(change.revision, (change.tombstone, change.record.clone()));
        }
    }
}

/// A key's new value and lease, or its deletion.
type Put = Option<(Bytes, i64)>;

/// Every change since the beginning; nothing is ever removed.
#[derive(Default)]
pub struct Model {
    changes: Vec<(Revision, Bytes, Put)>,
    current: i64,
    compacted: i64,
}

impl Model {
    fn state(&self, main: i64) -> BTreeMap<Bytes, KeyValue> {
        let mut state: BTreeMap<Bytes, KeyValue> = BTreeMap::new();
        for (revision, key, change) in &self.changes {
            if revision.main > main {
                break;
            }
            match change {
                None => {
                    state.remove(key);
                }
                Some((value, lease)) => {
                    let before = state.get(key);
                    let kv = KeyValue {
                        key: key.clone(),
                        create_revision: before.map_or(revision.main, |kv| kv.create_revision),
                        mod_revision: revision.main,
                        version: before.map_or(1, |kv| kv.version + 1),
                        value: value.clone(),
                        lease: *lease,
                    };
                    state.insert(key.clone(), kv);
                }
            }
        }
        state
    }

    fn range(&self, request: &RangeRequest) -> Result<(Vec<KeyValue>, bool, i64), ()> {
        let main = if request.revision <= 0 { self.current } else { request.revision };
        if main > self.current || main < self.compacted {
            return Err(());
        }

        let state = self.state(main);
        let mut kvs: Vec<KeyValue> =
            state.into_values().filter(|kv| request.range.contains(&kv.key)).collect();
        let count = kvs.len() as i64;
        if request.count_only {
            return Ok((Vec::new(), false, count));
        }

        let limit = if request.limit > 0 { request.limit as usize } else { usize::MAX };
        let within = |bounds: Bounds, revision| {
            (bounds.min == 0 || revision >= bounds.min)
                && (bounds.max == 0 || revision <= bounds.max)
        };
        let filtered = request.mod_revision != Bounds::default()
            || request.create_revision != Bounds::default();
        kvs.retain(|kv| {
            within(request.mod_revision, kv.mod_revision)
                && within(request.create_revision, kv.create_revision)
        });

        // Without an order or a filter, etcd sorts only the keys up to the limit, and one more.
        if request.sort_order == SortOrder::None && !filtered {
            kvs.truncate(limit.saturating_add(1));
        }
        match request.sort_target {
            SortTarget::Key => {}
            SortTarget::Version => kvs.sort_by_key(|kv| kv.version),
            SortTarget::Create => kvs.sort_by_key(|kv| kv.create_revision),
            SortTarget::Mod => kvs.sort_by_key(|kv| kv.mod_revision),
            SortTarget::Value => kvs.sort_by_key(|kv| kv.value.clone()),
        }
        if request.sort_order == SortOrder::Descend {
            // Equal targets keep the order of their keys.
            let target = |kv: &KeyValue| match request.sort_target {
                SortTarget::Key => kv.key.to_vec(),
                SortTarget::Version => kv.version.to_be_bytes().to_vec(),
                SortTarget::Create => kv.create_revision.to_be_bytes().to_vec(),
                SortTarget::Mod => kv.mod_revision.to_be_bytes().to_vec(),
                SortTarget::Value => kv.value.to_vec(),
            };
            kvs.sort_by_key(|kv| std::cmp::Reverse(target(kv)));
        }

        let more = kvs.len() > limit;
        kvs.truncate(limit);
        if request.keys_only {
            for kv in &mut kvs {
                kv.value = Bytes::new();
            }
        }
        Ok((kvs, more, count))
    }

    /// Revisions that a compaction at `main` keeps, straight from the rule.
    fn kept(&self, main: i64) -> BTreeSet<Revision> {
        let mut newest: BTreeMap<&Bytes, (Revision, bool)> = BTreeMap::new();
        let mut kept = BTreeSet::new();

        for (revision, key, change) in &self.changes {
            // A tombstone at `main` stays even when the same transaction put the key again.
            if revision.main > main || (revision.main == main && change.is_none()) {
                kept.insert(*revision);
            }
            if revision.main <= main {
                newest.insert(key, (*revision, change.is_none()));
            }
        }

        kept.extend(
            newest.into_values().filter(|(_, deleted)| !deleted).map(|(revision, _)| revision),
        );
        kept
    }

    fn events(&self, range: &KeyRange, from: i64, to: i64) -> Vec<(Revision, Bytes, bool)> {
        self.changes
            .iter()
            .filter(|(revision, key, _)| {
                revision.main >= from && revision.main <= to && range.contains(key)
            })
            .map(|(revision, key, change)| (*revision, key.clone(), change.is_none()))
            .collect()
    }
}

/// A step of a test. `a` and `b` select a key range: see [`range`]. `back` is a distance from the
/// current revision.
#[derive(Clone, Debug)]
pub enum Action {
    /// Each operation is a kind, below 3 for a put, and two numbers that select its keys and value.
    Txn(Vec<(u8, u8, u8)>),
    Range {
        a: u8,
        b: u8,
        back: u8,
        limit: u8,
        order: u8,
        target: u8,
        flags: u8,
        bounds: u8,
    },
    Compact {
        back: u8,
        steps: u8,
    },
    Events {
        a: u8,
        b: u8,
        back: u8,
    },
    Hash {
        back: u8,
    },
}

fn key(n: u8) -> Bytes {
    Bytes::from(format!("k{n:02}"))
}

/// The keys from `start` up to `end`. An `end` of 14 means a single key, and 15 means no end.
fn range(start: u8, end: u8) -> KeyRange {
    match end {
        14 => KeyRange::new(key(start), Bytes::new()),
        15 => KeyRange::new(key(start), Bytes::from_static(&[0])),
        _ => KeyRange::new(key(start), key(end)),
    }
}

pub struct StoreAndModel {
    pub store: Store,
    pub log: MemoryLog,
    pub model: Model,
    pending_scans: Vec<PendingScan>,
}

/// A range scan that advances step by step between other actions, with the result expected from
/// when it began.
struct PendingScan {
    scan: RangeScan,
    expected: RangeResult,
    kvs: Vec<Bytes>,
    measured: Option<usize>,
}

impl PendingScan {
    /// Runs the next step. Returns `true` when the scan is complete.
    fn step(&mut self, store: &Store, log: &MemoryLog) -> Result<bool, Error<String>> {
        if !self.scan.prepare(store, log, 3)? {
            return Ok(false);
        }

        if self.measured.is_none() {
            let mut copy = self.scan.clone();
            let mut bytes = 0;
            while !copy.measure(store, log, 3, &mut |record| bytes += record)? {}
            assert_eq!((copy.more(), copy.count()), (self.expected.more, self.expected.count));
            self.measured = Some(bytes);
        }

        self.scan.read(store, log, 3, &mut self.kvs)
    }

    fn check(self) {
        let more = self.scan.more();
        let count = self.scan.count();
        let revision = self.scan.revision();
        assert_eq!(self.measured, Some(self.kvs.iter().map(Bytes::len).sum()));
        assert_eq!(RangeResult { kvs: self.kvs, more, count, revision }, self.expected);
    }
}

impl StoreAndModel {
    /// An empty store and its model.
    pub fn new() -> StoreAndModel {
        let model = Model { current: 1, compacted: -1, ..Model::default() };
        StoreAndModel {
            store: Store::new(),
            log: MemoryLog::default(),
            model,
            pending_scans: Vec::new(),
        }
    }

    pub fn run(&mut self, action: &Action) {
        self.advance_scans();

        match action {
            Action::Txn(ops) => self.txn(ops),
            Action::Range { a, b, back, limit, order, target, flags, bounds } => {
                let bound = |on: bool| Bounds {
                    min: if on { self.model.current - i64::from(*bounds) * 2 } else { 0 },
                    max: if on { self.model.current - 1 } else { 0 },
                };
                let request = RangeRequest {
                    range: range(*a, *b),
                    revision: if *back == 7 {
                        0
                    } else {
                        self.model.current + 1 - i64::from(*back)
                    },
                    limit: i64::from(*limit),
                    sort_order: [SortOrder::None, SortOrder::Ascend, SortOrder::Descend]
                        [*order as usize],
                    sort_target: [
                        SortTarget::Key,
                        SortTarget::Version,
                        SortTarget::Create,
                        SortTarget::Mod,
                        SortTarget::Value,
                    ][*target as usize],
                    keys_only: flags & 1 != 0,
                    count_only: *flags == 6,
                    mod_revision: bound(*bounds == 4),
                    create_revision: bound(*bounds == 5),
                };
                self.check_range(&request);
            }
            Action::Compact { back, steps } => {
                self.compact(self.model.current + 1 - i64::from(*back), *steps);
            }
            Action::Events { a, b, back } => {
                self.check_events(&range(*a, *b), self.model.current + 1 - i64::from(*back));
            }
            Action::Hash { back } => self.check_hash(self.model.current - i64::from(*back)),
        }
    }

    /// Compares a range with the model's, and starts a scan that must return the same result.
    fn check_range(&mut self, request: &RangeRequest) {
        match (self.store.range(&self.log, request), self.model.range(request)) {
            (Ok(got), Ok(want)) => {
                let decoded: Vec<KeyValue> =
                    got.kvs.iter().map(|kv| KeyValue::decode(kv).unwrap()).collect();
                assert_eq!((decoded, got.more, got.count), want, "{request:?}");
                assert_eq!(got.revision, self.model.current);

                let scan = self.store.range_scan::<String>(request).unwrap();
                let pending = PendingScan { scan, expected: got, kvs: Vec::new(), measured: None };
                self.pending_scans.push(pending);
            }
            (Err(Error::Compacted | Error::Future), Err(())) => {}
            (got, want) => panic!("{request:?}: got {got:?}, want {want:?}"),
        }
    }

    fn compact(&mut self, main: i64, steps: u8) {
        let is_valid = main > self.model.compacted && main <= self.model.current;
        assert_eq!(self.store.compact(main).is_ok(), is_valid);
        if is_valid {
            self.model.compacted = main;
        }

        for _ in 0..steps {
            self.compact_step();
        }
    }

    fn check_events(&mut self, range: &KeyRange, from: i64) {
        self.finish_compaction();
        let from = from.max(self.model.compacted + 1).max(1);
        let to = self.model.current;

        let mut got = Vec::new();
        let mut next = from;
        while next <= to {
            let (events, resume_at) = events_between(&self.log, range, next, to, 2).unwrap();
            assert!(resume_at > next);
            next = resume_at;
            for Event { revision, key, tombstone, .. } in events {
                got.push((revision, key, tombstone));
            }
        }

        assert_eq!(got, self.model.events(range, from, to));
    }

    /// Members differ in how far their background compaction has come, but their hashes must not.
    fn check_hash(&mut self, main: i64) {
        let before = self.hash(main);
        self.finish_compaction();

        // A compaction at `main` leaves a cached hash with the previous compacted revision. There
        // is nothing to compare then.
        if let (Some(before), Some(after)) = (before, self.hash(main)) {
            assert_eq!(after, before, "at {main}");
        }
    }

    fn advance_scans(&mut self) {
        for mut pending in std::mem::take(&mut self.pending_scans) {
            match pending.step(&self.store, &self.log) {
                Ok(true) => pending.check(),
                Ok(false) => self.pending_scans.push(pending),
                // The compaction did not wait for this scan.
                Err(Error::Compacted) => {
                    assert!(pending.scan.main() < self.store.purged());
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn hash(&self, main: i64) -> Option<norn_mvcc::KvHash> {
        if main < 1 || self.store.compaction_hash(main).is_some() {
            return None;
        }
        match self.store.hash::<String>(main) {
            Ok(Err(scan)) => Some(scan.run(self.store.index(), &self.log).unwrap()),
            _ => None,
        }
    }

    fn txn(&mut self, ops: &[(u8, u8, u8)]) {
        let mut request = TxnRequest::default();
        let main = self.model.current + 1;
        let mut sub = 0;

        for (kind, a, b) in ops {
            if *kind < 3 {
                let value = Bytes::from(format!("v{}", b % 3));
                let lease = i64::from(*b);
                request.success.push(Op::Put(PutRequest {
                    key: key(*a),
                    value: value.clone(),
                    lease,
                    ..PutRequest::default()
                }));

                let change = (Revision::new(main, sub), key(*a), Some((value, lease)));
                self.model.changes.push(change);
                sub += 1;
            } else {
                let range = range(*a, a + b);
                let deleted: Vec<Bytes> =
                    self.model.state(main).into_keys().filter(|key| range.contains(key)).collect();
                request.success.push(Op::Delete(DeleteRequest { range, prev_kv: true }));
                for key in deleted {
                    self.model.changes.push((Revision::new(main, sub), key, None));
                    sub += 1;
                }
            }
        }

        let (result, changes) = request.apply(&mut self.store, &self.log, &|_| true, true).unwrap();
        self.log.add(&changes);
        if sub > 0 {
            self.model.current += 1;
        }

        assert_eq!(result.revision, self.model.current);
        assert_eq!(self.store.current(), self.model.current);
        assert_eq!(changes.len() as i64, sub);
    }

    fn compact_step(&mut self) -> bool {
        let mut dead = Vec::new();
        let progress =
            self.store.compact_step(&self.log, 3, &mut |revision| dead.push(revision)).unwrap();
        for revision in dead {
            assert!(self.log.0.remove(&revision).is_some(), "{revision} died twice");
        }
        progress != CompactProgress::Idle
    }

    pub fn finish_compaction(&mut self) {
        while self.compact_step() {}
        if self.model.compacted > 0 {
            let kept: BTreeSet<Revision> = self.log.0.keys().copied().collect();
            assert_eq!(kept, self.model.kept(self.model.compacted));
        }
    }

    /// Discards everything but the log and rebuilds the store, as a restart does.
    pub fn restart(&mut self) {
        self.pending_scans.clear();

        self.store = Store::from_values(&self.log, self.model.compacted).unwrap();
    }
}
