//! The simulated cluster that an application runs against, and its fault injection.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use norn_harness::rng::Rng;
use norn_proto::etcdserverpb::MoveLeaderRequest;
use norn_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use norn_server::platform::runtime::simulated as world;
use norn_server::platform::runtime::simulated::{Clock, CrashKind};

use super::channel::Channel;
use super::{Instant, sleep};
use crate::cluster_tier::standalone::{self, MemberStatus, Observations, SeededEnvironment};

/// Timeout of [`Cluster::wait_for`] in simulated time, long enough for many elections.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SKEW_PPM_MAX: i64 = 500_000;
/// Start of the wall clocks, in seconds since 1970 (2023-11-14).
const WALL_CLOCK_START_S: u64 = 1_700_000_000;

/// A simulated cluster. Its members are numbered from 0. Clones refer to the same cluster.
#[derive(Clone)]
pub struct Cluster(Rc<ClusterInner>);

struct ClusterInner {
    count: usize,
    observations: Rc<RefCell<Observations>>,
    /// Partitioned pairs of members, each in both orders.
    partitions: RefCell<BTreeSet<(usize, usize)>>,
    paused: RefCell<BTreeSet<usize>>,
    fault_rng: RefCell<Rng>,
}

/// One fault of [`Cluster::inject_faults`].
struct RandomFault {
    kind: u64,
    member: usize,
    /// The other side of a partition.
    other: usize,
    duration: Duration,
    /// The time from its end to the next fault.
    rest: Duration,
}

impl Cluster {
    pub(super) fn start(seed: u64, count: usize) -> Cluster {
        let mut rng = Rng::new(seed ^ 0x4170_706c_6963);
        let observations = Rc::<RefCell<Observations>>::default();
        world::begin(Box::new(SeededEnvironment::new(rng.fork(1), Rc::clone(&observations))));

        let cluster = Cluster(Rc::new(ClusterInner {
            count,
            observations,
            partitions: RefCell::default(),
            paused: RefCell::default(),
            fault_rng: RefCell::new(rng.fork(2)),
        }));

        for member in 0..count {
            let clock = Clock::new(Duration::ZERO, 0, Duration::from_secs(WALL_CLOCK_START_S));
            world::add_machine(clock);
            cluster.launch(member);
        }
        cluster
    }

    fn launch(&self, member: usize) {
        standalone::start_member(member, 0..self.0.count);
    }

    /// A channel for gRPC clients of one member.
    pub fn channel(&self, member: usize) -> Channel {
        Channel::new(member)
    }

    /// Kills a member, like `kill -9`. All writes that it acknowledged survive
    /// [`Cluster::restart`].
    pub fn kill(&self, member: usize) {
        self.crash(member, CrashKind::Process);
    }

    /// Cuts the power of a member's machine. Writes that were not synced may be lost.
    pub fn cut_power(&self, member: usize) {
        self.crash(member, CrashKind::Power);
    }

    fn crash(&self, member: usize, kind: CrashKind) {
        self.0.paused.borrow_mut().remove(&member);
        self.0.observations.borrow_mut().standings.remove(&member);

        if world::is_running(member) {
            let draw = self.0.fault_rng.borrow_mut().next();
            world::kill(member, kind, draw);
        }
    }

    /// Starts a member that was killed.
    pub fn restart(&self, member: usize) {
        self.kill(member);
        self.launch(member);
    }

    /// Pauses a member. Its connections stay open, but it does not respond.
    pub fn pause(&self, member: usize) {
        self.0.paused.borrow_mut().insert(member);
        world::pause(member);
    }

    pub fn resume(&self, member: usize) {
        self.0.paused.borrow_mut().remove(&member);
        world::resume(member);
    }

    /// Partitions two members from each other. The application still reaches both.
    pub fn partition(&self, one: usize, other: usize) {
        self.0.partitions.borrow_mut().extend([(one, other), (other, one)]);
        world::cut([(one, other), (other, one)]);
    }

    /// Partitions a member from all others.
    pub fn isolate(&self, member: usize) {
        for other in (0..self.0.count).filter(|other| *other != member) {
            self.partition(member, other);
        }
    }

    /// Restores all links between members.
    pub fn heal(&self) {
        self.0.partitions.borrow_mut().clear();
        world::heal_links();
    }

    /// Makes a member's clock run too fast by so many parts per million, or too slowly if `ppm` is
    /// negative. 0 ends the skew, but the clock keeps the offset that it has gained.
    ///
    /// # Panics
    /// The clock's speed would differ from the true one by more than half.
    pub fn skew_clock(&self, member: usize, ppm: i64) {
        assert!(ppm.abs() <= SKEW_PPM_MAX, "a skew of {ppm} ppm is beyond {SKEW_PPM_MAX}");
        world::set_clock_rate(member, ppm);
    }

    /// Moves a member's clock forward. Its timers and leases expire that much earlier.
    pub fn jump_clock(&self, member: usize, by: Duration) {
        world::jump_clock(member, by);
    }

    /// Sets a member's wall clock back. As on a real machine, its timers do not change.
    pub fn set_wall_clock_back(&self, member: usize, by: Duration) {
        world::set_wall_clock_back(member, by);
    }

    /// The current leader. If several members believe that they lead, the one with the highest
    /// term.
    pub fn leader(&self) -> Option<usize> {
        let observations = self.0.observations.borrow();
        let paused = self.0.paused.borrow();

        let term_if_leader = |(member, status): (&usize, &MemberStatus)| {
            let leads = status.leader == status.id && !paused.contains(member);
            leads.then_some((status.term, *member))
        };
        observations.standings.iter().filter_map(term_if_leader).max().map(|(_, member)| member)
    }

    /// Transfers leadership to another member.
    ///
    /// # Errors
    /// There is no leader, the target is not running, or the leader rejects the transfer.
    pub async fn move_leader(&self, to: usize) -> Result<(), Box<dyn std::error::Error>> {
        let leader = self.leader().ok_or("no member leads")?;
        let target = self.0.observations.borrow().standings.get(&to).map(|status| status.id);
        let target_id = target.ok_or("the new leader does not run")?;

        let mut client = MaintenanceClient::new(self.channel(leader));
        client.move_leader(MoveLeaderRequest { target_id }).await?;
        Ok(())
    }

    /// Lines that a member has logged.
    pub fn log(&self, member: usize) -> String {
        self.0.observations.borrow().logs.get(&member).map(|log| log.join("\n")).unwrap_or_default()
    }

    /// Polls the closure until it returns `Some`.
    ///
    /// # Panics
    /// The closure returned `None` for a simulated minute.
    pub async fn wait_for<T>(
        &self,
        what: &str,
        mut check: impl AsyncFnMut(&Cluster) -> Option<T>,
    ) -> T {
        let began = Instant::now();
        loop {
            if let Some(found) = check(self).await {
                return found;
            }

            assert!(
                began.elapsed() < WAIT_TIMEOUT,
                "timed out after {WAIT_TIMEOUT:?} waiting for {what}"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Injects one random fault after another for this long: members are isolated, partitioned,
    /// paused or killed. Afterwards all members are running and connected.
    pub async fn inject_faults(&self, lasting: Duration) {
        let began = Instant::now();

        while began.elapsed() < lasting {
            let RandomFault { kind, member, other, duration, rest } = self.draw_fault();

            match kind {
                0 | 1 => self.isolate(member),
                2 if other != member => self.partition(member, other),
                3 => self.pause(member),
                _ => self.kill(member),
            }
            sleep(duration).await;

            match kind {
                0..=2 => self.heal(),
                3 => self.resume(member),
                _ => {}
            }

            if !world::is_running(member) {
                self.launch(member);
            }
            sleep(rest).await;
        }
    }

    fn draw_fault(&self) -> RandomFault {
        let mut rng = self.0.fault_rng.borrow_mut();
        let count = self.0.count as u64;

        let member = rng.below(count) as usize;
        let other = (member + 1 + rng.below(count.max(2) - 1) as usize) % self.0.count;
        let kind = rng.below(5);
        let duration = Duration::from_millis(rng.heavy_tailed(2_000));
        let rest = Duration::from_millis(rng.heavy_tailed(1_000));

        RandomFault { kind, member, other, duration, rest }
    }
}
