//! The cluster that has the accidents, and what its operator can do and see.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use madsim::time::sleep;
use norn_harness::failure::{CheckResult, Failure};
use norn_harness::rng::Rng;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};
use norn_storage::MemDisk;

use crate::cluster_tier::auto::deployment::{
    Deployment, Entry, Installation, Spec, Status, Volume,
};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time in which the members do what they need no operator for. It covers a few dial timeouts.
pub(super) const REACTION_TIME: Duration = Duration::from_secs(20);
/// Time after which a member that should not serve would have begun to.
const OBSERVATION_TIME: Duration = Duration::from_secs(4);
/// Typical time between two steps of the operator, in microseconds.
const PAUSE_US: u64 = 300_000;

/// The Unix time at which a run begins: 2027-01-01.
const START_OF_RUN: Duration = Duration::from_secs(1_798_761_600);

const SERVES: &str = "A cluster that has all it needs serves without an operator.";

/// A disk that no pod has mounted, with the index of its [`Volume`].
pub(super) struct Unmounted {
    pub(super) disk: MemDisk,
    pub(super) volume: usize,
}

pub(super) struct Site {
    pub(super) deployment: Rc<Deployment>,
    pub(super) rng: Rng,
    /// The directories that mounts hide, by machine.
    pub(super) hidden: BTreeMap<Host, Unmounted>,
    /// The cluster that has acknowledged each revision.
    pub(super) revisions: BTreeMap<i64, u64>,
    /// Whether a tool has read the time.
    has_read_clock: bool,
}

impl Site {
    /// Starts three or five members. Most sites then have `join`, as in production.
    pub(super) async fn install(deployment: &Rc<Deployment>, rng: Rng) -> Result<Site, Failure> {
        let deployment = Rc::clone(deployment);
        let mut site = Site {
            deployment,
            rng,
            hidden: BTreeMap::new(),
            revisions: BTreeMap::new(),
            has_read_clock: false,
        };

        let size = *site.rng.pick(&[3, 3, 3, 5]);
        let list = (0..size).map(|number| entry(&format!("n{number}"), number)).collect();
        for host in site.add_installation(Spec { list, state: "auto" }) {
            site.start(host);
        }
        site.wait_for_all().await?;

        if site.rng.chance_permille(600) {
            site.deployment.installations.borrow_mut()[0].spec.state = "join";
            for pod in site.deployment.pods.borrow_mut().iter_mut() {
                pod.spec.state = "join";
            }
        }
        Ok(site)
    }

    /// The Unix time by the clock of the host that runs a tool. The first such host may have booted
    /// without a clock. A later recovery with a wrong clock could repeat revisions, as documented.
    pub(super) fn read_clock(&mut self) -> Duration {
        let is_first = !std::mem::replace(&mut self.has_read_clock, true);
        let is_unset = is_first && self.rng.chance_permille(300);

        if is_unset { world::now() } else { START_OF_RUN + world::now() }
    }

    /// Creates the pods of another cluster, without starting them.
    pub(super) fn add_installation(&self, spec: Spec) -> Vec<Host> {
        let installation = self.deployment.installations.borrow().len();
        let records = BTreeMap::new();

        let added = Installation { spec: spec.clone(), records, has_left_processes: false };
        self.deployment.installations.borrow_mut().push(added);

        spec.list.into_iter().map(|entry| self.deployment.create(installation, entry)).collect()
    }

    /// The machines of the listed members.
    pub(super) fn hosts(&self) -> Vec<Host> {
        self.deployment.listed(0)
    }

    /// The same, in a seeded order.
    pub(super) fn shuffled_hosts(&mut self) -> Vec<Host> {
        let mut hosts = self.hosts();
        hosts.sort_by_cached_key(|_| self.rng.next());
        hosts
    }

    pub(super) fn status(&self, host: Host) -> Option<Status> {
        self.deployment.pods.borrow()[host].status.clone()
    }

    /// The cluster in which this machine runs a voter with a leader.
    pub(super) fn serving_cluster(&self, host: Host) -> Option<u64> {
        self.status(host).filter(|status| status.has_leader).map(|status| status.cluster)
    }

    pub(super) async fn pause(&mut self) {
        sleep(Duration::from_micros(self.rng.heavy_tailed(PAUSE_US)).min(OBSERVATION_TIME)).await;
    }

    pub(super) fn start(&self, host: Host) {
        self.deployment.pods.borrow_mut()[host].is_stopped = false;
        self.deployment.start(host);
    }

    /// Ends a process, and keeps the supervisor from restarting it.
    pub(super) fn stop(&self, host: Host) {
        self.end(host, CrashKind::Process);
    }

    /// Like [`Site::stop`], for a machine that then responds to nothing.
    pub(super) fn switch_off(&self, host: Host) {
        self.end(host, CrashKind::Power);
    }

    pub(super) fn start_all(&self, hosts: &[Host]) {
        for &host in hosts {
            self.start(host);
        }
    }

    pub(super) fn stop_all(&self, hosts: &[Host]) {
        for &host in hosts {
            self.stop(host);
        }
    }

    pub(super) fn switch_off_all(&self, hosts: &[Host]) {
        for &host in hosts {
            self.switch_off(host);
        }
    }

    fn end(&self, host: Host, kind: CrashKind) {
        self.deployment.kill(host, kind);

        let pod = &mut self.deployment.pods.borrow_mut()[host];
        pod.is_stopped = true;
        pod.was_removed = false;
    }

    /// Gives a stopped pod another disk, and returns the one that it had.
    pub(super) fn exchange_disk(&self, host: Host, new: Unmounted) -> Unmounted {
        let disk = world::disk_of(host);
        world::install_disk(host, new.disk);

        let pod = &mut self.deployment.pods.borrow_mut()[host];
        pod.is_superseded = false;
        Unmounted { disk, volume: std::mem::replace(&mut pod.volume, new.volume) }
    }

    /// A disk whose contents no pod has run on yet.
    pub(super) fn new_volume(&self, disk: MemDisk) -> Unmounted {
        let mut volumes = self.deployment.volumes.borrow_mut();
        volumes.push(Volume::default());

        Unmounted { disk, volume: volumes.len() - 1 }
    }

    /// Gives a stopped pod an empty disk, and returns the one that it had.
    pub(super) fn empty_disk(&self, host: Host) -> Unmounted {
        self.exchange_disk(host, self.new_volume(MemDisk::new()))
    }

    /// Gives stopped pods empty disks, and discards the ones that they had.
    pub(super) fn empty_disks(&self, hosts: &[Host]) {
        for &host in hosts {
            self.empty_disk(host);
        }
    }

    /// Excuses the loss of the writes that none of these machines is known to hold.
    pub(super) fn keep_only_writes_on(&self, survivors: &[Host]) {
        let volume = |host: &Host| self.deployment.volume(&self.deployment.pod(*host));
        let volumes: Vec<Volume> = survivors.iter().map(volume).collect();

        let cluster = volumes[0].identity.expect("a survivor has run").0;
        let held = volumes.iter().map(|volume| volume.committed_index).max().unwrap_or(0);
        self.deployment.excused_after.borrow_mut().insert(cluster, held);
    }

    /// Excuses the loss of all writes of the recovered cluster that this machine is in.
    pub(super) async fn give_up_writes_of(&self, host: Host) -> CheckResult {
        self.wait_for(host).await?;
        let cluster = self.serving_cluster(host).expect("it serves");

        // Its first entry adds its first member, and is no write.
        self.deployment.excused_after.borrow_mut().insert(cluster, 1);
        Ok(())
    }

    /// Waits until a condition holds.
    pub(super) async fn expect(
        &self,
        invariant: &'static str,
        what: &str,
        holds: impl Fn() -> bool,
    ) -> CheckResult {
        let began = world::now();

        while !holds() {
            if world::now() - began > REACTION_TIME {
                return Err(Failure::new(invariant, format!("waited in vain until {what}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Lets the clients write for a few seconds.
    pub(super) async fn run_for_a_while(&self) {
        sleep(OBSERVATION_TIME).await;
    }

    /// Checks that a condition keeps holding for a while.
    pub(super) async fn observe(
        &self,
        invariant: &'static str,
        what: &str,
        holds: impl Fn() -> bool,
    ) -> CheckResult {
        let began = world::now();

        while world::now() - began < OBSERVATION_TIME {
            if !holds() {
                return Err(Failure::new(invariant, format!("it is not true that {what}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether these machines vote in one cluster with a leader, which has no other member, and all
    /// have published their URLs.
    pub(super) fn are_one_cluster(&self, hosts: &[Host]) -> bool {
        let cluster = self.serving_cluster(hosts[0]);
        let is_complete = |status: Status| {
            let has_run = |member: &norn_node::Member| !member.client_urls.is_empty();
            status.members.voters().count() == hosts.len() && status.members.iter().all(has_run)
        };

        cluster.is_some()
            && hosts.iter().all(|host| self.serving_cluster(*host) == cluster)
            && hosts.iter().all(|host| self.status(*host).is_some_and(is_complete))
    }

    pub(super) async fn wait_for_all(&self) -> CheckResult {
        let hosts = self.hosts();
        self.expect(SERVES, "all members vote", || self.are_one_cluster(&hosts)).await
    }

    /// Waits until a machine serves in some cluster.
    pub(super) async fn wait_for(&self, host: Host) -> CheckResult {
        self.expect(SERVES, &format!("@{host} serves"), || self.serving_cluster(host).is_some())
            .await
    }

    /// Cuts these machines off from all other pods.
    pub(super) fn isolate(&self, hosts: &[Host]) {
        let pods = self.deployment.pods.borrow().len();
        let others = (0..pods).filter(|other| !hosts.contains(other));
        let pairs = others.flat_map(|other| hosts.iter().map(move |host| (*host, other)));

        world::cut(pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect::<Vec<_>>());
        self.deployment.is_partitioned.set(true);
    }

    pub(super) fn heal(&self) {
        world::heal_links();
        self.deployment.is_partitioned.set(false);
    }
}

pub(super) fn entry(name: &str, host_number: usize) -> Entry {
    Entry { name: name.to_owned(), host_name: format!("h{host_number}") }
}
