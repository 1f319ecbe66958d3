//! The simulated cluster that an application runs against, and its fault injection.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use norn_proto::etcdserverpb::MoveLeaderRequest;
use norn_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use norn_server::machine::runtime::net::address;
use norn_server::machine::runtime::simulated::{self as world, Clock, Death};

use super::channel::Channel;
use super::luck::{Luck, Seen, Standing};
use super::{Instant, sleep};
use crate::cluster::{grpc, members};
use crate::rng::Rng;

/// Timeout of [`Cluster::wait_for`] in simulated time, long enough for many elections.
const WAIT_LIMIT: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Start of the wall clocks, in seconds since 1970 (2023-11-14).
const WALL: u64 = 1_700_000_000;

/// A simulated cluster. Its members are numbered from 0. Clones refer to the same cluster.
#[derive(Clone)]
pub struct Cluster(Rc<Inner>);

struct Inner {
    count: usize,
    seen: Rc<RefCell<Seen>>,
    /// Partitioned pairs of members, each in both orders.
    cut: RefCell<BTreeSet<(usize, usize)>>,
    paused: RefCell<BTreeSet<usize>>,
    troubles: RefCell<Rng>,
}

impl Cluster {
    pub(super) fn start(seed: u64, count: usize) -> Cluster {
        let mut rng = Rng::new(seed ^ 0x4170_706c_6963);
        let seen = Rc::<RefCell<Seen>>::default();
        world::begin(Box::new(Luck::new(rng.fork(1), Rc::clone(&seen))));
        let troubles = RefCell::new(rng.fork(2));
        let (cut, paused) = (RefCell::default(), RefCell::default());
        let cluster = Cluster(Rc::new(Inner { count, seen, cut, paused, troubles }));
        for member in 0..count {
            world::add_machine(Clock::new(Duration::ZERO, 0, Duration::from_secs(WALL)));
            cluster.launch(member);
        }
        cluster
    }

    fn launch(&self, member: usize) {
        let url = |member: usize, port: u16| format!("http://{}:{port}", address(member));
        let all: Vec<String> =
            (0..self.0.count).map(|n| format!("n{n}={}", url(n, 2380))).collect();
        let args = vec![
            format!("--name=n{member}"),
            format!("--data-dir=n{member}"),
            format!("--listen-client-urls={}", url(member, grpc::CLIENT_PORT)),
            format!("--advertise-client-urls={}", url(member, grpc::CLIENT_PORT)),
            format!("--listen-peer-urls={}", url(member, 2380)),
            format!("--initial-advertise-peer-urls={}", url(member, 2380)),
            format!("--initial-cluster={}", all.join(",")),
        ];
        world::start(member, &format!("n{member}"), move || async move {
            if let Err(refusal) = members::nornd(args).await {
                panic!("a member's flags were refused: {refusal}");
            }
        });
    }

    /// A channel for gRPC clients of one member.
    pub fn channel(&self, member: usize) -> Channel {
        Channel::new(member)
    }

    /// Kills a member, like `kill -9`. All writes that it acknowledged survive
    /// [`Cluster::restart`].
    pub fn kill(&self, member: usize) {
        self.end(member, Death::Process);
    }

    /// Cuts the power of a member's machine. Writes that were not synced may be lost.
    pub fn cut_power(&self, member: usize) {
        self.end(member, Death::Power);
    }

    fn end(&self, member: usize, death: Death) {
        self.0.paused.borrow_mut().remove(&member);
        self.0.seen.borrow_mut().standings.remove(&member);
        if world::is_running(member) {
            let draw = self.0.troubles.borrow_mut().next();
            world::kill(member, death, draw);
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
    pub fn cut(&self, one: usize, other: usize) {
        self.0.cut.borrow_mut().extend([(one, other), (other, one)]);
        world::cut([(one, other), (other, one)]);
    }

    /// Partitions a member from all others.
    pub fn isolate(&self, member: usize) {
        (0..self.0.count)
            .filter(|other| *other != member)
            .for_each(|other| self.cut(member, other));
    }

    /// Restores all links between members.
    pub fn heal(&self) {
        self.0.cut.borrow_mut().clear();
        world::mend();
    }

    /// The current leader. If several members believe that they lead, the one with the highest
    /// term.
    pub fn leader(&self) -> Option<usize> {
        let (seen, paused) = (self.0.seen.borrow(), self.0.paused.borrow());
        let leads = |(member, standing): (&usize, &Standing)| {
            let leads = standing.leader == standing.id && !paused.contains(member);
            leads.then_some((standing.term, *member))
        };
        seen.standings.iter().filter_map(leads).max().map(|(_, member)| member)
    }

    /// Transfers leadership to another member.
    ///
    /// # Errors
    /// There is no leader, the target is not running, or the leader rejects the transfer.
    pub async fn move_leader(&self, to: usize) -> Result<(), Box<dyn std::error::Error>> {
        let leader = self.leader().ok_or("no member leads")?;
        let target = self.0.seen.borrow().standings.get(&to).map(|standing| standing.id);
        let target_id = target.ok_or("the new leader does not run")?;
        let mut client = MaintenanceClient::new(self.channel(leader));
        client.move_leader(MoveLeaderRequest { target_id }).await?;
        Ok(())
    }

    /// Lines that a member has logged.
    pub fn log(&self, member: usize) -> String {
        self.0.seen.borrow().logs.get(&member).map(|log| log.join("\n")).unwrap_or_default()
    }

    /// Polls the closure until it returns `Some`.
    ///
    /// # Panics
    /// The closure returned `None` for a simulated minute.
    pub async fn wait_for<T>(
        &self,
        what: &str,
        mut look: impl AsyncFnMut(&Cluster) -> Option<T>,
    ) -> T {
        let began = Instant::now();
        loop {
            if let Some(found) = look(self).await {
                return found;
            }
            assert!(
                began.elapsed() < WAIT_LIMIT,
                "timed out after {WAIT_LIMIT:?} waiting for {what}"
            );
            sleep(LOOK_EVERY).await;
        }
    }

    /// Injects one random fault after another for this long: members are isolated, partitioned,
    /// paused or killed. Afterwards all members are running and connected.
    pub async fn trouble(&self, lasting: Duration) {
        let began = Instant::now();
        while began.elapsed() < lasting {
            let (kind, member, other, for_ms, rest_ms) = {
                let mut rng = self.0.troubles.borrow_mut();
                let count = self.0.count as u64;
                let member = rng.below(count) as usize;
                let other = (member + 1 + rng.below(count.max(2) - 1) as usize) % self.0.count;
                (rng.below(5), member, other, rng.heavy(2_000), rng.heavy(1_000))
            };
            let during = Duration::from_millis(for_ms);
            match kind {
                0 | 1 => self.isolate(member),
                2 if other != member => self.cut(member, other),
                3 => self.pause(member),
                _ => self.kill(member),
            }
            sleep(during).await;
            match kind {
                0..=2 => self.heal(),
                3 => self.resume(member),
                _ => {}
            }
            if !world::is_running(member) {
                self.launch(member);
            }
            sleep(Duration::from_millis(rest_ms)).await;
        }
    }
}
