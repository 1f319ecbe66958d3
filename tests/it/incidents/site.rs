//! A cluster with the production configuration, a writer, and the operator's shell.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::time::Duration;

use norn_client::{Options, Tls};
use norn_tests::authority::TestCa;
use norn_tests::command::{Output, nornbackup_path, run};
use norn_tests::page::{Page, Terminal};

use super::host::Host;
use super::poll::{TIMEOUT, until, within};
use super::writer::{PREFIX, Writer};

const PASSWORD: &str = "secret";

/// The `--initial-cluster-state` of the running cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Auto,
    Join,
    New,
}

pub(crate) struct Site {
    pub mode: Mode,
    pub writer: Writer,
    pub hosts: Vec<Host>,
    /// The CA of the client ports.
    pub ca: TestCa,
    pub peer_ca: TestCa,
    /// Its directory also stands for `/etc/norn`.
    pub shell: Page,
    /// The one-way delay between the hosts.
    delay: Duration,
}

impl Site {
    /// Starts `n1`, `n2` and `n3`, and the writer.
    pub(crate) fn start(mode: Mode) -> Site {
        let mut site = Site::prepare(mode, 3, Duration::ZERO);
        site.bootstrap();
        site
    }

    /// Creates hosts that list each other, without starting them.
    pub(crate) fn prepare(mode: Mode, count: usize, delay: Duration) -> Site {
        let mut shell = Page::open("operating/runbooks.md");
        shell.install("nornbackup", nornbackup_path());

        let ca = TestCa::new(shell.dir(), "ca");
        ca.issue("server");
        let peer_ca = TestCa::new(shell.dir(), "peer-ca");
        peer_ca.issue("peer");
        fs::write(shell.dir().join("root-password"), PASSWORD).unwrap();
        shell.sh(&format!("export ETCDCTL_CACERT={} ETCDCTL_USER=root:{PASSWORD}", ca.file));

        let mut site =
            Site { mode, writer: Writer::default(), hosts: Vec::new(), ca, peer_ca, shell, delay };
        for number in 1..=count {
            site.add_host(&format!("n{number}"));
        }

        site.set_all("initial-cluster", site.list(0..count));
        site
    }

    /// Creates a host that has no list yet, and returns its index.
    pub(crate) fn add_host(&mut self, name: &str) -> usize {
        let mut host = Host::new(name, self.shell.dir(), self.delay);
        match self.mode {
            Mode::Join => {}
            Mode::Auto => host.set("initial-cluster-state", "auto"),
            Mode::New => {
                host.set("initial-cluster-state", "new");
                host.set_urls();
            }
        }

        self.hosts.push(host);
        self.hosts.len() - 1
    }

    /// Starts all hosts for the first time, and the writer.
    pub(crate) fn bootstrap(&mut self) {
        self.hosts.iter_mut().for_each(Host::launch);
        if self.mode == Mode::Join {
            self.run_at(0, "nornctl init").ok();
        }
        for host in &mut self.hosts {
            host.server.wait_ready();
        }

        self.point_clients_at(self.all());
        self.writer.wait_for_writes();
    }

    pub(crate) fn all(&self) -> Range<usize> {
        0..self.hosts.len()
    }

    pub(crate) fn set_all(&mut self, key: &str, value: impl ToString) {
        for host in &mut self.hosts {
            host.set(key, value.to_string());
        }
    }

    /// The `--initial-cluster` with these hosts.
    pub(crate) fn list(&self, hosts: impl IntoIterator<Item = usize>) -> String {
        let entries: Vec<String> = hosts.into_iter().map(|host| self.hosts[host].entry()).collect();
        entries.join(",")
    }

    #[track_caller]
    pub(crate) fn index_of(&self, name: &str) -> usize {
        self.hosts.iter().position(|host| host.name() == name).expect(name)
    }

    /// Starts these hosts together, and waits until all serve.
    pub(crate) fn start_hosts(&mut self, hosts: impl IntoIterator<Item = usize> + Clone) {
        for host in hosts.clone() {
            self.hosts[host].launch();
        }
        for host in hosts {
            self.hosts[host].server.wait_ready();
        }
    }

    pub(crate) fn kill_hosts(&mut self, hosts: impl IntoIterator<Item = usize>) {
        for host in hosts {
            self.hosts[host].server.kill();
        }
    }

    /// Gives the writer and the shell these endpoints.
    pub(crate) fn point_clients_at(&mut self, hosts: impl IntoIterator<Item = usize>) {
        let urls: Vec<String> =
            hosts.into_iter().map(|host| self.hosts[host].client_url()).collect();
        self.shell.sh(&format!("export ETCDCTL_ENDPOINTS={}", urls.join(",")));

        let tls = Tls::new().ca_file(&self.ca.file);
        self.writer.start(Options::new(urls).tls(tls).user("root", PASSWORD));
    }

    /// Runs commands that may fail.
    pub(crate) fn run(&self, commands: &str) -> Output {
        run(&mut self.shell.command(commands), TIMEOUT)
    }

    /// Runs commands with one host as the endpoint. They may fail.
    pub(crate) fn run_at(&self, host: usize, commands: &str) -> Output {
        self.run(&format!("export ETCDCTL_ENDPOINTS={}\n{commands}", self.hosts[host].client_url()))
    }

    /// Repeats `diagnose` at one host until its report contains `text`, and returns that report.
    #[track_caller]
    pub(crate) fn wait_for_diagnosis(&self, host: usize, text: &str) -> String {
        let mut command = diagnose_commands();
        let mut diagnose = || self.run_at(host, &command()).stdout;
        let found = within(|| Some(diagnose()).filter(|report| report.contains(text)));

        found.unwrap_or_else(|| panic!("no {text:?} in: {}", diagnose()))
    }

    /// Repeats commands that the cluster refuses for a while after a change, and returns their
    /// output.
    #[track_caller]
    pub(crate) fn run_until_accepted(&self, commands: &str) -> String {
        let accepted = within(|| Some(self.run(commands)).filter(|output| output.status.success()));
        accepted.unwrap_or_else(|| self.run(commands)).ok()
    }

    pub(crate) fn leader(&self) -> usize {
        let leads = |host: &Host| host.metric("etcd_server_is_leader") == Some(1.0);
        until("a leader", || self.hosts.iter().position(leads))
    }

    /// Starts a continuous backup of the shell's endpoints, and waits until it is healthy.
    pub(crate) fn back_up(&self, target: &str) -> Terminal {
        let follower = self.shell.spawn(&format!("exec nornbackup follow {target}"));
        let status = self.run_until_accepted(&format!("nornbackup status {target}"));
        assert!(status.starts_with("Healthy"), "{status}");

        follower
    }

    /// The revision in a linearizable read at this host.
    pub(crate) fn revision_at(&self, host: usize) -> i64 {
        self.header_field_at(host, "revision")
    }

    /// A field of the header of a linearizable read at this host.
    pub(crate) fn header_field_at(&self, host: usize, field: &str) -> i64 {
        let url = self.hosts[host].client_url();
        let get = format!("ETCDCTL_ENDPOINTS={url} nornctl get any-key -w json");

        let response: serde_json::Value =
            serde_json::from_str(&self.run_until_accepted(&get)).unwrap();
        response["header"][field].as_i64().unwrap()
    }

    /// Runs `nornutl recover` for a host with these arguments, and confirms its prompt.
    #[track_caller]
    pub(crate) fn recover(&mut self, host: usize, arguments: &str) -> String {
        self.hosts[host].stop();

        let data_dir = self.hosts[host].data_dir().display().to_string();
        let arguments = arguments.trim().replace("/var/lib/norn/data", &data_dir);
        self.shell.sh(&format!("echo yes | nornutl recover {arguments}"))
    }

    /// Makes these hosts join with empty directories.
    pub(crate) fn rejoin(&mut self, hosts: impl IntoIterator<Item = usize> + Clone) {
        for host in hosts.clone() {
            self.hosts[host].unmount("data.old");
        }
        self.start_hosts(hosts);
    }

    /// The numbers of the writer's keys, in a linearizable read at this host.
    #[track_caller]
    fn keys_at(&self, host: usize) -> BTreeSet<u64> {
        let url = self.hosts[host].client_url();
        let get = format!("ETCDCTL_ENDPOINTS={url} nornctl get {PREFIX} --prefix --keys-only");

        let keys = self.run_until_accepted(&get);
        keys.lines().filter_map(|key| key.strip_prefix(PREFIX)?.parse().ok()).collect()
    }

    /// Causes a disaster that ends all writes, and of which only `survivor` keeps its data. Excuses
    /// the loss of the last writes, which it may not have received.
    pub(crate) fn survive_on(&mut self, survivor: usize, disaster: impl FnOnce(&mut Site)) {
        self.writer.wait_for_writes();
        let held = self.keys_at(survivor);

        disaster(self);

        self.writer.stop();
        self.writer.ledger().acknowledged.retain(|number| held.contains(number));
    }

    /// Checks that all hosts are the voters of one cluster, which takes writes and has lost none.
    #[track_caller]
    pub(crate) fn assert_whole(&mut self) {
        self.assert_cluster_of(self.all());
    }

    /// Like [`Site::assert_whole`], for some hosts.
    #[track_caller]
    pub(crate) fn assert_cluster_of(&mut self, hosts: Range<usize>) {
        for host in hosts.clone() {
            self.hosts[host].server.wait_ready();
        }

        self.point_clients_at(hosts.clone());
        self.writer.wait_for_writes();
        let acknowledged = self.writer.ledger().acknowledged.clone();

        for host in hosts.clone() {
            let keys = self.keys_at(host);
            let lost: Vec<&u64> = acknowledged.difference(&keys).collect();
            assert!(lost.is_empty(), "{} lacks {lost:?}", self.hosts[host].name());
        }

        let members = self.run_until_accepted("nornctl member list");
        let voters = members.lines().filter(|line| line.ends_with(", false"));
        assert_eq!(voters.count(), hosts.len(), "{members}");
    }
}

/// Makes the commands of a repeated `diagnose`. The first gives up soon on a member that hangs.
/// Each further one waits longer, because a member on a busy machine may only be slow.
pub(crate) fn diagnose_commands() -> impl FnMut() -> String {
    let mut seconds = 1;

    move || {
        seconds += 1;
        format!("nornctl diagnose --command-timeout={seconds}s")
    }
}
