//! The state of a run, shared by the fault injector, the clients and the checkers.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::fault_log::{ClusterFault, MachineFault, OPEN_ENDED};
use norn_harness::record::EventKind;
use norn_harness::rng::Rng;
use norn_harness::trace::Trace;
use norn_node::{Credentials, NodeInput};
use norn_server::connections::tls::PeerTlsConnector;
use norn_server::platform::runtime::simulated as world;
use tempfile::TempDir;
use tokio::sync::Notify;

use super::certificates::Certificates;
use super::credentials::ROOT;
use super::fault::ClusterFault as ScheduledFault;
use super::holders::LockHolders;
use super::membership::{Membership, PEER_PORT};
use super::relay_queue::Relay;
use crate::checkers::invariants::convergence::MemberProgress;
use crate::checkers::invariants::hash::HashCheck;
use crate::checkers::invariants::lease::ApplyTimes;
use crate::checkers::invariants::raft::RaftCheck;
use crate::checkers::model::Model;
use crate::checkers::monitors::node::Monitors;
use crate::checkers::responses::{CallFailure, Circumstances, Exchange, Path};
use crate::driver::calls::{Abilities, CallGenerator};
use crate::driver::operator::{MemberReport, Task};
use crate::driver::rules::{ArmedRules, DueStep};
use crate::driver::watcher::WatchContext;
use crate::driver::{MemberStatus, MemberView};
use crate::event_log::history::{Op, OpRequest, Outcome};
use crate::event_log::of_node::describe_inputs;
use crate::event_log::watch_history::WatchHistory;
use crate::machine::CrashPoint;
use crate::run_plan::options::Options;
use crate::run_plan::setting::Deployment;
use crate::workload::rpc::Request;

/// The wall clocks begin at this Unix time (2023-11-14).
pub(super) const WALL_CLOCK_START: Duration = Duration::from_secs(1_700_000_000);
/// Lines of a member's log that are kept for a report.
const LOG_LINES: usize = 40;
/// Maximum number of machines that are neither members nor workload clients.
const EXTRA_MACHINES_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Member {
    /// Its progress after its last turn.
    pub(crate) place: Option<MemberProgress>,
    /// Its ID in that turn.
    pub id: u64,
    /// The entry of the old cluster whose data a restore has put on its disk, until its first turn.
    pub(crate) restored_index: Option<u64>,
    pub(crate) last_status: Option<MemberStatus>,
    /// Responses that its fullest watch stream has not handed to the connection.
    pub(crate) held_responses: usize,
    /// Incremented at every start.
    pub(crate) incarnation: u64,
    /// It is in the cluster's membership.
    pub(crate) is_member: bool,
    pub is_learner: bool,
    /// It was removed, and does not know it yet.
    pub(crate) is_leaving: bool,
    /// It was removed, and never comes back.
    pub(crate) is_retired: bool,
    /// It has taken at least one turn.
    pub(crate) was_open: bool,
    /// A sync failure was injected or it got SIGTERM, so its process may exit.
    pub(crate) may_end: bool,
    /// The last incarnation that got SIGTERM. A starting member exits only once it has a quorum.
    pub(crate) asked_to_end: Option<u64>,
    /// A file on its disk was corrupted: it may stop, but must give no wrong response.
    pub(crate) is_rotten: bool,
    /// It reports a hash that is not its data's, and whether it has ever done so.
    pub(crate) has_false_hash: bool,
    pub(crate) had_false_hash: bool,
    /// That file was part of the WAL: it may refuse to start, and is replaced then.
    pub(crate) has_damaged_wal: bool,
    /// It is not started again.
    pub(crate) is_replaced: bool,
    /// Time until which the member is paused.
    pub(crate) still_until_us: u64,
    pub(super) report: MemberReport,
    /// How long each of its turns takes, and until when.
    pub(crate) slow_turns: Option<(u64, u64)>,
    /// Disk batches until it crashes, and how.
    pub(crate) crash_in: Option<CrashPoint>,
    /// The next startup crashes after this many syncs.
    pub(crate) boot_syncs: u64,
    /// Time until which its disk completes no write.
    pub(crate) hung_until_us: u64,
    pub(crate) peer_port: u16,
    pub log: Vec<String>,
}

/// The last snapshot that was saved whole.
#[derive(Clone, Debug)]
pub(crate) struct Backup {
    pub file: PathBuf,
    pub revision: i64,
    pub index: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub turns: u64,
    /// Faults drawn, whether or not they were injected.
    pub(crate) faults: usize,
    /// One more than the highest operation number that a client drew, whether or not it was sent.
    pub drawn: usize,
    pub crashes: u64,
    pub(crate) boot_crashes: u64,
    pub ends: u64,
    pub partitions: u64,
    pub(crate) severed: u64,
    pub(super) full_disks: u64,
    pub(crate) jumps: u64,
    pub(crate) pieces: u64,
    pub bytes: u64,
    pub calls: u64,
    pub(crate) joins: u64,
    pub(crate) leaves: u64,
    pub(crate) flipped_bits: u64,
    pub replaced: u64,
    /// Chunks of garbage that were sent.
    pub(crate) spoilt: u64,
}

/// An event that a machine reports to the run's main loop.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// Its process ended by itself.
    Ended {
        host: usize,
        incarnation: u64,
        how: norn_server::serve::ProcessExit,
    },
    /// It is in the middle of a disk batch, where it was to crash.
    CrashPoint {
        host: usize,
        point: CrashPoint,
    },
    /// It became a member.
    Joined {
        host: usize,
    },
    /// A member starts sending a snapshot to another.
    SendsDatabase {
        from: usize,
        to: usize,
    },
    /// A rule has fired, and this step follows after its delay.
    RuleFired(DueStep),
    RuleStep(DueStep),
    Fault(ScheduledFault),
    Operator(Task),
    ScenarioEnded,
}

pub(crate) struct State {
    pub options: Options,
    pub members: RefCell<Vec<Member>>,
    pub ops: RefCell<Vec<Op>>,
    pub spans: RefCell<Vec<WatchHistory>>,
    /// The indexes of the spans that have not asked for previous values.
    pub without_previous: RefCell<BTreeSet<usize>>,
    /// Per watcher: its span, while it is open.
    pub open: RefCell<Vec<Option<usize>>>,
    pub membership: RefCell<Membership>,
    pub raft: RefCell<RaftCheck>,
    pub(super) monitors: RefCell<Monitors>,
    pub times: RefCell<ApplyTimes>,
    pub hashes: RefCell<HashCheck>,
    pub trace: RefCell<Trace>,
    pub counts: RefCell<Counts>,
    pub failure: RefCell<Option<Failure>>,
    pub events: RefCell<Vec<Event>>,
    /// The faults that wait for an overlap's activity, each with its time since then.
    pub(super) drawn_faults: RefCell<Vec<(u64, ScheduledFault)>>,
    /// Notified on every event or failure.
    pub bell: Notify,
    pub is_healed: Cell<bool>,
    /// A long idle period is in progress.
    pub is_unhurried: Cell<bool>,

    /// Generated calls that have been sent, and have neither a result nor a timeout yet.
    pub calls_in_flight: Cell<usize>,
    pub is_scenario_running: Cell<bool>,
    /// The machine that runs the scenarios.
    pub scenario_host: Cell<usize>,
    /// The running members are no longer the checked cluster.
    pub is_over: Cell<bool>,
    pub(super) rules: RefCell<ArmedRules>,
    pub(super) relay: Relay,

    /// Draws the styles of clients' connections.
    pub(super) styles: RefCell<Rng>,
    pub(super) calls: RefCell<CallGenerator>,
    /// By how much links are slower, and until when.
    pub slow_links: RefCell<BTreeMap<(usize, usize), (u64, u64)>>,
    /// Members whose turn takes time, and how long.
    pub in_turns: RefCell<Vec<(usize, u64)>>,
    pub turn_bell: Notify,
    /// How many bytes links carry in a second, and until when.
    pub narrow_links: RefCell<BTreeMap<(usize, usize), (u64, u64)>>,
    /// Limits of the links to the scenarios' machine: bytes per socket, and per second.
    pub scenario_link: Cell<(Option<usize>, Option<u64>)>,
    pub loses_next_snapshot: Cell<bool>,
    pub holders: RefCell<LockHolders>,
    /// The number of the outage's session, and whether it was lost.
    pub(super) session: Cell<(u64, bool)>,
    /// The machine of the `grpc-proxy`.
    pub proxy: Cell<Option<usize>>,
    /// Real files of the run: certificates and snapshots. They are removed at its end.
    pub files: RefCell<Option<TempDir>>,
    pub backup: RefCell<Option<Backup>>,
    /// With TLS: the certificate files, and the clients' TLS configuration.
    pub certificates: RefCell<Option<Certificates>>,
    pub dialling: Option<PeerTlsConnector>,
    /// Time until which a starting member may find a mismatched certificate and key.
    pub misfit_until_us: Cell<u64>,
    /// A member's address is changing. The others may not reach it until it has restarted.
    pub is_moving: Cell<bool>,
    /// The revision when the cluster had converged. `None`: it has not.
    pub quiet_revision: Cell<Option<i64>>,
    /// The sequence number of the last timestamp, which orders simultaneous events.
    sequence: Cell<u64>,
}

thread_local! {
    /// A machine's program starts with only its index, and finds the rest here.
    static STATE: RefCell<Option<Rc<State>>> = const { RefCell::new(None) };
}

/// # Panics
/// Outside of a run.
pub(super) fn state() -> Rc<State> {
    try_state().expect("a run is in progress")
}

/// `None` when simulating an application, which has no such state.
pub(super) fn try_state() -> Option<Rc<State>> {
    STATE.with_borrow(Option::clone)
}

impl State {
    pub(crate) fn begin(options: Options, keeps_records: bool) -> Rc<State> {
        let members = (0..options.machines())
            .map(|host| Member {
                is_member: host < options.nodes,
                peer_port: PEER_PORT,
                ..Member::default()
            })
            .collect();

        // Members, their clients, and a few auxiliary machines.
        let machines = options.machines() + options.clients + options.watchers + EXTRA_MACHINES_MAX;
        // A proxy must not use a certificate with a common name: all its clients would be that
        // user.
        let user = if options.setting.has_proxy { "" } else { ROOT };
        let files = TempDir::new().expect("a directory for temporary files");
        let certificates =
            options.setting.has_tls.then(|| Certificates::new(files.path(), machines, user));

        let state = Rc::new(State {
            dialling: certificates.as_ref().map(Certificates::client_tls),
            certificates: RefCell::new(certificates),
            files: RefCell::new(Some(files)),
            backup: RefCell::default(),
            misfit_until_us: Cell::new(0),
            is_moving: Cell::new(false),
            members: RefCell::new(members),
            ops: RefCell::default(),
            spans: RefCell::default(),
            without_previous: RefCell::default(),
            open: RefCell::new(vec![None; options.watchers]),
            membership: RefCell::default(),
            raft: RefCell::new(RaftCheck::new()),
            monitors: RefCell::default(),
            times: RefCell::default(),
            hashes: RefCell::default(),
            trace: RefCell::new(Trace::new(keeps_records)),
            counts: RefCell::default(),
            failure: RefCell::default(),
            events: RefCell::default(),
            drawn_faults: RefCell::default(),
            bell: Notify::new(),
            is_healed: Cell::new(false),
            is_unhurried: Cell::new(false),

            calls_in_flight: Cell::new(0),
            is_scenario_running: Cell::new(false),
            scenario_host: Cell::new(usize::MAX),
            is_over: Cell::new(false),
            rules: RefCell::default(),
            relay: Relay::default(),

            styles: RefCell::new(Rng::new(options.seed ^ 0x0053_7479_6c65)),
            calls: RefCell::new(CallGenerator::new(&options, Self::abilities(&options))),
            slow_links: RefCell::default(),
            in_turns: RefCell::default(),
            turn_bell: Notify::new(),
            narrow_links: RefCell::default(),
            scenario_link: Cell::default(),
            loses_next_snapshot: Cell::new(false),
            holders: RefCell::default(),
            session: Cell::default(),
            proxy: Cell::new(None),
            quiet_revision: Cell::new(None),
            sequence: Cell::new(0),
            options,
        });

        state.raft.borrow_mut().configure(&state.options);
        if state.options.has_noise() {
            state.trace.borrow_mut().faults.add_to_cluster(ClusterFault::Noise, 0, OPEN_ENDED);
        }

        STATE.set(Some(Rc::clone(&state)));
        state
    }

    /// What the deployment lets generated calls do.
    fn abilities(options: &Options) -> Abilities {
        Abilities {
            non_root_users: if options.setting.has_users {
                options.non_root_users.max(1)
            } else {
                0
            },
            has_guest_certificates: false,
            allows_anonymous: !options.setting.has_tls,
            has_fixed_members: !options.setting.moves_members
                && options.machines() == options.nodes,
        }
    }

    /// Real (undrifted) simulated time, in microseconds.
    pub(crate) fn now_us() -> u64 {
        world::now().as_micros() as u64
    }

    /// A timestamp that is later than all earlier ones.
    pub(crate) fn timestamp(&self) -> (u64, u64) {
        self.sequence.set(self.sequence.get() + 1);
        (State::now_us(), self.sequence.get())
    }

    /// # Panics
    /// After the end of the run.
    pub(crate) fn folder(&self) -> PathBuf {
        self.files.borrow().as_ref().expect("a run is in progress").path().to_owned()
    }

    /// Whether clients send auth tokens. They need none if their certificate names a user.
    pub(crate) fn uses_tokens(&self) -> bool {
        let Deployment { has_users, has_tls, has_proxy, .. } = self.options.setting;
        has_users && (!has_tls || has_proxy)
    }

    /// Whether a member is being moved, or the certificate is being exchanged.
    pub(crate) fn is_operator_busy(&self) -> bool {
        self.is_moving.get() || State::now_us() < self.misfit_until_us.get()
    }

    pub(crate) fn record(&self, what: EventKind) {
        self.trace.borrow_mut().record(State::now_us(), what);
    }

    pub(crate) fn record_with_detail(&self, what: EventKind, more: impl FnOnce() -> String) {
        self.trace.borrow_mut().record_with_detail(State::now_us(), what, more);
    }

    /// Records a fault that begins now, and that no event of the trace shows.
    pub(super) fn log_fault(&self, host: usize, fault: MachineFault, for_us: u64) {
        self.trace.borrow_mut().faults.add(host, fault, State::now_us(), for_us);
    }

    /// Like [`State::log_fault`], for a fault of more than one machine.
    pub(super) fn log_cluster_fault(&self, fault: ClusterFault, for_us: u64) {
        self.trace.borrow_mut().faults.add_to_cluster(fault, State::now_us(), for_us);
    }

    pub(crate) fn fail(&self, failure: Failure) {
        self.failure.borrow_mut().get_or_insert(failure);
        self.bell.notify_one();
    }

    /// Until [`State::end_turn`], a failure is attributed to this member and these inputs.
    pub(super) fn begin_turn(&self, host: usize, inputs: &[NodeInput]) {
        // The members run on for a moment after a failure.
        if !self.has_failed() {
            self.trace.borrow_mut().begin_turn(host, describe_inputs(inputs));
        }
    }

    /// Also call it after a panic, which may have interrupted a turn.
    pub(super) fn end_turn(&self) {
        let mut trace = self.trace.borrow_mut();

        if self.has_failed() {
            // After a panic the runtime's clock is gone.
            let last = trace.records.as_ref().and_then(|records| records.last());
            let at_us = last.map_or(0, |record| record.at).max(State::now_us());
            trace.record_violation(at_us);
        }
        trace.end_turn();
    }

    /// Runs a check, unless the model does not describe the running cluster.
    pub(super) fn check_with_model(&self, check: impl FnOnce(&Model) -> CheckResult) {
        let raft = self.raft.borrow();
        if raft.lost_at.is_none()
            && !self.is_over.get()
            && let Err(failure) = check(&raft.model)
        {
            self.fail(failure);
        }
    }

    /// What the model needs to know of a request that is sent to a machine now. `None`: that of a
    /// client with all members as endpoints.
    pub(super) fn begin_exchange(
        &self,
        host: Option<usize>,
        request: Request,
        token: Option<String>,
        timeout: Option<Duration>,
    ) -> Exchange {
        let members = self.members.borrow();
        let setting = &self.options.setting;
        let credentials = match token {
            Some(token) => Credentials::Token(token.into()),
            None if host.is_none() || (setting.has_tls && !setting.has_proxy) => {
                Credentials::Name(ROOT.into())
            }
            None => Credentials::None,
        };
        let applied = |member: &Member| member.place.map_or(0, |(applied, ..)| applied);
        let member = host.and_then(|host| members.get(host));
        let path = match (host, member) {
            (None, _) => Path::Library,
            (_, None) => Path::Proxy,
            _ => Path::Server,
        };

        // A server measures the timeout on its own clock, and gRPC rounds it to a coarser unit.
        let sent_us = State::now_us();
        let deadline_us = timeout.map(|timeout| sent_us + timeout.as_micros() as u64 * 9 / 10);

        let running = members.iter().filter(|member| member.place.is_some());
        let exchange = Exchange {
            request,
            credentials,
            path,
            member: member.filter(|member| member.place.is_some()).map(|member| member.id),
            machine: host.filter(|_| path == Path::Server),
            applied: member.map_or(0, applied),
            slowest: running.map(applied).min().unwrap_or(0),
            newest: self.raft.borrow().model.applied,
            sent_us,
            connected_us: None,
            deadline_us,
        };
        self.raft.borrow_mut().on_request_sent(&exchange, &mut self.trace.borrow_mut().faults);
        exchange
    }

    /// The incarnation of the member on a host, its last turn, and its last confirmed turn.
    pub(super) fn member_turns(&self, host: usize) -> Option<(u64, u64, u64)> {
        let members = self.members.borrow();
        let member =
            members.get(host).filter(|member| member.place.is_some() && !self.is_over.get())?;
        let (last, confirmed) = self.monitors.borrow_mut().turns(host);
        Some((member.incarnation, last, confirmed))
    }

    pub(super) fn end_exchange(&self, exchange: &Exchange, result: &Result<Bytes, CallFailure>) {
        if self.is_over.get() {
            return;
        }

        // A disk freezes when its machine loses power. The process lives on for a moment, and may
        // report that its disk has failed.
        let hosts = (0..self.options.machines()).filter(|_| result.is_err());
        for host in hosts.filter(|host| world::disk_of(*host).is_frozen()) {
            self.log_fault(host, MachineFault::Down, 1);
        }

        let trace = self.trace.borrow();
        let times = self.times.borrow();
        let circumstances =
            Circumstances { now_us: State::now_us(), faults: &trace.faults, times: &times };
        if let Err(failure) = self.raft.borrow_mut().check_response(circumstances, exchange, result)
        {
            self.fail(failure);
        }
    }

    pub(super) fn member_views(&self) -> Vec<MemberView> {
        let membership = self.membership.borrow();
        let view = |(node, member): (usize, &Member)| MemberView {
            node,
            id: membership.member_on(node).map_or(0, |member| member.id),
            is_voter: !member.is_learner,
            incarnation: member.incarnation,
            status: member.place.and(member.last_status),
        };
        let members = self.members.borrow();
        members.iter().enumerate().filter(|(_, member)| member.is_member).map(view).collect()
    }

    /// Adds an operation, and returns its index in the history.
    pub(super) fn begin_op(&self, client: usize, node: usize, ask: OpRequest) -> usize {
        let called = self.timestamp();
        let outcome = Outcome::Unknown;
        let mut ops = self.ops.borrow_mut();
        ops.push(Op { client, node, incarnation: 0, ask, called, returned: None, outcome });
        ops.len() - 1
    }

    /// `incarnation`: the one that has responded, if that is known.
    pub(super) fn end_op(&self, at: usize, incarnation: Option<u64>, outcome: Outcome) {
        let op = &mut self.ops.borrow_mut()[at];
        op.incarnation = incarnation.unwrap_or(u64::MAX - at as u64);
        op.outcome = outcome;
        op.returned = Some(self.timestamp());
    }

    /// Waits so long that a periodic task runs several times, however short the fault phase is.
    pub(super) async fn sleep_part_of_run(&self, rng: &mut Rng) {
        let run_us = self.options.safety_us;
        madsim::time::sleep(Duration::from_micros(rng.between(run_us / 10, run_us / 2))).await;
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }

    pub(crate) fn push_event(&self, event: Event) {
        self.events.borrow_mut().push(event);
        self.bell.notify_one();
    }

    /// Call it from the run's own task: one that a machine spawns would die with that machine.
    pub(crate) fn push_event_later(self: &Rc<State>, after_us: u64, event: Event) {
        let state = Rc::clone(self);
        madsim::task::spawn_local(async move {
            madsim::time::sleep(Duration::from_micros(after_us)).await;
            state.push_event(event);
        });
    }

    pub(crate) fn push_log_line(&self, host: usize, line: &str) {
        let mut members = self.members.borrow_mut();
        let Some(member) = members.get_mut(host) else { return };
        if member.log.len() == LOG_LINES {
            member.log.remove(0);
        }
        member.log.push(line.to_owned());
        // Its process may take a while to exit.
        if line.contains("server stopped") {
            member.place = None;
        }
    }

    pub(super) fn in_watch_context<T>(&self, act: impl FnOnce(WatchContext<'_>) -> T) -> T {
        act(WatchContext {
            options: &self.options,
            model: &self.raft.borrow().model,
            spans: &mut self.spans.borrow_mut(),
            without_previous: &mut self.without_previous.borrow_mut(),
            trace: &mut self.trace.borrow_mut(),
            moment: self.timestamp(),
            is_healed: self.is_healed.get(),
        })
    }

    pub(crate) fn running_voters(&self) -> Vec<usize> {
        let voters = self.member_views().into_iter().filter(|member| member.is_voter);
        voters.map(|member| member.node).filter(|host| world::is_running(*host)).collect()
    }

    /// A member's applied index. 0: it does not run.
    pub(crate) fn applied(&self, host: usize) -> u64 {
        self.members.borrow()[host].place.map_or(0, |(applied, ..)| applied)
    }

    /// The machines of the current members.
    pub(crate) fn endpoints(&self) -> Vec<usize> {
        let members = self.members.borrow();
        (0..members.len()).filter(|host| members[*host].is_member).collect()
    }

    /// Picks a current member by a random number.
    pub(crate) fn pick_member(&self, drawn: usize) -> usize {
        let hosts = self.endpoints();
        hosts[drawn % hosts.len()]
    }

    /// The leader of the highest term in which any member has one.
    pub(crate) fn leader(&self) -> Option<usize> {
        let members = self.members.borrow();
        let led =
            members.iter().filter_map(|member| member.place).filter(|(.., leader)| *leader != 0);
        self.raft.borrow().leader_of(led.map(|(_, term, _)| term).max()?)
    }
}

/// Adds a machine whose clock keeps true time.
pub(crate) fn add_exact_machine() -> usize {
    world::add_machine(world::Clock::new(Duration::from_millis(1), 0, WALL_CLOCK_START))
}
