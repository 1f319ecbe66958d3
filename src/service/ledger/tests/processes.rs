//! The ledger as three processes.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tokio::net::TcpSocket;

const LEDGER: &str = env!("CARGO_BIN_EXE_ledger");

/// A member's process. Dropping it is `kill -9`.
struct Member(Child);

impl Drop for Member {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn start(members: &str, mode: &str, dir: &Path, address: &str) -> Member {
    let mut command = Command::new(LEDGER);
    let log = dir.with_extension("log");
    command.args([members, mode]).arg(dir).arg(address);
    command.stdout(Stdio::piped()).stderr(File::create(&log).unwrap());
    let mut member = Member(command.spawn().unwrap());

    let mut line = String::new();
    BufReader::new(member.0.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();

    assert_eq!(line, format!("serving at {address}\n"), "{}", fs::read_to_string(log).unwrap());
    member
}

fn call(members: &str, words: &str) -> String {
    let output = Command::new(LEDGER).arg(members).args(words.split(' ')).output().unwrap();

    assert!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// A socket that is bound and does not listen keeps other tests from getting its port.
fn reserve_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();

    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

#[test]
fn no_deposit_is_lost_across_kills_a_wiped_member_and_a_replacement() {
    let root = tempfile::tempdir().unwrap();
    let ports = [(); 4].map(|()| reserve_port());
    let addresses = ports.each_ref().map(|port| port.local_addr().unwrap().to_string());
    let members = addresses.join(",");

    let dir = |host: usize| root.path().join(host.to_string());
    let start = |mode, host: usize| start(&members, mode, &dir(host), &addresses[host]);
    let deposit = || call(&members, "deposit ann 1");

    let group = [start("create", 0), start("join", 1), start("join", 2)];
    deposit();

    drop(group);
    let [first, second, third] = [0, 1, 2].map(|host| start("open", host));
    deposit();

    drop(first);
    fs::remove_dir_all(dir(0)).unwrap();
    deposit();
    let _first = start("join", 0);

    drop(second);
    deposit();
    let _fourth = start("join", 3);
    call(&members, &format!("remove {}", addresses[1]));

    // Only members that have joined after the first deposits are left.
    drop(third);
    assert_eq!(call(&members, "balance ann"), "4\n");
}
