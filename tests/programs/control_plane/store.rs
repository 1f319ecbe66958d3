//! The store's members, started with the command lines of kubeadm's static pods and joined as
//! `kubeadm join` does.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use norn_tests::command::{Output, run};
use serde_json::Value;

use crate::control_plane::kubeadm::Kubeadm;
use crate::control_plane::machines::{self, address};
use crate::control_plane::programs::Program;

const KEY_LIMIT_FLAG: &str = "--max-keys-per-prefix";
/// The limit for a resource that nothing else in the cluster creates.
pub(crate) const POD_TEMPLATES_MAX: usize = 40;

const CTL_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Time allowed for a new member to catch up and be promoted.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Programs under test: those of Norn or of etcd.
pub(crate) struct Programs {
    pub server: PathBuf,
    pub ctl: PathBuf,
}

pub(crate) struct StoreCluster {
    /// Whether the server has limits on keys, which etcd lacks.
    pub has_key_limit: bool,
    programs: Programs,
    dir: PathBuf,
    /// kubeadm's TLS flags for a client.
    pub credentials: Vec<String>,
    /// Members in the order of their machines.
    pub members: Vec<Program>,
}

pub(crate) fn client_url(machine: usize) -> String {
    format!("https://{}:2379", address(machine))
}

fn peer_url(machine: usize) -> String {
    format!("https://{}:2380", address(machine))
}

/// Addresses of all members, for clients.
pub(crate) fn endpoints() -> String {
    (1..=machines::COUNT).map(client_url).collect::<Vec<_>>().join(",")
}

impl StoreCluster {
    pub(crate) fn new(
        programs: Programs,
        kubeadm: &Kubeadm,
        dir: &Path,
        logs: &Path,
        flags: &[String],
    ) -> StoreCluster {
        let help = Command::new(&programs.server).arg("--help").output().expect("the server runs");
        let has_key_limit =
            String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains(KEY_LIMIT_FLAG);

        let mut flags = flags.to_vec();
        if has_key_limit {
            flags.push(format!(
                "{KEY_LIMIT_FLAG}=/registry/*/=100000,/registry/podtemplates/={POD_TEMPLATES_MAX}"
            ));
        }

        let members = (1..=machines::COUNT)
            .map(|machine| {
                let arguments = [kubeadm.store_args(machine), flags.clone()].concat();
                Program::new(&format!("cp{machine}"), machine, &programs.server, arguments, logs)
            })
            .collect();

        let credentials = vec![
            format!("--cacert={}", kubeadm.pki("etcd/ca.crt")),
            format!("--cert={}", kubeadm.pki("etcd/healthcheck-client.crt")),
            format!("--key={}", kubeadm.pki("etcd/healthcheck-client.key")),
        ];
        StoreCluster { programs, dir: dir.to_owned(), credentials, members, has_key_limit }
    }

    pub(crate) fn data_dir(&self, machine: usize) -> PathBuf {
        self.dir.join("data").join(format!("cp{machine}"))
    }

    fn member(&mut self, machine: usize) -> &mut Program {
        &mut self.members[machine - 1]
    }

    /// Starts the first member, as `kubeadm init` does.
    pub(crate) fn init(&mut self) {
        self.member(1).start();
    }

    /// Adds a member as a learner, starts it on an empty directory, and promotes it once it has
    /// caught up.
    pub(crate) fn join(&mut self, machine: usize) {
        let others: Vec<usize> = (1..=machines::COUNT)
            .filter(|other| *other != machine && self.members[other - 1].is_started())
            .collect();
        let endpoints: Vec<String> = others.iter().map(|other| client_url(*other)).collect();
        let endpoints = endpoints.join(",");

        let name = format!("cp{machine}");
        let peer = format!("--peer-urls={}", peer_url(machine));
        // The addition is rejected for five seconds after the last membership change.
        self.ctl_until_done(&endpoints, &["member", "add", &name, &peer, "--learner"]);

        let mut all = others;
        all.push(machine);
        let cluster: Vec<String> =
            all.iter().map(|machine| format!("cp{machine}={}", peer_url(*machine))).collect();

        let member = self.member(machine);
        member.set_flag("initial-cluster", &cluster.join(","));
        member.set_flag("initial-cluster-state", "existing");
        member.start();

        let id = self.id(&endpoints, machine).expect("the member was just added");
        // The promotion is refused until the learner has caught up.
        self.ctl_until_done(&endpoints, &["member", "promote", &id]);
    }

    /// Repeats a command until it is accepted, as kubeadm does.
    fn ctl_until_done(&self, endpoints: &str, args: &[&str]) {
        let start = Instant::now();
        loop {
            let output = self.ctl_at(endpoints, args);
            if output.status.success() {
                return;
            }

            assert!(start.elapsed() < JOIN_TIMEOUT, "{args:?}: {}", output.stderr);
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// The member's id in hexadecimal digits, as `member remove` takes it.
    fn id(&self, endpoints: &str, machine: usize) -> Option<String> {
        let list = self.ctl_at(endpoints, &["member", "list"]).ok();
        let peer = peer_url(machine);
        let line = list.lines().find(|line| line.contains(&peer))?;
        Some(line.split(',').next()?.to_owned())
    }

    /// Kills a member, and deletes its data.
    pub(crate) fn lose(&mut self, machine: usize) {
        self.member(machine).kill();
        std::fs::remove_dir_all(self.data_dir(machine)).expect("data of a member that ran");
    }

    /// Replaces a machine that lost its disk: removes its member, and adds a new one.
    pub(crate) fn replace(&mut self, machine: usize) {
        self.lose(machine);

        let other = client_url(machine % machines::COUNT + 1);
        let id = self.id(&other, machine).expect("a member");
        self.ctl_at(&other, &["member", "remove", &id]).ok();
        self.join(machine);
    }

    /// Number of the machine whose member is the leader.
    pub(crate) fn leader(&self) -> usize {
        let start = Instant::now();
        loop {
            let found = (1..=machines::COUNT).find(|machine| {
                let status =
                    self.ctl_at(&client_url(*machine), &["endpoint", "status", "-w", "json"]);
                let status: Value = serde_json::from_str(&status.stdout).unwrap_or_default();
                let status = &status[0]["Status"];
                !status.is_null() && status["leader"] == status["header"]["member_id"]
            });
            if let Some(machine) = found {
                return machine;
            }

            assert!(start.elapsed() < CTL_TIMEOUT, "the store has no leader");
        }
    }

    pub(crate) fn ctl(&self, args: &[&str]) -> Output {
        self.ctl_at(&endpoints(), args)
    }

    pub(crate) fn ctl_at(&self, endpoints: &str, args: &[&str]) -> Output {
        let mut command = Command::new(&self.programs.ctl);
        command.arg(format!("--endpoints={endpoints}")).args(&self.credentials).args(args);
        run(&mut command, CTL_TIMEOUT)
    }

    /// Total CPU time of all members so far.
    pub(crate) fn cpu(&self) -> Duration {
        self.members.iter().map(Program::cpu).sum()
    }
}
