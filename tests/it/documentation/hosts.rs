//! The three hosts of the manual, each with its own files, shell and systemd units.
//!
//! A block runs as it is written, and its `systemctl` commands start and stop what the unit files
//! say. All processes have one user, so owners are left to `.ci/hosts`, which has a real systemd.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use norn_tests::command::{Output, nornbackup_path, run};
use norn_tests::page::{Page, Terminal};
use norn_tests::poll;
use norn_tests::port::Port;

const TIMEOUT: Duration = Duration::from_secs(120);
const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const PACKAGED_UNITS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../.ci/package/debian/");
const NAMES: [&str; 3] = ["n1", "n2", "n3"];

pub(super) struct Machines {
    pub hosts: [Host; 3],
    /// The operator's own machine, which has the keys of the CAs.
    workstation: Page,
    _ports: Vec<Port>,
}

impl Machines {
    pub(super) fn new() -> Machines {
        let mut addresses = BTreeMap::new();
        let mut ports = Vec::new();
        for name in NAMES {
            for number in [2379, 2380, 2381, 2391] {
                let port = Port::reserve().unwrap();
                addresses.insert(format!("{name}:{number}"), port.address());
                ports.push(port);
            }
        }

        let hosts = NAMES.map(|name| Host::new(name, &addresses));
        Machines { hosts, workstation: empty_shell(), _ports: ports }
    }

    /// Defines shell functions for all later calls of [`Machines::issue`].
    pub(super) fn define(&self, functions: &str) {
        fs::write(self.workstation.dir().join("functions"), functions).unwrap();
    }

    /// Runs a block on the operator's machine, and copies its directory `tls` to every host.
    #[track_caller]
    pub(super) fn issue(&mut self, block: &str) {
        self.workstation.sh(&format!("source ./functions\n{block}"));

        for host in &self.hosts {
            self.workstation.sh(&format!("cp -r tls {}", host.shell.dir().display()));
        }
    }

    pub(super) fn workstation_file(&self, name: &str) -> PathBuf {
        self.workstation.dir().join(name)
    }

    /// Runs a block on one host after the other.
    #[track_caller]
    pub(super) fn run_on_each(&mut self, block: &str) {
        for host in &mut self.hosts {
            host.run(block);
        }
    }

    /// Like [`Machines::run_on_each`], with each host's name instead of `n1`.
    #[track_caller]
    pub(super) fn run_with_own_name(&mut self, block: &str) {
        for host in &mut self.hosts {
            host.run(&block.replace("n1", host.name));
        }
    }
}

pub(super) struct Host {
    pub name: &'static str,
    /// The running units. They are dropped before the shell removes their files.
    units: BTreeMap<String, Terminal>,
    /// Its working directory is also the root of the host's file system.
    pub shell: Page,
}

impl Host {
    fn new(name: &'static str, addresses: &BTreeMap<String, String>) -> Host {
        let mut shell = empty_shell();
        shell.install("nornbackup", nornbackup_path());
        shell.sh("mkdir -p etc/norn etc/systemd/system var/lib");

        for (documented, real) in addresses {
            shell.replace(documented, real);

            if let Some(port) = documented.strip_prefix(name) {
                shell.replace(&format!("0.0.0.0{port}"), real);
                shell.replace(&format!("127.0.0.1{port}"), real);
            }
        }

        for (documented, real) in [
            ("/etc/", "etc/"),
            ("/var/lib/", "var/lib/"),
            ("/backup/norn", "backup"),
            ("/usr/share/doc/norn", REPOSITORY),
            ("/lib/systemd/system/", PACKAGED_UNITS),
            ("/usr/local/bin/", "bin/"),
            ("/usr/bin/norn", "norn"),
            ("-o norn ", ""),
            ("chown -R norn: ", "test -e "),
        ] {
            shell.replace(documented, real);
        }

        Host { name, units: BTreeMap::new(), shell }
    }

    /// Runs a block, which must succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&mut self, block: &str) -> String {
        let mut output = String::new();
        let mut commands = String::new();

        for line in block.lines() {
            let Some(arguments) = line.trim_start().strip_prefix("systemctl ") else {
                commands.extend([line, "\n"]);
                continue;
            };

            output += &self.run_commands(&std::mem::take(&mut commands));
            self.systemctl(arguments.trim_end_matches("&&"));
        }

        output + &self.run_commands(&commands)
    }

    /// Runs commands that may fail.
    pub(super) fn attempt(&self, commands: &str) -> Output {
        run(&mut self.shell.command(commands), TIMEOUT)
    }

    /// Repeats commands until they succeed, as a page tells its reader to.
    #[track_caller]
    pub(super) fn repeat(&self, commands: &str) -> String {
        let succeeds = || Some(self.attempt(commands)).filter(|output| output.status.success());
        let success = poll::within(TIMEOUT, succeeds);

        success.unwrap_or_else(|| self.attempt(commands)).ok()
    }

    pub(super) fn wait_until_ready(&self, unit: &str) {
        let message = if unit == "nornbackup" { "following" } else { "ready to serve client" };
        self.units[unit].wait_for(message);
    }

    pub(super) fn path(&self, documented: &str) -> PathBuf {
        self.shell.dir().join(documented.trim_start_matches('/'))
    }

    #[track_caller]
    pub(super) fn read(&self, documented: &str) -> String {
        fs::read_to_string(self.path(documented)).expect(documented)
    }

    #[track_caller]
    fn run_commands(&mut self, commands: &str) -> String {
        self.shell.sh(commands.trim_end().trim_end_matches("&&"))
    }

    #[track_caller]
    fn systemctl(&mut self, arguments: &str) {
        let expanded = self.shell.sh(&format!("echo {arguments}"));
        let words: Vec<&str> = expanded.split_whitespace().collect();
        let verb = words[0];
        let unit = words[words.len() - 1];

        let is_running = self.units.contains_key(unit);
        let (stops, starts) = match verb {
            "daemon-reload" => (false, false),
            "start" | "enable" => (false, !is_running && unit != "nornbackup-verify.timer"),
            "stop" | "disable" => (true, false),
            "restart" => (true, true),
            "try-restart" => (true, is_running),
            _ => panic!("unknown command: systemctl {expanded}"),
        };

        if stops && let Some(process) = self.units.remove(unit) {
            process.stop();
        }
        if starts {
            let process = self.shell.spawn(&self.script_of(unit));
            self.units.insert(unit.to_owned(), process);
        }
        if starts && !words.contains(&"--no-block") {
            self.wait_until_ready(unit);
        }
    }

    /// The script that runs a unit. It contains the unit's settings and configuration, so that the
    /// shell replaces their paths and addresses too.
    pub(super) fn script_of(&self, unit: &str) -> String {
        let own_path = format!("/etc/systemd/system/{unit}.service");
        let own_file = fs::read_to_string(self.path(&own_path));
        let packaged_file = fs::read_to_string(format!("{PACKAGED_UNITS}{unit}.service"));
        let drop_in = fs::read_to_string(self.path(&format!("{own_path}.d/norn.conf")));
        let settings = own_file.or(packaged_file).expect(unit) + &drop_in.unwrap_or_default();

        // A unit does not inherit the credentials of the operator's shell.
        let mut script = "unset ${!ETCDCTL_@}\nset -a\n".to_owned();
        let mut command = "";
        for (key, value) in settings.lines().filter_map(|line| line.split_once('=')) {
            match key {
                "Environment" => script.extend([value, "\n"]),
                "EnvironmentFile" => script += &self.read(value),
                "ExecStart" => command = value,
                _ => {}
            }
        }

        let Some((program, path)) = command.split_once(" --config-file ") else {
            return format!("{script}exec {command}");
        };

        // Norn finds its name by the host name, which all of these hosts share.
        let name = if unit == "nornd" { format!("name: {}\n", self.name) } else { String::new() };
        let config = format!("{name}bcrypt-cost: 4\n{}", self.read(path));
        let write_config = format!("cat > {unit}.yml <<'END'\n{config}END");
        format!("{script}{write_config}\nexec {program} --config-file {unit}.yml")
    }
}

/// A shell with Norn's programs. The tests take their blocks from other instances of [`Page`].
fn empty_shell() -> Page {
    Page::open("README.md")
}
