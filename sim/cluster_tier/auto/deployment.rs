//! Installations, their pods and volumes, and the supervisor that restarts processes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use madsim::task::spawn_local;
use madsim::time::sleep;
use norn_harness::failure::Failure;
use norn_harness::rng::Rng;
use norn_harness::small_runs::Steps;
use norn_node::Members;
use norn_server::platform::runtime::simulated::{self as world, CrashKind, Host};
use norn_server::serve::ProcessExit;
use tokio::sync::Notify;

use crate::cluster_tier::members::{run_nornd, run_removed_nornd};
use crate::cluster_tier::state::add_exact_machine;
use crate::cluster_tier::traced;

/// The most voters that members grow to by themselves.
pub(super) const VOTERS_MAX: usize = 7;
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// An entry of `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) host_name: String,
}

impl Entry {
    pub(super) fn url(&self) -> String {
        format!("http://{}:2380", self.host_name)
    }
}

/// The flags that all pods of an installation have, from their next recreation on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Spec {
    pub(super) list: Vec<Entry>,
    pub(super) state: &'static str,
}

/// A cluster's owner. All installations use the same names, and differ only in their tokens.
pub(super) struct Installation {
    pub(super) spec: Spec,
    /// The machines that each host name has had. The last is current.
    pub(super) records: BTreeMap<String, Vec<Host>>,
    /// Whether a process went on running after its pod was recreated.
    pub(super) has_left_processes: bool,
}

/// A data directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Volume {
    /// Cluster ID and member ID.
    pub(super) identity: Option<(u64, u64)>,
    /// Whether it has applied an entry of a leader.
    pub(super) is_used: bool,
    /// The last entry that is durable.
    pub(super) last_index: u64,
    /// The last one that is also known to be committed.
    pub(super) committed_index: u64,
}

/// A write that a cluster has acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) cluster: u64,
    pub(super) key: Bytes,
    pub(super) revision: i64,
    /// Its entry is not later than this one.
    pub(super) index_max: u64,
}

/// A node after its last turn.
#[derive(Clone, Debug)]
pub(super) struct Status {
    pub(super) cluster: u64,
    pub(super) id: u64,
    pub(super) revision: i64,
    pub(super) is_leader: bool,
    pub(super) has_leader: bool,
    pub(super) has_leaders_entries: bool,
    pub(super) has_pending_change: bool,
    pub(super) members: Members,
}

/// What runs on one machine. Its index is that of the machine.
#[derive(Clone, Debug)]
pub(super) struct Pod {
    pub(super) installation: usize,
    pub(super) entry: Entry,
    pub(super) spec: Spec,
    pub(super) volume: usize,
    /// Whether the supervisor keeps its process running.
    pub(super) is_wanted: bool,
    /// Whether no other pod has taken its name.
    pub(super) is_current: bool,
    /// Whether the operator has stopped its process.
    pub(super) is_stopped: bool,
    pub(super) was_removed: bool,
    /// Whether its member has stopped for another cluster, since it got its volume.
    pub(super) is_superseded: bool,
    /// Whether it is started in a way that it may refuse. It is not restarted then.
    pub(super) is_expected_to_exit: bool,
    /// Whether its process has a reason to exit with an error.
    pub(super) may_fail: bool,
    pub(super) forces_new_cluster: bool,
    pub(super) extra_flags: Vec<String>,
    pub(super) status: Option<Status>,
    /// Incremented at every start and every kill.
    pub(super) incarnation: u64,
    pub(super) killed_at: Duration,
}

/// A step towards voting that a pod has logged.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    pub(super) host: Host,
    pub(super) step: &'static str,
}

/// The end of a process, with its pod's incarnation.
struct Exit {
    host: Host,
    incarnation: u64,
    exit: ProcessExit,
}

pub(super) struct Deployment {
    pub(super) installations: RefCell<Vec<Installation>>,
    pub(super) pods: RefCell<Vec<Pod>>,
    pub(super) volumes: RefCell<Vec<Volume>>,
    pub(super) acknowledged: RefCell<Vec<Write>>,
    /// By cluster, the entry after which an accident or a choice has lost its writes.
    pub(super) excused_after: RefCell<BTreeMap<u64, u64>>,
    /// The clusters that were only rehearsals. Their responses may arrive after they are deleted.
    pub(super) rehearsals: RefCell<BTreeSet<u64>>,
    /// The longest delay of a packet, while a check relies on timely responses.
    pub(super) link_delay_max: Cell<Duration>,
    /// Members that the operator has asked to remove.
    pub(super) removals: RefCell<Vec<u64>>,
    /// The newest applied index of each cluster, and its members then.
    pub(super) newest_members: RefCell<BTreeMap<u64, (u64, Members)>>,
    pub(super) last_progress: Cell<Progress>,
    /// Notified at each change of `last_progress`.
    pub(super) progressed: Notify,
    pub(super) is_healed: Cell<bool>,
    /// Whether an accident has cut links.
    pub(super) is_partitioned: Cell<bool>,
    pub(super) steps: Steps,
    pub(super) failure: RefCell<Option<Failure>>,
    pub(super) failed: Notify,
    /// The exits that `supervise` has yet to handle.
    exits: RefCell<Vec<Exit>>,
    exited: Notify,
    /// Flags of all pods, which the seed varies.
    flags: Vec<String>,
    rng: RefCell<Rng>,
}

thread_local! {
    static DEPLOYMENT: RefCell<Option<Rc<Deployment>>> = const { RefCell::new(None) };
}

pub(super) fn deployment() -> Rc<Deployment> {
    DEPLOYMENT.with_borrow(Option::clone).expect("a run is in progress")
}

impl Deployment {
    pub(super) fn begin(mut rng: Rng, steps: Steps) -> Rc<Deployment> {
        let mut flags = vec![format!("--max-learners={}", rng.pick(&[1, 1, 2]))];
        if rng.chance_permille(400) {
            flags.extend(["--snapshot-count=20", "--snapshot-catchup-entries=10"].map(Into::into));
        }

        let deployment = Rc::new(Deployment {
            installations: RefCell::default(),
            pods: RefCell::default(),
            volumes: RefCell::default(),
            acknowledged: RefCell::default(),
            excused_after: RefCell::default(),
            rehearsals: RefCell::default(),
            is_partitioned: Cell::new(false),
            link_delay_max: Cell::new(Duration::MAX),
            removals: RefCell::default(),
            newest_members: RefCell::default(),
            last_progress: Cell::default(),
            progressed: Notify::new(),
            is_healed: Cell::new(false),
            steps,
            failure: RefCell::default(),
            failed: Notify::new(),
            exits: RefCell::default(),
            exited: Notify::new(),
            flags,
            rng: RefCell::new(rng),
        });
        DEPLOYMENT.set(Some(Rc::clone(&deployment)));
        deployment
    }

    /// Whether the members soon drop their log entries, and send snapshots instead.
    pub(super) fn has_short_logs(&self) -> bool {
        self.flags.iter().any(|flag| flag.starts_with("--snapshot-count"))
    }

    pub(super) fn note(&self, host: Host, step: impl std::fmt::Display) {
        let pod = &self.pods.borrow()[host];
        let name = format!("{}.t{}@{host}", pod.entry.host_name, pod.installation);

        self.steps.note(format!("{name} (n{}): {step}", host + 1));
    }

    pub(super) fn fail(&self, invariant: &'static str, detail: String) {
        self.failure.borrow_mut().get_or_insert(Failure::new(invariant, detail));
        self.steps.end();
        self.failed.notify_one();
    }

    pub(super) fn pod(&self, host: Host) -> Pod {
        self.pods.borrow()[host].clone()
    }

    pub(super) fn spec(&self, installation: usize) -> Spec {
        self.installations.borrow()[installation].spec.clone()
    }

    pub(super) fn volume(&self, pod: &Pod) -> Volume {
        self.volumes.borrow()[pod.volume].clone()
    }

    /// The wanted pods that satisfy a condition.
    pub(super) fn hosts(&self, condition: impl Fn(&Pod) -> bool) -> Vec<Host> {
        let pods = self.pods.borrow();
        (0..pods.len()).filter(|host| pods[*host].is_wanted && condition(&pods[*host])).collect()
    }

    /// The current pods of an installation's list.
    pub(super) fn listed(&self, installation: usize) -> Vec<Host> {
        let list = self.spec(installation).list;
        self.hosts(|pod| {
            pod.installation == installation && pod.is_current && list.contains(&pod.entry)
        })
    }

    /// Creates a pod with an empty volume on a new machine, and points its name there.
    pub(super) fn create(&self, installation: usize, entry: Entry) -> Host {
        let host = add_exact_machine();
        let spec = self.spec(installation);
        let records = &mut self.installations.borrow_mut()[installation].records;
        records.entry(entry.host_name.clone()).or_default().push(host);

        let mut volumes = self.volumes.borrow_mut();
        volumes.push(Volume::default());
        self.pods.borrow_mut().push(Pod {
            installation,
            entry,
            spec,
            volume: volumes.len() - 1,
            is_wanted: true,
            is_current: true,
            is_stopped: false,
            was_removed: false,
            is_superseded: false,
            is_expected_to_exit: false,
            extra_flags: Vec::new(),
            may_fail: false,
            forces_new_cluster: false,
            status: None,
            incarnation: 0,
            killed_at: Duration::ZERO,
        });
        host
    }

    /// Kills a pod's process, and does not start it again.
    pub(super) fn delete(&self, host: Host, kind: CrashKind) {
        self.kill(host, kind);
        self.pods.borrow_mut()[host].is_wanted = false;
    }

    /// Replaces a pod with one that has the current flags. Returns its machine.
    pub(super) fn recreate(&self, host: Host, kind: CrashKind, keeps_volume: bool) -> Host {
        self.delete(host, kind);
        let old = self.pod(host);
        let new = self.create(old.installation, old.entry);
        if keeps_volume {
            world::install_disk(new, world::disk_of(host));
            self.pods.borrow_mut()[new].volume = old.volume;
            self.pods.borrow_mut()[new].is_superseded = old.is_superseded;
        }

        let volume = if keeps_volume { "its" } else { "an empty" };
        self.note(host, format!("recreated @{new} with {volume} volume, after {kind:?}"));
        new
    }

    pub(super) fn kill(&self, host: Host, kind: CrashKind) {
        let seed = self.rng.borrow_mut().next();
        // A frozen disk is one that has lost power.
        let kind = if world::disk_of(host).is_frozen() { CrashKind::Power } else { kind };

        let pod = &mut self.pods.borrow_mut()[host];
        if world::is_running(host) {
            pod.killed_at = world::now();
        }
        traced::kill(host, kind, seed, &self.steps);
        pod.status = None;
        pod.may_fail = false;
        pod.incarnation += 1;
    }

    pub(super) fn start_after(&self, host: Host, delay: Duration) {
        spawn_local(async move {
            sleep(delay).await;
            deployment().start(host);
        });
    }

    /// Starts `nornd` in a pod, unless it runs already or is meant to stay down.
    pub(super) fn start(&self, host: Host) {
        let pod = self.pod(host);
        // With `new`, a member that was removed exits for good.
        let has_ended = pod.was_removed && pod.spec.state == "new";
        if world::is_running(host) || !pod.is_wanted || pod.is_stopped || has_ended {
            return;
        }

        self.note(host, format!("start, {} of {}", pod.spec.state, pod.spec.list.len()));
        let args = self.command_line(&pod);

        let incarnation = pod.incarnation + 1;
        let was_removed = pod.was_removed;
        self.pods.borrow_mut()[host] = Pod { incarnation, forces_new_cluster: false, ..pod };
        self.steps.start(host);
        world::start(host, "pod", move || async move {
            let exit =
                if was_removed { run_removed_nornd(args).await } else { run_nornd(args).await };
            deployment().on_exit(host, incarnation, exit.expect("the harness' own command line"));
        });
    }

    fn command_line(&self, pod: &Pod) -> Vec<String> {
        let entries = pod.spec.list.iter();
        let initial_cluster: Vec<_> =
            entries.map(|entry| format!("{}={}", entry.name, entry.url())).collect();
        let mut args = vec![
            format!("--name={}", pod.entry.name),
            "--data-dir=/data".to_owned(),
            "--listen-client-urls=http://0.0.0.0:2379".to_owned(),
            format!("--initial-cluster={}", initial_cluster.join(",")),
            format!("--initial-cluster-state={}", pod.spec.state),
            format!("--initial-cluster-token=t{}", pod.installation),
            format!("--force-new-cluster={}", pod.forces_new_cluster),
        ];
        args.extend(self.flags.iter().chain(&pod.extra_flags).cloned());

        if pod.spec.state == "new" {
            args.push("--listen-peer-urls=http://0.0.0.0:2380".to_owned());
            args.push(format!("--initial-advertise-peer-urls={}", pod.entry.url()));
            args.push(format!("--advertise-client-urls=http://{}:2379", pod.entry.host_name));
        }
        args
    }

    pub(super) fn on_exit(&self, host: Host, incarnation: u64, exit: ProcessExit) {
        self.exits.borrow_mut().push(Exit { host, incarnation, exit });
        self.exited.notify_one();
    }

    /// Restarts processes that exit. A real server starts over, or stays idle after its removal,
    /// within its process.
    pub(super) async fn supervise(self: Rc<Self>) {
        loop {
            self.exited.notified().await;
            for Exit { host, incarnation, exit } in self.exits.take() {
                let pod = self.pod(host);
                if pod.incarnation != incarnation {
                    continue;
                }

                self.note(host, format!("exit: {exit:?}"));
                let may_fail =
                    pod.may_fail || pod.is_expected_to_exit || world::disk_of(host).is_frozen();
                if exit == ProcessExit::Code(1) && !may_fail {
                    let invariant = "A member that manages itself waits, and never exits.";
                    self.fail(invariant, format!("@{host}"));
                }

                self.kill(host, CrashKind::Process);
                self.pods.borrow_mut()[host].was_removed = exit == ProcessExit::Code(0);
                self.pods.borrow_mut()[host].is_stopped = pod.is_expected_to_exit;
                self.start_after(host, RESTART_DELAY);
            }
        }
    }
}
