//! The scheduler as a server, a worker and a client, with this test as the webhook.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

const SCHEDULER: &str = env!("CARGO_BIN_EXE_scheduler");

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn spawn(arguments: &[&str]) -> Process {
    Process(Command::new(SCHEDULER).args(arguments).stdout(Stdio::piped()).spawn().unwrap())
}

fn first_line(process: &mut Process) -> String {
    BufReader::new(process.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap()
}

#[test]
fn result_is_posted_again_until_the_webhook_takes_it() {
    let dir = tempfile::tempdir().unwrap();
    let webhook = TcpListener::bind("127.0.0.1:0").unwrap();
    let hook_address = webhook.local_addr().unwrap().to_string();

    let mut server =
        spawn(&["", "create", dir.path().to_str().unwrap(), "127.0.0.1:0", &hook_address]);
    let address = first_line(&mut server).replace("serving at ", "");

    let _worker = spawn(&[&address, "work", "ann", "echo"]);
    for (task, job) in [("first", "job 1"), ("second", "job 2")] {
        assert_eq!(first_line(&mut spawn(&[&address, "submit", task])), job);
    }

    for (job, result, status) in [(1, "first", 503), (1, "first", 200), (2, "second", 200)] {
        let (mut socket, _) = webhook.accept().unwrap();
        let lines: Vec<_> = BufReader::new(&socket).lines().take(5).map(Result::unwrap).collect();

        assert_eq!(lines[..2], [&format!("POST /jobs/{job} HTTP/1.0"), "Token: 1"]);
        assert_eq!(lines[4], result);
        write!(socket, "HTTP/1.0 {status} \r\n\r\n").unwrap();
    }
}
