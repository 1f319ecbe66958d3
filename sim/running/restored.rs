//! Restores a cluster from one lost member's disk with `nornutl`. A run stops in the middle of its
//! faults, and one member's disk loses power. Three members of a new cluster are restored from it,
//! on real files.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use norn_node::{
    Config, Credentials, Error, Host, Input, Method, Node, NodeEvent, Start, Time, Token,
};
use norn_proto::etcdserverpb as pb;
use norn_raft::Message;
use norn_utl::database::Database;
use norn_utl::layered_disk::{LayeredDisk, LayeredReader, Place};
use norn_utl::offline_member::Entries;
use norn_utl::restore::Restore;
use norn_utl::source::Source;

use crate::checking::promises::hash::HashCheck;
use crate::planning::options::Options;
use crate::planning::profile::Profile;
use crate::running::disk::SimDisk;
use crate::running::member::Seen;
use crate::running::world::World;
use crate::tracing::history::Failure;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// Simulated time for an election and a response.
const PATIENCE_MS: u64 = 30_000;
const STEP_MS: u64 = 5;
/// Time in which the lost cluster applies all committed entries, after its faults have ended.
const HEALED_US: u64 = 10_000_000;
/// Number added to the revisions, as `--bump-revision` does it. Only every second seed uses it.
const GAP: i64 = 1_000_000;

/// A cluster of members on real files, with a network that loses nothing.
struct Cluster {
    hosts: BTreeMap<u64, Host<LayeredDisk, LayeredReader>>,
    on_their_way: Vec<Message>,
    replies: BTreeMap<Token, Result<Bytes, Error>>,
    now_ms: u64,
    tokens: u64,
}

fn broken(why: impl Into<String>) -> Failure {
    Failure::new("A restored cluster begins with what was saved.", why)
}

/// Unwraps results of this machine's own file system, which is not under test.
fn real<T>(result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| panic!("a file in the folder for temporary files: {error}"))
}

impl Cluster {
    /// Restores three members from a lost one's directory. `gap`: number added to the revisions.
    fn restore(lost: &Path, saved: &Path, gap: i64) -> Result<Cluster, Failure> {
        let source = Source::open(lost, Entries::Committed, Duration::ZERO).map_err(broken)?;
        let database = Database::open(&source.path).map_err(broken)?;
        let url = |name: &str| format!("http://{name}:2380");
        let cluster = NAMES.map(|name| (name.to_owned(), vec![url(name)])).into();
        let mut hosts = BTreeMap::new();
        for name in NAMES {
            let restore = Restore {
                name,
                cluster: &cluster,
                token: "new",
                bump_revision: gap.unsigned_abs(),
                mark_compacted: gap > 0,
            };
            let place = Place::new(&saved.join(name));
            let restored = restore.run(&database, &place).map_err(broken)?;
            let mut disk = LayeredDisk::plain(place);
            let (members, token) = (restored.members, "new".to_owned());
            let config =
                Config { start: Start::New { members, token }, ..Config::new(name, &url(name)) };
            let reader = disk.reader();
            let node = Node::open(&mut disk, reader, config, Time::from_ms(1));
            let node = node.map_err(|error| broken(format!("{name}: {error}")))?;
            hosts.insert(node.id(), Host::new(node, disk));
        }
        let (on_their_way, replies) = (Vec::new(), BTreeMap::new());
        Ok(Cluster { hosts, on_their_way, replies, now_ms: 1, tokens: 0 })
    }

    fn turn(&mut self, id: u64, inputs: Vec<Input>) -> Result<(), Failure> {
        let mut seen = Seen::default();
        let host = self.hosts.get_mut(&id).expect("a message to a member");
        host.turn(Time::from_ms(self.now_ms), inputs, &mut seen);
        self.on_their_way.append(&mut seen.sent);
        self.replies.extend(seen.replies);
        seen.events.into_iter().try_for_each(|event| match event {
            NodeEvent::Failed { reason } => Err(broken(format!("{id:x} failed: {reason}"))),
            _ => Ok(()),
        })
    }

    fn pass(&mut self) -> Result<(), Failure> {
        self.now_ms += STEP_MS;
        for message in std::mem::take(&mut self.on_their_way) {
            self.turn(message.to.0, vec![Input::Peer(message)])?;
        }
        for id in self.hosts.keys().copied().collect::<Vec<_>>() {
            self.turn(id, vec![])?;
        }
        Ok(())
    }

    /// Retries a call until it succeeds.
    fn ask<M: prost::Message + Default>(
        &mut self,
        id: u64,
        method: Method,
        r: &impl prost::Message,
    ) -> Result<M, Failure> {
        let until = self.now_ms + PATIENCE_MS;
        let mut last = None;
        while self.now_ms < until {
            self.tokens += 1;
            let (token, body) = (Token(self.tokens), r.encode_to_vec().into());
            self.turn(id, vec![Input::Call { token, method, body, by: Credentials::Server }])?;
            while self.now_ms < until && !self.replies.contains_key(&token) {
                self.pass()?;
            }
            match self.replies.remove(&token) {
                Some(Ok(body)) => return Ok(M::decode(body).expect("an answer of this method")),
                Some(Err(error)) => last = Some(error.to_string()),
                None => {}
            }
        }
        let last = last.unwrap_or_default();
        Err(broken(format!("{method:?} of {id:x}: no answer within {PATIENCE_MS} ms; {last}")))
    }

    /// Compares the keys of all members with the log of the lost cluster, then writes a key.
    /// Returns the number of keys. `least`: lowest revision that the members must have.
    fn compare(&mut self, world: &World, least: i64, gap: i64) -> Result<usize, Failure> {
        let mut found = None;
        for (place, id) in self.hosts.keys().copied().collect::<Vec<_>>().into_iter().enumerate() {
            let read: pb::RangeResponse = self.ask(id, Method::Range, &all())?;
            let revision = read.header.map_or(0, |header| header.revision);
            if revision < gap + least {
                return Err(broken(format!("{id:x} begins at {revision}, not {gap} + {least}")));
            }
            HashCheck::content(place, revision - gap, &read.kvs, &world.raft.model)?;
            if *found.get_or_insert(revision) != revision {
                return Err(broken(format!("revisions {found:?} and {revision}")));
            }
        }
        let (first, last) = (*self.hosts.keys().next().expect("three"), found.unwrap_or(0));
        // The lost cluster may have been full, and its alarms must be disarmed before writes are
        // accepted.
        let raised: pb::AlarmResponse =
            self.ask(first, Method::Alarm, &pb::AlarmRequest::default())?;
        for pb::AlarmMember { member_id, alarm } in raised.alarms {
            let action = pb::alarm_request::AlarmAction::Deactivate.into();
            let over = pb::AlarmRequest { action, member_id, alarm };
            let _: pb::AlarmResponse = self.ask(first, Method::Alarm, &over)?;
        }
        let put = pb::PutRequest { key: Bytes::from_static(b"new"), ..Default::default() };
        let answer: pb::PutResponse = self.ask(first, Method::Put, &put)?;
        let revision = answer.header.map_or(0, |header| header.revision);
        if revision != last + 1 {
            return Err(broken(format!("the first write after {last} is revision {revision}")));
        }
        for id in self.hosts.keys().copied().collect::<Vec<_>>() {
            let read: pb::RangeResponse = self.ask(id, Method::Range, &all())?;
            if !read.kvs.iter().any(|kv| kv.key == put.key) {
                return Err(broken(format!("{id:x} lacks what was written since")));
            }
        }
        Ok(world.raft.model.at(last - gap).len())
    }
}

fn all() -> pb::RangeRequest {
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
    let options = Options { rot_every_us: 0, stray_every_us: 0, guests: 0, ..options };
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
    let (config, mut disk) = (member.config.clone(), member.disk.inner.snapshot_image());
    disk.crash(seed);
    // The disk may have committed entries that no member had applied yet. The cluster goes on until
    // they are applied.
    world.heal();
    world.run_until(world.options.safety_us + HEALED_US);
    if let Some(failure) = world.failure.take() {
        return Err(failure);
    }
    let dir = real(tempfile::tempdir());
    let lost = dir.path().join("lost");
    real(norn_files::copy_out(&disk, &lost));
    let mut disk = SimDisk::holding(disk);
    let reader = disk.clone();
    let node = Node::open(&mut disk, reader, config, Time::default());
    let commit = node.map_err(|error| broken(error.to_string()))?.raft().committed();
    let least = world.raft.model.at_index.get(&commit.0).map_or(1, |(revision, _)| *revision);
    let gap = if seed.is_multiple_of(2) { 0 } else { GAP };
    Cluster::restore(&lost, &dir.path().join("saved"), gap)?.compare(&world, least, gap)
}
