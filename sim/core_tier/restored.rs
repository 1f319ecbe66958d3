//! Restores a cluster from one lost member's disk with `nornutl`. A run stops in the middle of its
//! faults, and one member's disk loses power. Three members of a new cluster are restored from it,
//! on real files.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use norn_files::{DataDirPaths, LayeredDisk};
use norn_harness::disk::SimDisk;
use norn_harness::failure::Failure;
use norn_node::{
    CallId, Config, Credentials, Error, Host, Method, Node, NodeEvent, NodeInput, Start, Time,
};
use norn_proto::etcdserverpb as pb;
use norn_raft::Message;
use norn_storage::DiskReader;
use norn_utl::bbolt::Database;
use norn_utl::data_dir::offline_member::EntryScope;
use norn_utl::data_dir::source::SourceDatabase;
use norn_utl::snapshot::restore::RestoreOptions;

use crate::checkers::invariants::hash::HashCheck;
use crate::checkers::invariants::state;
use crate::checkers::model::Model;
use crate::checkers::responses::check_forked_database;
use crate::core_tier::member::TurnOutputs;
use crate::core_tier::world::World;
use crate::run_plan::options::Options;
use crate::run_plan::profile::Profile;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// Simulated time for an election and a response.
const REQUEST_TIMEOUT_MS: u64 = 30_000;
const STEP_MS: u64 = 5;
/// Time in which the lost cluster applies all committed entries, after its faults have ended.
const HEALED_US: u64 = 10_000_000;
/// Number added to the revisions, as `--bump-revision` does it. Only every second seed uses it.
const REVISION_BUMP: i64 = 1_000_000;

/// A cluster of members on real files, with a network that loses nothing.
struct RestoredCluster {
    hosts: BTreeMap<u64, Host<LayeredDisk>>,
    in_flight: Vec<Message>,
    replies: BTreeMap<CallId, Result<Bytes, Error>>,
    now_ms: u64,
    call_ids: u64,
}

fn violation(why: impl ToString) -> Failure {
    Failure::new("A restored cluster starts with the snapshot's data.", why.to_string())
}

/// Unwraps results of this machine's own file system, which is not under test.
pub(super) fn expect_io<T>(result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| panic!("a file in the directory for temporary files: {error}"))
}

impl RestoredCluster {
    /// Restores three members from a lost one's directory. `gap`: number added to the revisions.
    fn restore(
        lost: &Path,
        saved: &Path,
        gap: i64,
        last_index: u64,
        model: &Model,
    ) -> Result<RestoredCluster, Failure> {
        let source = SourceDatabase::from_path(lost, EntryScope::Committed, Duration::ZERO)
            .map_err(violation)?;
        let database = Database::from_file(&source.path).map_err(violation)?;
        // A sole voter elects itself also offline, and appends an entry.
        let file = expect_io(std::fs::read(&source.path)).into();
        let index = check_forked_database(&file, model, None, last_index)?;

        let url = |name: &str| format!("http://{name}:2380");
        let cluster = NAMES.map(|name| (name.to_owned(), vec![url(name)])).into();
        let mut hosts = BTreeMap::new();
        for name in NAMES {
            let options = RestoreOptions {
                name,
                cluster: &cluster,
                token: "new",
                bump_revision: gap.unsigned_abs(),
                mark_compacted: gap > 0,
            };
            let paths = DataDirPaths::new(&saved.join(name));
            let restored = options.restore(&database, &paths).map_err(violation)?;

            let mut disk = LayeredDisk::plain(paths);
            let members = restored.members;
            let token = "new".to_owned();
            let config =
                Config { start: Start::New { members, token }, ..Config::new(name, &url(name)) };
            let reader = DiskReader::new(disk.reader());
            let node = Node::open(&mut disk, reader, config, Time::from_ms(1));
            let node = node.map_err(|error| violation(format!("{name}: {error}")))?;

            state::check_data(hosts.len(), &node, model, index)?;
            hosts.insert(node.id(), Host::new(node, disk));
        }

        Ok(RestoredCluster {
            hosts,
            in_flight: Vec::new(),
            replies: BTreeMap::new(),
            now_ms: 1,
            call_ids: 0,
        })
    }

    fn member_ids(&self) -> Vec<u64> {
        self.hosts.keys().copied().collect()
    }

    fn turn(&mut self, id: u64, inputs: Vec<NodeInput>) -> Result<(), Failure> {
        let mut outputs = TurnOutputs::default();
        let host = self.hosts.get_mut(&id).expect("a message to a member");
        host.run_turn(Time::from_ms(self.now_ms), inputs, &mut outputs);
        outputs.read_ranges(host.node());

        self.in_flight.append(&mut outputs.sent);
        self.replies.extend(outputs.replies);
        for event in outputs.events {
            if let NodeEvent::Failed { reason } = event {
                return Err(violation(format!("{id:x} failed: {reason}")));
            }
        }
        Ok(())
    }

    /// Advances the time, delivers all messages, and gives every member a turn.
    fn step(&mut self) -> Result<(), Failure> {
        self.now_ms += STEP_MS;
        for message in std::mem::take(&mut self.in_flight) {
            self.turn(message.to.0, vec![NodeInput::Message(message)])?;
        }
        for id in self.member_ids() {
            self.turn(id, vec![])?;
        }
        Ok(())
    }

    /// Retries a call until it succeeds.
    fn call_with_retries<M: prost::Message + Default>(
        &mut self,
        id: u64,
        method: Method,
        request: &impl prost::Message,
    ) -> Result<M, Failure> {
        let until = self.now_ms + REQUEST_TIMEOUT_MS;
        let mut last_error = None;
        while self.now_ms < until {
            self.call_ids += 1;
            let call_id = CallId(self.call_ids);
            let body = request.encode_to_vec().into();
            let credentials = Credentials::Server;
            self.turn(id, vec![NodeInput::Call { id: call_id, method, body, credentials }])?;

            while self.now_ms < until && !self.replies.contains_key(&call_id) {
                self.step()?;
            }
            match self.replies.remove(&call_id) {
                Some(Ok(body)) => return Ok(M::decode(body).expect("a response of this method")),
                Some(Err(error)) => last_error = Some(error.to_string()),
                None => {}
            }
        }

        let last = last_error.unwrap_or_default();
        Err(violation(format!(
            "{method:?} of {id:x}: no response within {REQUEST_TIMEOUT_MS} ms; {last}"
        )))
    }

    /// Compares the keys of all members with the log of the lost cluster, then writes a key.
    /// Returns the number of keys. `least`: lowest revision that the members must have.
    fn check_against_model(
        &mut self,
        world: &World,
        least: i64,
        gap: i64,
    ) -> Result<usize, Failure> {
        let restored_revision = self.check_restored_keys(&world.raft.model, least, gap)?;
        self.check_first_write(restored_revision)?;
        Ok(world.raft.model.at(restored_revision - gap).len())
    }

    /// Checks that all members begin at the same revision, with the keys that the lost cluster had
    /// at it. Returns that revision.
    fn check_restored_keys(&mut self, model: &Model, least: i64, gap: i64) -> Result<i64, Failure> {
        let mut found = None;
        for (node, id) in self.member_ids().into_iter().enumerate() {
            let read: pb::RangeResponse =
                self.call_with_retries(id, Method::Range, &range_all())?;
            let revision = read.header.map_or(0, |header| header.revision);
            if revision < gap + least {
                return Err(violation(format!("{id:x} begins at {revision}, not {gap} + {least}")));
            }

            HashCheck::check_content(node, revision - gap, &read.kvs, model)?;
            if *found.get_or_insert(revision) != revision {
                return Err(violation(format!("revisions {found:?} and {revision}")));
            }
        }
        Ok(found.unwrap_or(0))
    }

    /// Checks that a write gets the revision after `last`, and reaches all members.
    fn check_first_write(&mut self, last: i64) -> Result<(), Failure> {
        let first = *self.hosts.keys().next().expect("three");

        // The lost cluster may have been full, and its alarms must be disarmed before writes are
        // accepted.
        let raised: pb::AlarmResponse =
            self.call_with_retries(first, Method::Alarm, &pb::AlarmRequest::default())?;
        for pb::AlarmMember { member_id, alarm } in raised.alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            let disarm = pb::AlarmRequest { action, member_id, alarm };
            let _: pb::AlarmResponse = self.call_with_retries(first, Method::Alarm, &disarm)?;
        }

        let put = pb::PutRequest { key: Bytes::from_static(b"new"), ..Default::default() };
        let response: pb::PutResponse = self.call_with_retries(first, Method::Put, &put)?;
        let revision = response.header.map_or(0, |header| header.revision);
        if revision != last + 1 {
            return Err(violation(format!("the first write after {last} is revision {revision}")));
        }

        for id in self.member_ids() {
            let read: pb::RangeResponse =
                self.call_with_retries(id, Method::Range, &range_all())?;
            if !read.kvs.iter().any(|kv| kv.key == put.key) {
                return Err(violation(format!("{id:x} lacks what was written since")));
            }
        }
        Ok(())
    }
}

fn range_all() -> pb::RangeRequest {
    let all = Bytes::from_static(&[0]);
    pb::RangeRequest { key: all.clone(), range_end: all, ..Default::default() }
}

/// Runs one seed. Returns the number of restored keys, or 0 if the member's disk was unsuitable.
///
/// # Errors
/// An invariant was violated.
pub fn restore(seed: u64) -> Result<usize, Failure> {
    let options = Options::draw(seed, Profile::Storm, None);
    // Damaged disks and permissions are tested elsewhere.
    let options = Options { rot_every_us: 0, stray_every_us: 0, non_root_users: 0, ..options };
    let mut world = World::new(options, false);
    world.run_until(world.options.safety_us);
    if let Some(failure) = world.failure.take() {
        return Err(failure);
    }

    let member = &world.members[seed as usize % world.members.len()];
    let is_fit = member.was_open && member.is_member && !member.disk.ignores_sync;
    if !is_fit || world.raft.lost_at.is_some() {
        return Ok(0);
    }
    let config = member.config.clone();
    let mut disk = member.disk.inner.snapshot_image();
    disk.crash(seed);

    // The disk may have committed entries that no member had applied yet. The cluster runs until
    // they are applied.
    world.heal();
    world.run_until(world.options.safety_us + HEALED_US);
    if let Some(failure) = world.failure.take() {
        return Err(failure);
    }

    let dir = expect_io(tempfile::tempdir());
    let lost = dir.path().join("lost");
    expect_io(norn_files::copy_to_dir(&disk, &lost));

    // A start on the lost disk shows how far its log reaches, and how much of it is committed.
    let mut disk = SimDisk::wrapping(disk);
    let reader = disk.reader();
    let node = Node::open(&mut disk, reader, config, Time::default());
    let node = node.map_err(violation)?;
    let commit = node.raft().committed();
    let last_index = node.raft().last_index().0;
    let least = world.raft.model.at_index.get(&commit.0).map_or(1, |(revision, _)| *revision);

    let gap = if seed.is_multiple_of(2) { 0 } else { REVISION_BUMP };
    let saved = dir.path().join("saved");
    let mut cluster = RestoredCluster::restore(&lost, &saved, gap, last_index, &world.raft.model)?;
    cluster.check_against_model(&world, least, gap)
}
