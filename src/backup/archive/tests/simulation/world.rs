//! One run: a cluster, a store and followers, and the comparison of restores with the truth.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::rc::Rc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures_util::FutureExt as _;
use norn_archive::format::Key;
use norn_archive::ports::Host;
use norn_archive::{Archive, Catalog, Error, FollowOptions, Follower, History};
use norn_archive::{ExpiredLeases, KeyFilter, UndoPlan};
use norn_archive::{RestorableRange, RestoreSummary, Selection, Target, Timestamp, Verification};
use norn_mvcc::Revision;
use norn_proto::leasepb::Lease;
use norn_storage::bbolt::BoltReader;
use prost::Message as _;

use crate::cluster::SimCluster;
use crate::database::{Database, Records, ttl_of};
use crate::executor::{Machine, MemoryFile, Sim};
use crate::store::SimStore;

pub(crate) struct World {
    pub seed: u64,
    pub sim: Rc<Sim>,
    pub machine: Rc<Machine>,
    pub cluster: SimCluster,
    pub store: Rc<SimStore>,
    pub options: FollowOptions,
    /// The hex digit that the key consists of.
    pub key: Option<char>,
    /// The clusters that restores and twins have replaced.
    pub former: Vec<Database>,
    /// Whether the followers' clock may jump in this run.
    pub has_wrong_clock: bool,
}

pub(crate) struct Process {
    pub task: u64,
    pub follower: Rc<Follower>,
}

/// The content of a restored snapshot.
pub(crate) struct Restored {
    pub revision: i64,
    pub summary: RestoreSummary,
    pub records: Records,
    pub leases: BTreeMap<i64, i64>,
    pub auth_version: (u64, bool),
}

/// Completes a future that never waits.
pub(crate) fn instantly<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("an instant store never waits")
}

impl World {
    /// Sizes are tiny, so that a short run has full segments, full buffers and many chunks.
    pub(crate) fn new(seed: u64) -> World {
        let sim = Sim::new(seed);
        let mut options = FollowOptions::default();
        options.segment_bytes = sim.draw(2000..8000) as usize;
        options.buffer_bytes = options.segment_bytes * sim.draw(2..6) as usize;
        options.chunk_bytes = sim.draw(3000..30_000) as usize;
        let database = Database { cluster_id: 1, ..Database::default() };
        let cluster = SimCluster::new(&sim, database);
        let store = Rc::new(SimStore::new(&sim));
        let key = sim.chance(30).then_some('7');
        let machine = Rc::new(Machine { sim: sim.clone(), skew_ms: 0.into() });
        World {
            seed,
            sim,
            machine,
            cluster,
            store,
            options,
            key,
            former: Vec::new(),
            has_wrong_clock: false,
        }
    }

    fn archive_on(&self, store: Rc<SimStore>, host: Rc<dyn Host>) -> Archive {
        let key =
            self.key.map(|digit| Key::parse(digit.to_string().repeat(64).as_bytes()).unwrap());
        Archive::new(store, host, key)
    }

    /// A view of the backup without latency or faults.
    pub(crate) fn archive(&self) -> Archive {
        self.archive_on(Rc::new(SimStore::instant(self.store.objects.clone())), self.sim.clone())
    }

    pub(crate) fn slow_archive(&self) -> Archive {
        self.archive_on(self.store.clone(), self.sim.clone())
    }

    pub(crate) fn follow(&self) -> Process {
        self.follow_cluster(&self.cluster)
    }

    pub(crate) fn follow_cluster(&self, cluster: &SimCluster) -> Process {
        let cluster = Rc::new(cluster.clone());
        let archive = self.archive_on(self.store.clone(), self.machine.clone());
        let follower = Rc::new(Follower::new(archive, cluster, self.options.clone()));
        let running = follower.clone();
        Process { task: self.sim.spawn(async move { running.run().await.unwrap() }), follower }
    }

    /// Starts a client that pauses for `pause_ms` between writes. Returns its task.
    pub(crate) fn load(&self, pause_ms: Range<u64>) -> u64 {
        let sim = self.sim.clone();
        let cluster = self.cluster.clone();
        self.sim.spawn(async move {
            loop {
                sim.delay(pause_ms.clone()).await;
                if !cluster.is_down() {
                    cluster.database.borrow_mut().write(&sim);
                }
            }
        })
    }

    /// Writes for `ms`, and then lets the followers catch up.
    pub(crate) fn write_for(&self, ms: u64) {
        let load = self.load(20..200);
        self.sim.run(ms);
        self.sim.kill(load);
        self.sim.run(3000);
    }

    pub(crate) fn revision(&self) -> i64 {
        self.cluster.database.borrow().store.current()
    }

    pub(crate) fn compact(&self, revision: i64) {
        self.cluster.database.borrow_mut().compact(revision);
    }

    /// Replaces the cluster with one that was restored to `revision`.
    pub(crate) fn restore_cluster(&mut self, revision: i64, bump: i64, has_new_id: bool) {
        let mut restored = self.cluster.database.borrow().restored(revision, bump);
        restored.cluster_id += u64::from(has_new_id);
        self.former.push(self.cluster.database.replace(restored));
        self.cluster.fail(self.sim.draw(0..3000));
    }

    /// Adds keys that the load never changes, by which the cluster can be recognised after a gap.
    pub(crate) fn add_stable_keys(&mut self) {
        let mut database = self.cluster.database.borrow_mut();
        (0..30).for_each(|n| database.put(&self.sim, format!("fixed/{n}")));
    }

    /// Replaces the cluster with an unrelated one that has the same ID.
    pub(crate) fn replace_with_twin(&mut self, writes: u64, is_compacted: bool) {
        let cluster_id = self.cluster.database.borrow().cluster_id;
        let twin = Database { cluster_id, family: self.sim.id() + 1, ..Database::default() };
        self.former.push(self.cluster.database.replace(twin));
        if self.sim.chance(50) {
            self.add_stable_keys();
        }
        (0..writes).for_each(|_| self.cluster.database.borrow_mut().write(&self.sim));
        self.compact(if is_compacted { self.revision() } else { 0 });
        self.cluster.fail(self.sim.draw(0..3000));
    }

    /// Runs the world until a future completes.
    pub(crate) fn block_on<T: 'static>(&self, future: impl Future<Output = T> + 'static) -> T {
        let result = Rc::new(RefCell::new(None));
        let slot = result.clone();
        self.sim.spawn(async move {
            let output = future.await;
            slot.replace(Some(output));
        });
        loop {
            self.sim.run(100);
            if let Some(output) = result.take() {
                return output;
            }
        }
    }

    /// Puts keys back in a cluster without writers, and checks the result. Returns `false` if the
    /// cluster is refused.
    pub(crate) fn undo(&self, history: History, filter: KeyFilter) -> bool {
        self.sim.run(self.cluster.down_until.get().saturating_sub(self.sim.now_ms()));
        let keys = || self.cluster.database.borrow().all.keys_at(self.revision());
        let restored = Restored::from(&history);
        let before = keys();
        let archive = self.archive();
        let cluster = self.cluster.clone();
        let sim = self.sim.clone();
        let selected = filter.clone();
        let is_applied = self.block_on(async move {
            if !history.is_of(&archive, &cluster, &selected).await.unwrap() {
                return false;
            }
            let wanted = history.keys_in(&selected).unwrap();
            let plan = UndoPlan::for_keys(&cluster, &selected, wanted, None, ExpiredLeases::Detach);
            plan.await.unwrap().apply(&cluster, &*sim).await.is_ok()
        });
        if is_applied {
            let family = self.cluster.database.borrow().family;
            let is_source =
                |cluster: &Database| cluster.family == family && restored.matches(cluster);
            assert!(self.any_cluster(is_source), "undo wrote into another cluster");
            let wanted = restored.records.keys_at(restored.revision).into_iter();
            let expected = (wanted.filter(|(key, _)| filter.contains(key)))
                .chain(before.into_iter().filter(|(key, _)| !filter.contains(key)));
            let expected: BTreeMap<_, _> = expected.map(|(key, kv)| (key, kv.value)).collect();
            assert!(keys().into_iter().map(|(key, kv)| (key, kv.value)).eq(expected));
        }
        is_applied
    }

    /// Whether the present cluster or a former one meets a condition.
    pub(crate) fn any_cluster(&self, condition: impl Fn(&Database) -> bool) -> bool {
        condition(&self.cluster.database.borrow()) || self.former.iter().any(condition)
    }

    /// Checks that a history has no change from after `time`, and all but those just before it.
    pub(crate) fn assert_state_at(&self, history: &History, time: Timestamp) {
        let restored = Restored::from(history);
        let had_it_then = |cluster: &Database| {
            let committed = |revision| cluster.times.get(&revision);
            restored.matches(cluster)
                && committed(restored.revision).is_none_or(|committed| *committed <= time)
                && committed(restored.revision + 1)
                    .is_none_or(|next| time.since(*next) < Duration::from_secs(3))
        };
        assert!(self.any_cluster(had_it_then), "{time} is not revision {}", restored.revision);
    }

    pub(crate) fn ranges(&self) -> Vec<RestorableRange> {
        instantly(Catalog::load(&self.archive())).unwrap().ranges()
    }

    pub(crate) fn verify(&self) -> Verification {
        instantly(self.archive().verify()).unwrap()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.store.objects.borrow().keys().cloned().collect()
    }

    pub(crate) fn has_logged(&self, text: &str) -> bool {
        self.sim.log.borrow().iter().any(|line| line.contains(text))
    }

    pub(crate) fn history(&self, target: Target, timeline: Option<u32>) -> Result<History, Error> {
        let mut selection = Selection::new(target, timeline);
        let result = instantly(History::load(&self.archive(), selection));

        // A timeline may have ended before a snapshot had its users.
        let has_ended = |own: u32| self.ranges().iter().any(|range| range.timeline > own);
        match (&result, timeline) {
            (Err(Error::NewestUsersLost(lost)), Some(own)) if *lost > own || has_ended(own) => {
                selection.has_old_users = true;
                instantly(History::load(&self.archive(), selection))
            }
            _ => result,
        }
    }

    pub(crate) fn restore(&self, target: Target, timeline: Option<u32>) -> Result<Restored, Error> {
        self.history(target, timeline).map(|history| Restored::from(&history))
    }

    /// Checks that the latest restore is the present cluster.
    #[track_caller]
    pub(crate) fn assert_caught_up(&self, timeline: Option<u32>) {
        let restored = self.restore(Target::Latest, timeline).unwrap_or_else(|e| panic!("{e}"));
        assert_eq!(restored.revision, self.revision());
        assert!(restored.matches(&self.cluster.database.borrow()), "the latest restore differs");
    }

    /// Restores the ends of a range, and a random revision in it. All must be states of one
    /// cluster. A random time must be exact, unless the follower or its clock was disturbed.
    pub(crate) fn check_range(&self, range: RestorableRange) {
        let first = range.first;
        let last = range.last;
        let revision = self.sim.draw(first.revision as u64..last.revision as u64 + 1) as i64;
        let restore = |target| {
            self.restore(target, Some(range.timeline)).unwrap_or_else(|error| panic!("{error}"))
        };
        let restores = [first.revision, revision, last.revision].map(|revision| {
            let restored = restore(Target::Revision(revision));
            assert_eq!(restored.revision, revision);
            restored
        });
        let is_source =
            |cluster: &Database| restores.iter().all(|restored| restored.matches(cluster));
        assert!(self.any_cluster(is_source), "no cluster had {range}, with revision {revision}");
        let is_clock_right = !self.has_wrong_clock;
        let time = Timestamp(if is_clock_right {
            self.sim.draw(first.time.0..last.time.0 + 1)
        } else {
            self.sim.now().0 - self.sim.draw(0..self.sim.now_ms())
        });
        match self.history(Target::Time(time), Some(range.timeline)) {
            Ok(history) if history.precedes_clock_jump() || history.follows_clock_jump() => {
                assert!(!is_clock_right);
            }
            Ok(history) => self.assert_state_at(&history, time),
            Err(Error::TimeInOutage { first, last, .. }) => {
                let is_between = |cluster: &Database| {
                    let is_earlier = |revision| cluster.times.get(&revision).map(|at| *at < time);
                    let is_last = last == range.last.revision || is_earlier(last + 1) != Some(true);
                    is_last && cluster.times.get(&first).is_none_or(|at| *at <= time)
                };
                assert!(!is_clock_right || self.any_cluster(is_between), "{time}: {first}..{last}");
            }
            Err(error) => assert!(!is_clock_right, "{error}"),
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.sim.shut_down();
        if std::thread::panicking() {
            eprintln!("{}\nseed {}", self.sim.log.borrow().join("\n"), self.seed);
        }
    }
}

impl From<&History> for Restored {
    fn from(history: &History) -> Restored {
        let file = MemoryFile::default();
        let summary = history.write_snapshot(&file, None).unwrap();
        let file = Bytes::from(file.0.take());
        let (content, checksum) = file.split_at(file.len() - 32);
        assert_eq!((digest(&SHA256, content).as_ref(), content.len() % 512), (checksum, 0));
        let reader = BoltReader::open(file.clone()).unwrap();
        let rows = |name: &[u8]| {
            let bucket = reader.bucket(name).unwrap().unwrap();
            let mut rows = Vec::new();
            let mut visit = |key: &Bytes, value: &Bytes| {
                rows.push((key.clone(), value.clone()));
                ControlFlow::Continue(())
            };
            reader.scan(&bucket, &[], &mut visit).unwrap();
            rows.into_iter()
        };
        let records = rows(b"key").map(|(key, record)| {
            let (revision, is_tombstone) = Revision::from_bytes(&key).unwrap();
            (revision, (is_tombstone, record))
        });
        let leases = rows(b"lease").map(|(_, row)| Lease::decode(row).unwrap());
        assert!(leases.clone().all(|lease| lease.remaining_ttl == 0), "a lease lacks its full TTL");
        assert_eq!(rows(b"alarm").count(), 0);
        let mut compactions = rows(b"meta").map(|(_, value)| Revision::from_bytes(&value).unwrap());
        assert!(compactions.all(|(revision, _)| revision.main == summary.compacted));

        let auth: Vec<Bytes> = rows(b"auth").map(|(_, value)| value).collect();
        let auth_revision = u64::from_be_bytes(auth[1][..].try_into().unwrap());
        assert!(
            rows(b"authUsers").map(|(name, _)| name).eq(["root", &format!("user-{auth_revision}")])
        );

        Restored {
            auth_version: (auth_revision, auth[0][..] == [1]),
            revision: history.point().revision,
            summary,
            records: Records(records.collect()),
            leases: leases.map(|lease| (lease.id, lease.ttl)).collect(),
        }
    }
}

impl Restored {
    /// Whether this has exactly the records that `cluster` had at the revision, after the same
    /// compaction, the lease of every key, and users that are no older than the revision. Equal
    /// records give an equal HashKV.
    pub(crate) fn matches(&self, cluster: &Database) -> bool {
        if self.revision > cluster.store.current() {
            return false;
        }
        let compacted = self.summary.compacted;
        let mut expected = cluster.restored(self.revision, 0);
        expected.store = expected.kept.store(self.revision, -1);
        expected.compact(compacted);
        let has_lease = |id: &i64| [Some(&ttl_of(*id)), Some(&60)].contains(&self.leases.get(id));
        let written_under = cluster.auth_versions.get(&self.revision);
        written_under.is_none_or(|version| self.auth_version >= *version)
            && expected.kept == self.records
            && expected.leases.keys().all(has_lease)
    }
}
