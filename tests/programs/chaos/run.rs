//! One cluster under observation: its load, its checks, and the measurements of each step.

use std::time::{Duration, Instant};

use norn_tests::Client;
use norn_tests::req::get;
use tokio::task::JoinSet;

use crate::chaos::check;
use crate::chaos::clients::counters::ClientLog;
use crate::chaos::clients::leases::{GrantedLease, Leases};
use crate::chaos::clients::probe::AvailabilityProber;
use crate::chaos::clients::watches::Watches;
use crate::chaos::clients::{Clients, Workload};
use crate::chaos::corruption::Tally;
use crate::chaos::leftovers;
use crate::chaos::members::{Leadership, Members};
use crate::chaos::problem::{Problem, eventually};
use crate::chaos::profiles::Profile;
use crate::chaos::schedule::{Load, Targets};
use crate::chaos::stalls::Stalls;
use crate::chaos::verdict::{Impact, RESOLUTION, Step};

/// Time between the requests of the client that overwrites and reads its keys. Many clusters share
/// the machine.
const CLIENT_PAUSE: Duration = Duration::from_millis(400);

pub(crate) struct Run {
    pub members: Members,
    pub probe: AvailabilityProber,
    pub watches: Watches,
    /// As of the end of the last step.
    pub leadership: Leadership,
    /// Members that the schedule has stopped.
    pub down: Vec<usize>,
    /// Members with a lasting disk fault. They may exit or fall behind.
    pub impaired: Vec<usize>,
    pub load: Load,
    pub steps: Vec<Step>,
    /// The number of the current episode, from 1.
    pub episode: usize,
    /// The deadline of each wait for the cluster.
    pub timeout: Duration,
    /// A revision that is never compacted, and not after any write in `logs`.
    pub first_revision: i64,
    pub repairs: Tally,
    pub summary: Vec<String>,
    pub details: Vec<String>,
    pub(crate) profile: Profile,
    leases: Leases,
    stalls: Stalls,
    /// The counters at the end of the last step.
    mark: Mark,
    load_tasks: JoinSet<()>,
    clients: Option<Clients>,
    logs: Vec<ClientLog>,
}

struct Mark {
    time: Instant,
    stalled: Duration,
    elections_won: usize,
}

impl Run {
    pub(crate) fn new(members: Members, profile: Profile) -> Run {
        Run {
            members,
            probe: AvailabilityProber::default(),
            watches: Watches::default(),
            leadership: Leadership::default(),
            down: Vec::new(),
            impaired: Vec::new(),
            load: Load::Idle,
            steps: Vec::new(),
            episode: 0,
            timeout: profile.timeout(),
            first_revision: 1,
            repairs: Tally::default(),
            summary: Vec::new(),
            details: Vec::new(),
            profile,
            leases: Leases::default(),
            stalls: Stalls::start(),
            mark: Mark { time: Instant::now(), stalled: Duration::ZERO, elections_won: 0 },
            load_tasks: JoinSet::new(),
            clients: None,
            logs: Vec::new(),
        }
    }

    pub(crate) async fn bootstrap(&mut self, count: usize) -> Result<(), Problem> {
        for _ in 0..count {
            self.members.provision()?;
        }
        for member in 0..count {
            self.start(member).await?;
        }

        self.leadership = self.members.settle(&[]).await?;
        if self.profile.is_timed() {
            self.write_through_all().await?;
        } else {
            self.members.wait_ready();
        }
        self.mark = self.now();
        Ok(())
    }

    /// Starts a member, and in a timed schedule its watch.
    pub(crate) async fn start(&mut self, member: usize) -> Result<(), Problem> {
        self.down.retain(|other| *other != member);
        if self.profile.is_timed() {
            self.watches.start(member, &self.members.clients[member]);
        }
        self.members.start(member).await
    }

    pub(crate) fn start_clients(&mut self, workload: Workload) {
        assert!(self.clients.is_none(), "one workload runs at a time");
        self.clients = Some(Clients::start(workload, self.members.cluster.urls()));
    }

    /// Returns the summary of the workload, if one was running.
    async fn stop_clients(&mut self) -> Option<String> {
        let observations = self.clients.take()?.stop().await;
        self.logs.extend(observations.logs);
        Some(observations.summary)
    }

    /// Lets the clients also fail over to the members that were provisioned after their start.
    pub(crate) fn announce_members(&self) {
        if let Some(clients) = &self.clients {
            clients.state.set_urls(self.members.cluster.urls());
        }
    }

    pub(crate) fn resolve(&self, targets: Targets) -> Vec<usize> {
        targets.resolve(self.members.count(), self.leadership.leader, &self.impaired)
    }

    /// A client of a member without a fault.
    pub(crate) fn healthy_client(&self) -> Client {
        let is_healthy = |m: &usize| !self.down.contains(m) && !self.impaired.contains(m);
        let member = (0..self.members.count()).find(is_healthy).expect("a healthy member");
        self.members.clients[member].clone()
    }

    pub(crate) async fn begin_episode(&mut self, load: Load) -> Result<(), Problem> {
        self.episode += 1;
        self.load = load;
        let clients = self.members.clients.clone();

        if load != Load::Idle {
            let lease = self.grant_lease(true).await?;
            self.load_tasks.spawn(self.leases.clone().renew(clients.clone(), lease));
            self.load_tasks.spawn(self.probe.clone().run(clients, load));
        }
        if load == Load::Writes {
            let clients = self.episode..self.episode + 1;
            self.start_clients(Workload { clients, pause: CLIENT_PAUSE });
        }
        self.mark.time = Instant::now();
        Ok(())
    }

    /// Must be called just before each fault.
    pub(crate) async fn begin_fault(&self) -> Result<(), Problem> {
        if self.profile.is_timed() {
            // This lease is never renewed, and the fault delays its expiry.
            self.grant_lease(false).await?;
        }
        Ok(())
    }

    async fn grant_lease(&self, is_renewed: bool) -> Result<GrantedLease, Problem> {
        let client = self.healthy_client();
        eventually("a lease", self.timeout, async || self.leases.grant(&client, is_renewed).await)
            .await
    }

    /// Waits until the healthy members have a leader and serve, and records the step that has led
    /// there. The next step begins at once, so that no election and no outage is missed.
    pub(crate) async fn end_step(
        &mut self,
        name: &str,
        impact: Impact,
    ) -> Result<&mut Step, Problem> {
        let before = self.leadership;
        let faulty = [&self.down[..], &self.impaired].concat();
        self.leadership = self.members.settle(&faulty).await?;
        if self.leadership.leader != before.leader && self.leadership.term == before.term {
            // A status has the term of the last applied entry. A read waits for one of this term.
            let client = self.healthy_client();
            eventually("a read", self.timeout, async || client.range(get("any")).await).await?;
            self.leadership = self.members.settle(&faulty).await?;
        }

        let settled = Instant::now();
        if self.load != Load::Idle {
            eventually("service", self.timeout, async || self.probe.served_after(settled)).await?;
        }

        let now = self.now();
        let start = std::mem::replace(&mut self.mark, now);
        let end = &self.mark;

        // A restore resets the term.
        let elections = self.leadership.term.saturating_sub(before.term) as u32;
        let has_bad_disk = self.impaired.contains(&before.leader);
        self.steps.push(Step {
            name: format!("{} ({name})", self.episode),
            impact: if has_bad_disk { impact.max(Impact::LeaderFault) } else { impact },
            length: end.time - start.time,
            outage: match self.load {
                Load::Idle => Duration::ZERO,
                Load::Writes | Load::Reads => self.probe.outage(start.time, end.time),
            },
            elections,
            split_votes: elections.saturating_sub((end.elections_won - start.elections_won) as u32),
            stall: end.stalled - start.stalled,
            failover: None,
        });
        Ok(self.steps.last_mut().expect("it was just added"))
    }

    fn now(&self) -> Mark {
        let elections_won = self.members.elections_won();
        Mark { time: Instant::now(), stalled: self.stalls.total(), elections_won }
    }

    /// Checks the cluster after all faults have ended.
    pub(crate) async fn end_episode(&mut self) -> Result<(), Problem> {
        if self.profile.is_timed() {
            return self.end_timed_episode().await;
        }

        self.members.wait_ready();
        self.end_step("afterwards", Impact::None).await?;
        Ok(())
    }

    /// The leases come first, because any write would end the idle time.
    async fn end_timed_episode(&mut self) -> Result<(), Problem> {
        self.leases.wait_for_expiry(&self.watches, &self.stalls).await?;
        let slowest = self.write_through_all().await?.saturating_sub(RESOLUTION);
        let step = self.end_step("afterwards", Impact::None).await?;
        step.outage = step.outage.max(slowest);

        self.load_tasks.shutdown().await;
        self.leases.abandon_all();
        self.stop_clients().await;
        self.members.check_membership().await
    }

    /// Writes through each member, and waits for the watches. Returns the longest time that a
    /// member took, including its failed attempts.
    async fn write_through_all(&self) -> Result<Duration, Problem> {
        let mut slowest = Duration::ZERO;
        let mut revision = 0;
        for client in &self.members.clients {
            let start = Instant::now();
            let write = async || self.probe.write(client).await;
            revision = eventually("a write through each member", self.timeout, write).await?;
            slowest = slowest.max(start.elapsed());
        }
        self.watches.wait_for(revision).await?;
        Ok(slowest)
    }

    /// The checks at the end of a schedule. Returns the violations.
    pub(crate) async fn check_final_state(&mut self) -> Result<Vec<Problem>, Problem> {
        let summary = self.stop_clients().await;
        self.summary.extend(summary);
        if self.profile.is_timed() {
            self.leases.wait_for_expiry(&self.watches, &self.stalls).await?;
            self.write_through_all().await?;
            self.logs.push(self.probe.take_log());
        }
        self.members.settle(&[]).await?;

        let mut findings = Vec::new();
        if !self.logs.is_empty() {
            findings = check::check(&self.members.cluster, &self.logs, self.first_revision).await;
        }

        let mut problems = self.repairs.check();
        if self.profile.is_timed() {
            let events = self.watches.events();
            check::compare_with_client_logs(&events, &self.logs, "watches", &mut findings);

            let servers = &self.members.cluster.servers;
            problems.extend(servers.iter().filter_map(|server| leftovers::check(server).err()));
        }
        Ok(findings.into_iter().map(Problem::History).chain(problems).collect())
    }

    /// The violations that were observed along the way, also if the run has ended early.
    pub(crate) fn take_violations(&self) -> Vec<Problem> {
        let mut problems = self.probe.take_problems();
        problems.extend(self.watches.take_problems());
        problems.extend(self.leases.expired_early(&self.watches));

        for server in &self.members.cluster.servers {
            let lines = server.panics().into_iter().filter(|line| self.profile.is_crash(line));
            problems.extend(
                lines.map(|line| Problem::Panic { member: server.setup.name.clone(), line }),
            );
        }
        problems
    }
}
