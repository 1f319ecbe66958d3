//! What etcd and its tools inherit from Go's standard library and runtime. Each table runs against
//! Norn and, if it is installed, against etcd, so that the expectations are etcd's.

mod command_lines;
mod http;
mod net;
mod signals;

use std::fmt::Debug;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use norn_tests::command::{etcdctl, find_tool, nornctl_path, server_path};
use norn_tests::{Server, ServerSetup};

const TIMEOUT: Duration = Duration::from_secs(30);

struct KilledOnDrop(Child);

impl Drop for KilledOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// The programs of Norn, or those of etcd.
struct Programs {
    is_etcd: bool,
    server: PathBuf,
    ctl: PathBuf,
}

impl Programs {
    fn both() -> Vec<Programs> {
        let server = server_path().to_owned();
        let ctl = nornctl_path().to_owned();
        let norn = Programs { is_etcd: false, server, ctl };
        let etcd = find_tool("NORN_TEST_ETCD", "etcd").zip(etcdctl());
        let etcd = etcd.map(|(server, ctl)| Programs { is_etcd: true, server, ctl });
        [norn].into_iter().chain(etcd).collect()
    }

    fn setup(&self) -> ServerSetup {
        ServerSetup::with_binary(&self.server).with_short_timeouts()
    }

    fn ctl(&self, server: &Server) -> Command {
        let mut command = Command::new(&self.ctl);
        command.args(["--command-timeout=30s", "--endpoints", &server.client_url()]);
        command
    }

    /// Runs all rows, and then reports those whose outcome is not the expected one.
    fn check<I: Debug>(&self, table: &[(I, &str)], mut observe: impl FnMut(&I) -> String) {
        let mut wrong = Vec::new();
        for (input, outcomes) in table {
            // A row with two outcomes is a difference, which docs/reference/differences.md lists.
            let (of_norn, of_etcd) =
                outcomes.split_once(" | etcd: ").unwrap_or((outcomes, outcomes));
            let expected = if self.is_etcd { of_etcd } else { of_norn };
            let found = observe(input);
            if found != expected {
                wrong.push(format!("{input:?}: {found:?}, not {expected:?}"));
            }
        }
        assert!(wrong.is_empty(), "{}:\n{}", self.server.display(), wrong.join("\n"));
    }
}
