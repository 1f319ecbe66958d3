//! Three machines on one network, modelled as network namespaces on a bridge. The program itself
//! must run in its own namespaces, which `.ci/control-plane` creates, so nothing outside is touched
//! and everything goes away with the program.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use norn_tests::command::run;

pub(crate) const COUNT: usize = 3;

/// Address of a machine, from 10.77.0.1 to 10.77.0.3. The addresses exist only in the namespaces.
pub(crate) fn address(machine: usize) -> String {
    format!("10.77.0.{machine}")
}

pub(crate) fn create_network() {
    ip("link set lo up");
    ip("link add br0 type bridge");
    ip("addr add 10.77.0.254/24 dev br0");
    ip("link set br0 up");

    for machine in 1..=COUNT {
        ip(&format!("netns add m{machine}"));
        ip(&format!("link add v{machine} type veth peer name eth0 netns m{machine}"));
        ip(&format!("link set v{machine} master br0 up"));

        ip(&format!("-n m{machine} addr add {}/24 dev eth0", address(machine)));
        ip(&format!("-n m{machine} link set lo up"));
        ip(&format!("-n m{machine} link set eth0 up"));
    }
}

fn ip(arguments: &str) {
    run(Command::new("ip").args(arguments.split(' ')), Duration::from_secs(10)).ok();
}

/// A command that runs a program on a machine. The child's PID is that of `program`, because `ip`
/// execs it.
pub(crate) fn command(machine: usize, program: &Path) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &format!("m{machine}")]).arg(program);
    command
}
