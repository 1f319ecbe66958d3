//! Runs the ledger in its simulation, and as real processes that are killed.

use std::net::TcpListener;
use std::ops::Range;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use norn_replica::NodeId;

use crate::accounts::LedgerError;
use crate::protocol::Response;
use crate::{parse_operation, simulation, tcp};

/// The environment variable that makes the test binary a member. It has the addresses, the ID and
/// the directory, on a line each.
const MEMBER: &str = "LEDGER_TEST_MEMBER";

#[test]
fn seeds_pass() {
    let run = |seed| simulation::run(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));

    let responses: Vec<usize> = (0..100).map(run).collect();

    assert!(responses.iter().sum::<usize>() > 5_000, "{responses:?}");
    assert_eq!(run(1), responses[1], "a seed determines the run");
}

/// A member's process, which is killed with `SIGKILL` when it is dropped.
struct Member(Child);

impl Member {
    /// Starts the test binary again, with the listener as its standard input. The test keeps the
    /// listener too, so the port stays reserved while the member is down.
    fn start(listener: &TcpListener, addresses: &[&str], id: usize, root: &Path) -> Member {
        let settings = format!("{}\n{id}\n{}/{id}", addresses.join(","), root.display());
        let listener = OwnedFd::from(listener.try_clone().unwrap());

        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "tests::killed_processes_lose_nothing"])
            .env(MEMBER, settings)
            .stdin(listener)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        Member(child)
    }

    /// The main function of the process that [`Member::start`] starts.
    fn run(settings: &str) {
        let lines: Vec<&str> = settings.lines().collect();
        let [addresses, id, dir] = lines[..] else { panic!("{settings}") };
        let addresses: Vec<&str> = addresses.split(',').collect();
        let id = NodeId(id.parse().unwrap());

        let listener = std::io::stdin().as_fd().try_clone_to_owned().unwrap();
        tcp::serve(listener.into(), &addresses, id, Path::new(dir)).unwrap();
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
    if let Ok(settings) = std::env::var(MEMBER) {
        Member::run(&settings);
        return;
    }

    let root = tempfile::tempdir().unwrap();
    let listeners: [TcpListener; 4] =
        std::array::from_fn(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
    let addresses = addresses.each_ref().map(String::as_str);

    let start = |i: usize| Some(Member::start(&listeners[i], &addresses, i + 1, root.path()));
    let call = |members: Range<usize>, text: &str| {
        let words: Vec<&str> = text.split(' ').collect();
        let operation = parse_operation(&words).unwrap();
        tcp::call(&addresses[members], operation).unwrap()
    };
    let mut members = [start(0), start(1), start(2), None];

    // One client deposits throughout, so each kill meets a request in flight.
    let is_done = AtomicBool::new(false);
    let mut deposits = 0;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(call(0..3, "deposit ann 1"), Response::Done);
                deposits += 1;
            }
        });

        // Kill each member in turn, and then all three at once.
        let killer = scope.spawn(|| {
            for victims in [0..1, 1..2, 2..3, 0..3] {
                for _ in 0..40 {
                    assert_eq!(call(0..3, "deposit bob 1"), Response::Done);
                }

                for i in victims.clone() {
                    members[i] = None;
                }
                for i in victims {
                    members[i] = start(i);
                }
            }
        });

        // Stop the client even if the other thread has panicked, or the scope would never end.
        let result = killer.join();
        is_done.store(true, Ordering::Relaxed);
        result.unwrap();
    });

    // A fourth member replaces the first, and gets the state from a snapshot.
    members[3] = start(3);
    assert_eq!(call(0..3, "add 4"), Response::Done);
    assert_eq!(call(1..4, "remove 1"), Response::Done);
    members[0] = None;
    members[1] = None;

    assert_eq!(call(3..4, "balance ann"), Response::Amount(deposits));
    assert_eq!(call(3..4, "balance bob"), Response::Amount(160));

    let refusal = Response::Refused(LedgerError::InsufficientFunds { balance: 160 });
    assert_eq!(call(3..4, "transfer bob ann 161"), refusal);
}
