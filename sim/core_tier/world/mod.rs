//! The simulated world of the core tier: the cluster, its clients and its faults, driven by one
//! event queue ordered by (time, sequence number).

mod actions;
mod calls;
mod clients;
mod comparison;
mod disk_corruption;
mod driven;
mod exports;
mod faults;
mod images;
mod journal;
mod large_reads;
mod members;
mod membership;
mod message_corruption;
mod power_losses;
mod repair;
mod space;
mod traffic;
mod uncommitted_changes;
mod unreadable;
mod watchers;

use std::collections::{BTreeMap, BTreeSet};

use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault;
use norn_harness::fault::Fault;
use norn_harness::fault_log::{ClusterFault, OPEN_ENDED};
use norn_harness::network::Network;
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_harness::trace::Trace;
use norn_node::{NodeInput, StreamId};
use norn_raft::Message;
use norn_storage::{DiskError, DiskQueue, FileName};

use self::calls::StreamedRange;
use self::exports::{Export, ExportKey, ExportReader};
use self::large_reads::LargeRead;
use self::membership::Membership;
use self::uncommitted_changes::ChangeDrills;
use self::watchers::{WatchIds, WatchSlot};
use crate::checkers::invariants::hash::HashCheck;
use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::invariants::versions::OLDER;
use crate::checkers::monitors::node::Monitors;
use crate::checkers::responses::Exchange;
use crate::core_tier::disaster_recovery;
use crate::core_tier::member::Member;
use crate::driver;
use crate::driver::calls::{Call, CallGenerator, HistoryWatch};
use crate::driver::client::Client;
use crate::driver::operator::{self, Task};
use crate::driver::rules::{ArmedRules, DueStep};
use crate::event_log::history::Op;
use crate::event_log::watch_history::WatchHistory;
use crate::run_plan::focus::Focus;
use crate::run_plan::options::Options;
use crate::run_plan::reductions::Reductions;
use crate::run_plan::rules;

const QUEUES: [DiskQueue; 2] = [DiskQueue::Log, DiskQueue::Bulk];
/// Time between two comparisons of all members.
const COMPARE_INTERVAL_US: u64 = 700_000;
/// Maximum number of events in a run: twenty times as many as in the longest run that passed.
/// Beyond that, messages are probably triggering each other endlessly.
const EVENTS_MAX: u64 = 40_000_000;
/// After the fault phase, the members' state changes little, and is compared this much less often.
const HEALED_SLOWDOWN: u64 = 10;

enum ScheduledEvent {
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
        input: NodeInput,
    },
    /// The next chunk of a large range response.
    Read {
        node: usize,
        incarnation: u64,
        range: Box<LargeRead>,
    },
    /// The next chunk of a streamed range response.
    Chunk(Box<StreamedRange>),
    GenerateCall,
    CancelCall {
        call_id: u64,
    },
    DiskDone {
        node: usize,
        incarnation: u64,
        queue: usize,
    },
    Client {
        client: usize,
    },
    /// The next attempt of an operation.
    Retry {
        op: usize,
    },
    Deadline {
        op: usize,
    },
    Fault {
        fault: Fault,
    },
    RestoreLinks {
        count: u64,
    },
    Resume {
        node: usize,
    },
    PowerLoss {
        node: usize,
    },
    ReadExport {
        node: usize,
        incarnation: u64,
        file: FileName,
    },
    /// A transfer arrives. It has no export if it has failed.
    Snapshot {
        number: u64,
        export: Option<Export>,
    },
    Stored {
        node: usize,
        number: u64,
        result: Result<(), DiskError>,
    },
    Watch {
        watcher: usize,
    },
    Compare,
    Operator(Task),
    FreeDiskSpace {
        node: usize,
    },
    Retire {
        node: usize,
    },
    Scrub {
        node: usize,
    },
    ScrubRandomMember,
    RuleStep(DueStep),
}

/// Who is waiting for a reply.
#[derive(Debug)]
enum PendingCall {
    Op {
        op: usize,
    },
    /// An operation that belongs to no client.
    BackgroundOp {
        op: usize,
    },
    Hash,
    Change,
    /// An export for a member that repairs its store.
    Donor {
        to: usize,
    },
    Generated(Box<Call>),
}

struct SnapshotTransfer {
    id: u64,
    from: (usize, u64),
    to: usize,
    message: Message,
    /// The index of its database, once the receiver is storing that.
    stored: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub events: u64,
    /// Faults drawn, whether or not they were injected.
    pub(crate) faults: usize,
    pub crashes: u64,
    pub(crate) boot_crashes: u64,
    pub(crate) failed_syncs: u64,
    pub partitions: u64,
    pub(crate) snapshots: u64,
    pub messages: u64,
    pub(crate) full_disks: u64,
    pub(crate) flipped_bits: u64,
    /// Injected read errors.
    pub(crate) unread: u64,
    /// Misdirected writes.
    pub(crate) strays: u64,
    pub refused: u64,
    pub(crate) joins: u64,
    pub(crate) leaves: u64,
    pub turns: u64,
    /// Number of times that a member was resumed from its state image.
    pub images: u64,
    /// Watch responses that arrived in fragments.
    pub(crate) pieces: u64,
}

/// Lists the counts that are not zero.
impl std::fmt::Display for Counts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} events", self.events)?;
        let counts = [
            (self.turns, "turns"),
            (self.messages, "messages"),
            (self.faults as u64, "faults"),
            (self.crashes, "crashes"),
            (self.boot_crashes, "crashes during startup"),
            (self.partitions, "partitions"),
            (self.failed_syncs, "failed fsyncs"),
            (self.unread, "failed reads"),
            (self.strays, "misdirected writes"),
            (self.full_disks, "full disks"),
            (self.flipped_bits, "flipped bits"),
            (self.refused, "refused starts"),
            (self.snapshots, "snapshots"),
            (self.joins, "members added"),
            (self.leaves, "members removed"),
            (self.images, "resumptions from an image"),
            (self.pieces, "fragmented watch responses"),
        ];

        let mut occurred = counts.iter().filter(|(count, _)| *count > 0);
        occurred.try_for_each(|(count, name)| write!(f, ", {count} {name}"))
    }
}

pub(crate) struct World {
    pub options: Options,
    pub now: u64,
    number: u64,
    queue: BTreeMap<(u64, u64), ScheduledEvent>,
    rng: Rng,
    pub members: Vec<Member>,
    by_id: BTreeMap<u64, usize>,
    membership: Membership,
    network: Network,
    partitions: u64,
    clients: Vec<Client>,
    pub ops: Vec<Op>,
    /// One more than the highest operation number that a client drew, whether or not the operation
    /// was sent.
    pub drawn: usize,
    next_call_id: u64,
    waiting: BTreeMap<u64, (usize, PendingCall)>,
    /// Client operations that have no response yet, by index, with the ID of their latest call.
    in_flight: BTreeMap<usize, u64>,
    watchers: Vec<WatchSlot>,
    pub spans: Vec<WatchHistory>,
    /// The indexes of the spans that have not asked for previous values.
    pub(super) without_previous: BTreeSet<usize>,
    by_stream: BTreeMap<(StreamId, i64), usize>,
    watch_ids: BTreeMap<StreamId, WatchIds>,
    /// Watch responses of which some parts have arrived.
    watch_parts: BTreeMap<StreamId, norn_node::WatchAssembler>,
    transfers: BTreeMap<u64, SnapshotTransfer>,
    /// By machine and file.
    exports: BTreeMap<ExportKey, ExportReader>,
    /// Whether the next snapshot that a leader sends is lost.
    loses_next_snapshot: bool,
    /// A member that receives all messages but heartbeats late, and until when.
    lagging: Option<(usize, u64)>,
    /// A member whose disk completes no bulk I/O, and until when.
    stalled: Option<(usize, u64)>,
    /// Members whose disk completes no I/O at all, and until when.
    hung: BTreeMap<usize, u64>,
    /// Members whose disk is full, and until when.
    full: BTreeMap<usize, u64>,
    /// When a member was last told that its disk is nearly full.
    measured_us: Option<u64>,
    /// Members whose appends are lost if they have entries, and until when.
    losing_appends: BTreeMap<usize, u64>,
    /// The faults that are not scheduled yet, each with its time since the first may occur.
    drawn_faults: Vec<(u64, Fault)>,
    rules: ArmedRules,
    /// Errors of the operations that belong to no client.
    errors: BTreeMap<usize, norn_node::Error>,
    /// Members whose WAL was damaged. Only they may refuse to start.
    damaged_wals: BTreeSet<usize>,
    corruption_rng: Rng,
    calls: CallGenerator,
    /// What the model needs to know of each call without a response, by ID.
    exchanges: BTreeMap<u64, Exchange>,
    generated_watches: BTreeMap<StreamId, (Call, HistoryWatch)>,
    /// Whether the clients of large ranges have stopped reading.
    holds_readers: bool,
    focus: Focus,
    monitors: Monitors,
    /// How often each kind of write was in flight, with and without space on the disk.
    write_kinds: BTreeMap<(u64, bool), u64>,
    change_drills: ChangeDrills,
    pub raft: RaftCheck,
    pub times: ApplyTimes,
    pub(crate) hashes: HashCheck,
    pub(crate) is_healed: bool,
    pub counts: Counts,
    /// Revision at which the cluster had converged.
    pub(crate) quiet_revision: i64,
    /// Number of watches that had begun by then. A later one may have no time to catch up.
    pub(super) quiet_spans: usize,
    pub trace: Trace,
    pub failure: Option<Failure>,
}

impl World {
    pub(crate) fn new(options: Options, keeps_records: bool) -> World {
        let mut rng = Rng::new(options.seed ^ 0x0057_6f72_6c64);
        let network = Network::new(options.links(), rng.fork(1));
        let mut fault_rng = rng.fork(2);
        let clients =
            (0..options.clients).map(|number| Client::new(number, &options, rng.fork(3))).collect();
        let members = members::initial_members(&options, &mut rng);
        let by_id = members.iter().enumerate().map(|(node, member)| (member.id, node)).collect();
        let watchers =
            (0..options.watchers).map(|number| WatchSlot::new(number, rng.fork(4))).collect();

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
            clients,
            ops: Vec::new(),
            drawn: 0,
            next_call_id: 0,
            waiting: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            watchers,
            spans: Vec::new(),
            without_previous: BTreeSet::new(),
            by_stream: BTreeMap::new(),
            watch_ids: BTreeMap::new(),
            watch_parts: BTreeMap::new(),
            transfers: BTreeMap::new(),
            exports: BTreeMap::new(),
            loses_next_snapshot: false,
            lagging: None,
            stalled: None,
            hung: BTreeMap::new(),
            full: BTreeMap::new(),
            measured_us: None,
            losing_appends: BTreeMap::new(),
            drawn_faults: Vec::new(),
            rules: ArmedRules::default(),
            errors: BTreeMap::new(),
            damaged_wals: BTreeSet::new(),
            corruption_rng: Rng::new(options.seed ^ 0x6761_7262_6c65),
            calls: calls::generator(&options),
            exchanges: BTreeMap::new(),
            generated_watches: BTreeMap::new(),
            holds_readers: false,
            focus: options.focus(),
            monitors: Monitors::default(),
            write_kinds: BTreeMap::new(),
            change_drills: ChangeDrills::default(),
            raft: RaftCheck::for_watchers(options.watchers),
            times: ApplyTimes::default(),
            hashes: HashCheck::default(),
            is_healed: false,
            counts: Counts::default(),
            quiet_revision: 0,
            quiet_spans: 0,
            trace: Trace::new(keeps_records),
            failure: None,
            options,
        };

        world.raft.configure(&world.options);
        if world.options.has_noise() {
            world.trace.faults.add_to_cluster(ClusterFault::Noise, 0, OPEN_ENDED);
        }
        world.schedule_first_events(&mut fault_rng);
        world
    }

    /// Schedules the starts of members, clients and watchers, all faults, and the periodic events.
    fn schedule_first_events(&mut self, fault_rng: &mut Rng) {
        for node in 0..self.options.nodes {
            let after = self.rng.below(50_000);
            self.schedule(after, ScheduledEvent::Start { node });
        }

        // A reduced run draws for the clients and watchers that it leaves out too, so that the
        // others behave as in the whole run.
        for client in 0..self.options.clients {
            let after = self.clients[client].first_pause_us(&self.options);
            if self.options.less.keeps_client(client) {
                self.schedule(after, ScheduledEvent::Client { client });
            }
        }
        for watcher in 0..self.options.watchers {
            let after = self.watchers[watcher].role.first_pause_us(&self.options);
            if self.options.less.keeps_watcher(watcher) {
                self.schedule(after, ScheduledEvent::Watch { watcher });
            }
        }

        let faults = fault::draw(&self.options.unreduced().fault_plan(), fault_rng);
        let (rules, rule_count) = rules::draw(&self.options, faults.len());
        self.rules = ArmedRules::new(rules);
        self.counts.faults = faults.len() + rule_count;
        self.drawn_faults = Reductions::filter_faults(&self.options, faults, Fault::node);
        if self.options.overlap().is_none() {
            self.schedule_faults();
        }

        self.schedule(0, ScheduledEvent::GenerateCall);
        self.schedule(COMPARE_INTERVAL_US, ScheduledEvent::Compare);
        self.schedule(repair::SCRUB_INTERVAL_US, ScheduledEvent::ScrubRandomMember);
        operator::start(self);
    }

    fn schedule_faults(&mut self) {
        for (after_us, fault) in std::mem::take(&mut self.drawn_faults) {
            if let Fault::Upgrade { node, .. } = fault {
                self.members[node].version = OLDER;
            }
            self.schedule(after_us, ScheduledEvent::Fault { fault });
        }
    }

    /// Indexes of the machines that belong to the cluster, and whether each is a voter.
    pub(crate) fn current_members(&self) -> impl Iterator<Item = (usize, bool)> {
        let members = self.members.iter().enumerate().filter(|(_, member)| member.is_member);
        members.map(|(node, member)| (node, !self.membership.is_learner(member.id)))
    }

    /// Runs the disaster recovery drill, for the case that only one member survives. It works on a
    /// copy.
    pub(crate) fn check_disaster_recovery(&self) -> CheckResult {
        disaster_recovery::drill(self.options.seed, self.now, &self.members, &self.raft)
    }

    /// Adds an event to the queue. Events of the same time run in the order in which they were
    /// added.
    fn schedule(&mut self, after_us: u64, event: ScheduledEvent) {
        self.number += 1;
        self.queue.insert((self.now + after_us, self.number), event);
    }

    /// Runs until the given time, or until the first invariant violation.
    pub(crate) fn run_until(&mut self, until: u64) {
        while self.failure.is_none() {
            let Some(next) = self.queue.first_entry() else { break };
            let (at_us, _) = *next.key();
            if at_us > until {
                break;
            }

            let event = next.remove();
            self.now = at_us;
            self.counts.events += 1;
            if self.counts.events > EVENTS_MAX {
                let detail = format!("at {} s of simulated time", self.now / 1_000_000);
                return self.fail(Failure::new("Every run terminates.", detail));
            }

            self.handle_event(event);
        }
        self.now = self.now.max(until);
    }

    /// Handles one event. An event that names an incarnation is dropped if that process has exited.
    fn handle_event(&mut self, event: ScheduledEvent) {
        match event {
            ScheduledEvent::Start { node } => self.start(node),
            ScheduledEvent::Wake { node, incarnation, at } => {
                self.on_wake(node, incarnation, at);
            }
            ScheduledEvent::Deliver { to, id, message } => self.on_message_arrival(to, id, message),
            ScheduledEvent::Input { node, incarnation, input } => {
                if self.members[node].incarnation == incarnation {
                    self.turn(node, input);
                }
            }
            ScheduledEvent::Read { node, incarnation, range } => {
                if self.members[node].incarnation == incarnation {
                    self.read_range_chunk(node, *range);
                }
            }
            ScheduledEvent::Chunk(streamed) => self.next_chunk(*streamed),
            ScheduledEvent::GenerateCall => self.generate_call(),
            ScheduledEvent::CancelCall { call_id } => self.cancel_call(call_id),
            ScheduledEvent::DiskDone { node, incarnation, queue } => {
                self.on_disk_completion(node, incarnation, queue);
            }
            ScheduledEvent::Client { client } => self.start_client_op(client),
            ScheduledEvent::Retry { op } => self.attempt(op),
            ScheduledEvent::Deadline { op } => self.on_deadline(op),
            ScheduledEvent::Fault { fault } if !self.is_healed => self.inject(fault),
            ScheduledEvent::Fault { .. } => {}
            ScheduledEvent::RestoreLinks { count } if count == self.partitions => {
                self.restore_links();
            }
            ScheduledEvent::RestoreLinks { .. } => {}
            ScheduledEvent::Resume { node } => self.resume(node),
            ScheduledEvent::PowerLoss { node } => {
                if !self.is_healed && self.members[node].host.is_some() {
                    self.crash(node, true, 100_000);
                }
            }
            ScheduledEvent::ReadExport { node, incarnation, file } => {
                if self.members[node].incarnation == incarnation {
                    self.read_export(node, file);
                }
            }
            ScheduledEvent::Snapshot { number, export } => {
                self.on_snapshot_received(number, export);
            }
            ScheduledEvent::Stored { node, number, result } => {
                self.on_snapshot_stored(node, number, &result);
            }
            ScheduledEvent::Watch { watcher } => self.open_watch(watcher),
            ScheduledEvent::Scrub { node } => self.scrub(node),
            ScheduledEvent::ScrubRandomMember => self.scrub_random_member(),
            ScheduledEvent::RuleStep(due) if !self.is_healed => driver::rules::execute(self, due),
            ScheduledEvent::RuleStep(_) => {}
            ScheduledEvent::FreeDiskSpace { node } => {
                if self.full.get(&node).is_none_or(|until| *until <= self.now) {
                    self.free_disk(node);
                }
            }
            ScheduledEvent::Operator(task) => operator::run(self, task),
            ScheduledEvent::Retire { node } => self.retire(node),
            ScheduledEvent::Compare => self.run_periodic_comparison(),
        }
    }

    /// Fires a member's timer, unless another has replaced it.
    fn on_wake(&mut self, node: usize, incarnation: u64, at: u64) {
        let member = &mut self.members[node];
        if member.incarnation == incarnation && member.wake_at == at {
            member.wake_at = u64::MAX;
            self.turn(node, NodeInput::Wake);
        }
    }

    fn run_periodic_comparison(&mut self) {
        self.compare_members();
        self.remove_unneeded_segments();

        let slowdown = if self.is_healed { HEALED_SLOWDOWN } else { 1 };
        self.schedule(COMPARE_INTERVAL_US * slowdown, ScheduledEvent::Compare);
    }

    fn on_message_arrival(&mut self, to: usize, id: u64, message: Message) {
        let kind = match self.members[to].host {
            Some(_) => EventKind::Arrive { id, to },
            None => EventKind::Drop { id, is_cut: false },
        };
        self.trace.record(self.now, kind);
        self.turn(to, NodeInput::Message(message));
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CallPurpose {
    Op(usize),
    Aside(usize),
    Hash,
    Content,
    Change,
}
