//! The simulated world of the core tier: the cluster, its clients and its faults, driven by one
//! event queue ordered by (time, sequence number).

mod clients;
mod comparison;
mod deeds;
mod drills;
mod faults;
mod garble;
mod guests;
mod hung_disk;
mod images;
mod inspector;
mod long_ranges;
mod members;
mod operator;
mod repair;
mod rot;
mod traffic;
mod unreadable;
mod versions;
mod watchers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use norn_node::{Input, StreamId};
use norn_proto::mvccpb;
use norn_raft::Message;
use norn_storage::{DiskError, DiskQueue, FileName};

use self::guests::Guests;
use self::inspector::{Inspector, Streamed};
use self::long_ranges::LongRange;
use self::operator::Membership;
use crate::checking::promises::hash::HashCheck;
use crate::checking::promises::lease::Times;
use crate::checking::promises::raft::RaftCheck;
use crate::checking::promises::versions::OLDER;
use crate::planning::fault;
use crate::planning::fault::{Act, Fault};
use crate::planning::less::Less;
use crate::planning::options::Options;
use crate::rng::Rng;
use crate::running::member::Member;
use crate::running::network::Network;
use crate::running::rescue;
use crate::tracing::history::{Failure, Op, Verdict};
use crate::tracing::record::What;
use crate::tracing::span::Span;
use crate::tracing::trace::Trace;
use crate::workload::Client;
use crate::workload::inspection::Question;

const QUEUES: [DiskQueue; 2] = [DiskQueue::Log, DiskQueue::Bulk];
/// Time between two comparisons of all members.
const COMPARE_EVERY_US: u64 = 700_000;
/// Maximum number of events in a run: twenty times as many as in the longest run that passed.
/// Beyond that, messages are probably triggering each other endlessly.
const EVENTS_MAX: u64 = 40_000_000;
const SLOW_THINK_US: u64 = 400_000;

enum Event {
    Start {
        node: usize,
    },
    Wake {
        node: usize,
        incarnation: u64,
        at: u64,
    },
    Deliver {
        to: usize,
        id: u64,
        message: Message,
    },
    Input {
        node: usize,
        incarnation: u64,
        input: Input,
    },
    /// The next chunk of a large range response.
    Read {
        node: usize,
        incarnation: u64,
        range: Box<LongRange>,
    },
    /// The next chunk of a streamed range response.
    Chunk {
        node: usize,
        incarnation: u64,
        streamed: Box<Streamed>,
    },
    Inspect,
    DiskDone {
        node: usize,
        incarnation: u64,
        queue: usize,
    },
    Client {
        client: usize,
    },
    /// The next attempt of an operation.
    Again {
        op: usize,
    },
    Deadline {
        op: usize,
    },
    Fault {
        fault: Fault,
    },
    Mend {
        count: u64,
    },
    Resume {
        node: usize,
    },
    Change {
        node: usize,
    },
    Snapshot {
        number: u64,
        body: Bytes,
    },
    Stored {
        number: u64,
        result: Result<(), DiskError>,
    },
    Watch {
        watcher: usize,
    },
    Compare,
    Steward,
    Visit {
        guest: usize,
    },
    Operator,
    Version,
    Tidy,
    Room {
        node: usize,
    },
    Replace {
        node: usize,
    },
    Retire {
        node: usize,
    },
    Scrub {
        node: usize,
    },
    ScrubSome,
}

/// Who is waiting for a reply.
#[derive(Debug)]
enum Waiting {
    Op {
        op: usize,
    },
    /// An operation that belongs to no client.
    Aside {
        op: usize,
    },
    Hash,
    Content,
    Probe,
    Change,
    /// An export for a member that repairs its store.
    Donor {
        to: usize,
    },
    /// A request of the steward. `order` is its position in the setup sequence.
    Steward {
        order: usize,
    },
    /// A guest that authenticates with a password.
    Password {
        guest: usize,
    },
    Inspector {
        question: Box<Question>,
    },
    /// An operation of a guest.
    Visit {
        visit: usize,
        op: usize,
    },
}

/// Retry state of an operation that has no response yet.
#[derive(Clone, Copy, Debug, Default)]
struct Asking {
    attempts: usize,
    /// Token of the current attempt.
    token: u64,
}

struct Transfer {
    id: u64,
    from: (usize, u64),
    to: usize,
    message: Message,
    file: FileName,
}

struct Watcher {
    stream: StreamId,
    /// ID of the watch on its stream, which may carry other watches too.
    id: i64,
    /// Member and incarnation of the open stream. `None`: there is none.
    on: Option<(usize, u64)>,
    span: Option<usize>,
    /// Events of an incomplete fragmented response, and the revision that all of its fragments
    /// share.
    pieces: Vec<mvccpb::Event>,
    pieces_of: i64,
}

/// Ids of the watches on a stream.
#[derive(Default)]
struct WatchIds {
    used: BTreeSet<i64>,
    /// Watchers whose ID the server chooses and has not sent yet.
    unnamed: VecDeque<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub events: u64,
    /// Faults drawn, whether or not they were injected.
    pub faults: usize,
    pub crashes: u64,
    pub boot_crashes: u64,
    pub failed_syncs: u64,
    pub partitions: u64,
    pub snapshots: u64,
    pub messages: u64,
    pub full_disks: u64,
    pub flipped_bits: u64,
    pub unread: u64,
    pub strays: u64,
    pub refused: u64,
    pub joins: u64,
    pub leaves: u64,
    pub turns: u64,
    /// Number of times that a member was resumed from its state image.
    pub images: u64,
    /// Watch responses that arrived in fragments.
    pub pieces: u64,
}

pub struct World {
    pub options: Options,
    pub now: u64,
    number: u64,
    queue: BTreeMap<(u64, u64), Event>,
    rng: Rng,
    pub members: Vec<Member>,
    by_id: BTreeMap<u64, usize>,
    membership: Membership,
    network: Network,
    partitions: u64,
    /// Fault for the next leader: its kind, the time after the election, and the duration, in
    /// microseconds.
    at_election: Option<(Act, u64, u64)>,
    clients: Vec<Client>,
    pub ops: Vec<Op>,
    /// One more than the highest operation number that a client drew, whether or not the operation
    /// was sent.
    pub drawn: usize,
    next_token: u64,
    waiting: BTreeMap<u64, (usize, Waiting)>,
    /// Client operations that have no response yet, by index.
    asking: BTreeMap<usize, Asking>,
    watchers: Vec<Watcher>,
    pub spans: Vec<Span>,
    by_stream: BTreeMap<(StreamId, i64), usize>,
    watch_ids: BTreeMap<StreamId, WatchIds>,
    transfers: BTreeMap<u64, Transfer>,
    /// Whether the next snapshot that a leader sends is lost.
    loses_next_snapshot: bool,
    /// A member that receives all messages but heartbeats late, and the delay in microseconds.
    lagging: Option<(usize, u64)>,
    /// A member whose disk completes no bulk I/O, and until when.
    stalled: Option<(usize, u64)>,
    /// A member whose disk completes no I/O at all, and until when.
    hung: Option<(usize, u64)>,
    /// Members whose WAL was damaged. Only they may refuse to start.
    damaged_wals: BTreeSet<usize>,
    garbling: Rng,
    guests: Guests,
    inspector: Inspector,
    pub raft: RaftCheck,
    pub times: Times,
    pub hashes: HashCheck,
    pub served: Vec<bool>,
    pub is_healed: bool,
    pub counts: Counts,
    /// Revision at which the cluster had converged.
    pub quiet_revision: i64,
    pub trace: Trace,
    pub failure: Option<Failure>,
}

impl World {
    pub fn new(options: Options, keeps_records: bool) -> World {
        let mut rng = Rng::new(options.seed ^ 0x0057_6f72_6c64);
        let network = Network::new(&options, rng.fork(1));
        let mut fault_rng = rng.fork(2);
        let whole = options.drawn();
        let clients = (0..options.clients).map(|i| Client::new(i, &options, rng.fork(3))).collect();
        let members = members::found(&options, &mut rng);
        let by_id = members.iter().enumerate().map(|(i, m)| (m.id, i)).collect();
        let watchers = (0..options.watchers)
            .map(|_| Watcher {
                stream: StreamId(0),
                id: 0,
                on: None,
                span: None,
                pieces: Vec::new(),
                pieces_of: 0,
            })
            .collect();
        let mut world = World {
            now: 0,
            number: 0,
            queue: BTreeMap::new(),
            rng,
            members,
            by_id,
            membership: Membership::new(Rng::new(options.seed ^ 0x4d65_6d62_6572)),
            network,
            partitions: 0,
            at_election: None,
            clients,
            ops: Vec::new(),
            drawn: 0,
            next_token: 0,
            waiting: BTreeMap::new(),
            asking: BTreeMap::new(),
            watchers,
            spans: Vec::new(),
            by_stream: BTreeMap::new(),
            watch_ids: BTreeMap::new(),
            transfers: BTreeMap::new(),
            loses_next_snapshot: false,
            lagging: None,
            stalled: None,
            hung: None,
            damaged_wals: BTreeSet::new(),
            garbling: Rng::new(options.seed ^ 0x6761_7262_6c65),
            guests: Guests::new(Rng::new(options.seed ^ 0x0047_7565_7374)),
            inspector: Inspector::new(Rng::new(options.seed ^ 0x496e_7370_6563)),
            raft: RaftCheck::new(),
            times: Times::default(),
            hashes: HashCheck::default(),
            served: vec![false; options.nodes],
            is_healed: false,
            counts: Counts::default(),
            quiet_revision: 0,
            trace: Trace::new(keeps_records),
            failure: None,
            options,
        };
        for node in 0..world.options.nodes {
            let after = world.rng.below(50_000);
            world.after(after, Event::Start { node });
        }
        for client in 0..world.options.clients {
            let after = world.rng.below(2_000_000);
            if world.options.less.keeps_client(client) {
                world.after(after, Event::Client { client });
            }
        }
        for watcher in 0..world.options.watchers {
            let after = world.rng.below(5_000_000);
            if world.options.less.keeps_watcher(watcher) {
                world.after(after, Event::Watch { watcher });
            }
        }
        let faults = fault::draw(&whole, &mut fault_rng);
        world.counts.faults = faults.len();
        for (at, fault) in Less::kept(&world.options, faults, Fault::node) {
            if let Fault::Upgrade { node, .. } = fault {
                world.members[node].version = OLDER;
            }
            world.after(at, Event::Fault { fault });
        }
        if world.options.guests > 0 {
            world.after(0, Event::Steward);
            (0..world.options.guests).for_each(|guest| world.after(0, Event::Visit { guest }));
        }
        if world.options.has_inspector {
            world.after(COMPARE_EVERY_US, Event::Inspect);
        }
        world.after(COMPARE_EVERY_US, Event::Compare);
        world.after(repair::SCRUB_EVERY_US, Event::ScrubSome);
        if world.options.quota_bytes > 0 || world.options.full_every_us > 0 {
            world.after(COMPARE_EVERY_US, Event::Tidy);
        }
        if world.options.goes_back {
            world.after(COMPARE_EVERY_US, Event::Version);
        }
        if world.options.member_every_us > 0 {
            world.after(world.options.member_every_us, Event::Operator);
        }
        world
    }

    /// Indexes of the machines that belong to the cluster, and whether each is a voter.
    pub fn counted(&self) -> impl Iterator<Item = (usize, bool)> {
        let members = self.members.iter().enumerate().filter(|(_, member)| member.is_member);
        members.map(|(node, member)| (node, !self.membership.is_learner(member.id)))
    }

    /// Runs the disaster recovery drill, for the case that only one member survives. It works on a
    /// copy.
    pub fn rescue(&self) -> Verdict {
        rescue::drill(self.options.seed, self.now, &self.members, &self.raft)
    }

    fn after(&mut self, us: u64, event: Event) {
        self.number += 1;
        self.queue.insert((self.now + us, self.number), event);
    }

    /// Runs until the given time, or until the first invariant violation.
    pub fn run_until(&mut self, until: u64) {
        while self.failure.is_none() {
            match self.queue.first_key_value() {
                Some(((at, _), _)) if *at <= until => {}
                _ => break,
            }
            let ((at, _), event) = self.queue.pop_first().expect("it was there");
            self.now = at;
            self.counts.events += 1;
            if self.counts.events > EVENTS_MAX {
                let detail = format!("at {} s of simulated time", self.now / 1_000_000);
                return self.fail(Failure::new("A run comes to an end.", detail));
            }
            self.happen(event);
        }
        self.now = self.now.max(until);
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Start { node } => self.start(node),
            Event::Wake { node, incarnation, at } => {
                let member = &mut self.members[node];
                if member.incarnation == incarnation && member.wake_at == at {
                    member.wake_at = u64::MAX;
                    self.turn(node, Input::Wake);
                }
            }
            Event::Deliver { to, id, message } => {
                let what = match self.members[to].host {
                    Some(_) => What::Arrive { id, to },
                    None => What::Drop { id, is_cut: false },
                };
                self.trace.note(self.now, what);
                self.turn(to, Input::Peer(message));
            }
            Event::Input { node, incarnation, input } => {
                if self.members[node].incarnation == incarnation {
                    self.turn(node, input);
                }
            }
            Event::Read { node, incarnation, range } => {
                if self.members[node].incarnation == incarnation {
                    self.read_piece(node, *range);
                }
            }
            Event::Chunk { node, incarnation, streamed } => {
                if self.members[node].incarnation == incarnation {
                    self.next_chunk(node, *streamed);
                }
            }
            Event::Inspect => self.inspect(),
            Event::DiskDone { node, incarnation, queue } => {
                self.disk_done(node, incarnation, queue);
            }
            Event::Client { client } => self.client_asks(client),
            Event::Again { op } => self.attempt(op),
            Event::Deadline { op } => self.deadline(op),
            Event::Fault { fault } if !self.is_healed => self.strike(fault),
            Event::Fault { .. } => {}
            Event::Mend { count } if count == self.partitions => self.mend(),
            Event::Mend { .. } => {}
            Event::Resume { node } => self.resume(node),
            Event::Change { node } if !self.is_healed => self.change_members(node),
            Event::Change { .. } => {}
            Event::Snapshot { number, body } => self.snapshot_arrives(number, body),
            Event::Stored { number, result } => self.snapshot_stored(number, &result),
            Event::Watch { watcher } => self.open_watch(watcher),
            Event::Replace { node } => self.replace(node),
            Event::Scrub { node } => self.scrub(node),
            Event::ScrubSome => self.scrub_some(),
            Event::Tidy => self.tidy_up(),
            Event::Room { node } => self.members[node].disk.inner.limit_bytes(None),
            Event::Steward => self.steward(),
            Event::Visit { guest } => self.visit(guest),
            Event::Operator => self.operate(),
            Event::Version => self.decide_version(),
            Event::Retire { node } => self.retire(node),
            Event::Compare => {
                self.compare();
                self.after(COMPARE_EVERY_US, Event::Compare);
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum CallFor {
    Op(usize),
    Aside(usize),
    Hash,
    Content,
    Probe,
    Change,
}
