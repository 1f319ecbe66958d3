use std::net::TcpListener;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{simulation, tcp};

/// Makes the test binary a member: its addresses, ID and directory, a line each.
const MEMBER: &str = "LEDGER_TEST_MEMBER";

#[test]
fn seeds_pass() {
    let run = |seed| simulation::run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let responses: Vec<_> = (0..100).map(run).collect();
    assert!(responses.iter().sum::<usize>() > 5_000, "{responses:?}");
    assert_eq!(run(1), responses[1], "a seed determines the run");
}

/// It is killed with `SIGKILL` when it is dropped.
struct Member(Child);

impl Member {
    /// The test keeps the listener, so the port stays reserved while the member is down.
    fn start(listener: &TcpListener, addresses: &[&str], id: usize, root: &Path) -> Member {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "tests::killed_processes_lose_nothing"]);
        command.env(MEMBER, format!("{}\n{id}\n{}/{id}", addresses.join(","), root.display()));
        command.stdin(OwnedFd::from(listener.try_clone().unwrap())).stdout(Stdio::null());
        Member(command.spawn().unwrap())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
fn killed_processes_lose_nothing() {
    if let Ok(member) = std::env::var(MEMBER) {
        let [addresses, id, dir] = member.lines().collect::<Vec<_>>()[..] else {
            panic!("{member}")
        };
        let listener = std::io::stdin().as_fd().try_clone_to_owned().unwrap().into();
        let addresses: Vec<_> = addresses.split(',').collect();
        return tcp::serve(listener, &addresses, id.parse().unwrap(), dir.as_ref()).unwrap();
    }
    let root = tempfile::tempdir().unwrap();
    let listeners = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
    let addresses = addresses.each_ref().map(String::as_str);
    let start = |at: usize| Some(Member::start(&listeners[at], &addresses, at + 1, root.path()));
    let call = |at: std::ops::Range<usize>, text| tcp::call(&addresses[at], text).unwrap();
    let mut members = [start(0), start(1), start(2), None];

    // One client deposits throughout, so each kill meets a request in flight.
    let is_done = AtomicBool::new(false);
    let mut deposits = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(call(0..3, "deposit ann 1"), "ok");
                deposits += 1;
            }
        });
        let killer = scope.spawn(|| {
            for victims in [0..1, 1..2, 2..3, 0..3] {
                (0..40).for_each(|_| assert_eq!(call(0..3, "deposit bob 1"), "ok"));
                members[victims.clone()].fill_with(|| None);
                victims.for_each(|at| members[at] = start(at));
            }
        });
        let killed = killer.join();
        is_done.store(true, Ordering::Relaxed);
        killed.unwrap();
    });

    // A fourth member replaces the first, and gets the state from a snapshot.
    members[3] = start(3);
    assert_eq!([call(0..3, "add 4"), call(1..4, "remove 1")], ["ok", "ok"]);
    members[..2].fill_with(|| None);
    assert_eq!(call(3..4, "balance ann"), deposits.to_string());
    assert_eq!(call(3..4, "balance bob"), "160");
}
