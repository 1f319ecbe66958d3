//! Tests of the programs in `examples/`.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use norn_client::Client;
use norn_testing::Cluster;

/// A long-running example, killed on drop.
struct RunningExample {
    child: Child,
    lines: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

fn example(name: &str, cluster: &Cluster) -> Command {
    // The directory of a profile has the examples, and the tests somewhere below it.
    let own = std::env::current_exe().expect("this test");
    let build = own.ancestors().find(|dir| dir.join("examples").is_dir()).expect("a profile");

    let mut command = Command::new(build.join("examples").join(name));
    command.env("ENDPOINTS", cluster.endpoints().join(","));
    command
}

impl RunningExample {
    fn spawn(command: &mut Command) -> RunningExample {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("an example that was built");
        let lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        RunningExample { child, lines }
    }

    fn read_line(&mut self) -> String {
        self.lines.next().expect("more output").expect("a line")
    }
}

impl Drop for RunningExample {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_configuration_reloads() {
    let cluster = Cluster::start(1).expect("a member");
    let mut program = RunningExample::spawn(&mut example("configuration", &cluster));
    assert_eq!(program.read_line(), "{}");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = Client::new(cluster.endpoints()).expect("a client");
        client.put("config/colour", "blue").await.expect("it lives");
    });
    assert_eq!(program.read_line(), r#"{"config/colour": "blue"}"#);
}

#[test]
fn a_queue_survives_its_consumers() {
    let cluster = Cluster::start(1).expect("a member");
    let add = example("queue", &cluster).args(["add", "one", "two", "three"]).status();
    assert!(add.expect("an example that was built").success());
    let mut first = RunningExample::spawn(example("queue", &cluster).arg("work"));
    assert_eq!(first.read_line(), "working on one");
    drop(first);
    // The item of the first consumer is done again, when its session has ended.
    let mut second = RunningExample::spawn(example("queue", &cluster).arg("work"));
    let mut done: Vec<String> = (0..3).map(|_| second.read_line()).collect();
    done.sort();
    assert_eq!(done, ["working on one", "working on three", "working on two"]);
}

#[test]
fn a_pool_of_workers_does_its_jobs() {
    let cluster = Cluster::start(1).expect("a member");
    let mut ann = RunningExample::spawn(example("worker_pool", &cluster).arg("ann"));
    assert_eq!(ann.read_line(), "ann leads");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let client = Client::new(cluster.endpoints()).expect("a client");
        client.put("pool/jobs/1", "count the stars").await.expect("it lives");
    });
    assert_eq!(ann.read_line(), "ann: count the stars");
}
