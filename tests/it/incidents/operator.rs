//! An operator who runs the commands that were printed, and adds nothing of their own.

use norn_membership::AUTOMATIC_REJOIN;

use super::site::{Mode, Site};

/// The commands in a text, which stand in backticks.
pub(crate) fn commands(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

/// The part of a text that begins with `start`.
#[track_caller]
pub(crate) fn from<'a>(text: &'a str, start: &str) -> &'a str {
    let position = text.find(start).unwrap_or_else(|| panic!("no {start:?} in: {text}"));
    &text[position..]
}

/// Follows the steps "stop NAME, and run ..." with which a member gives up its data and joins.
#[track_caller]
pub(crate) fn replace(site: &mut Site, host: usize, text: &str) {
    let steps = from(text, &format!("stop {}, and run `", site.hosts[host].name()));
    let commands = commands(steps);

    site.hosts[host].stop();
    site.shell.sh(commands[0]);

    let Some(replace) = commands.get(1).filter(|command| command.starts_with("nornctl")) else {
        let start = from(steps, "Then start it").split(". ").next().unwrap();
        site.hosts[host].set_flags(start);
        return site.hosts[host].start();
    };

    run_member_replace(site, host, replace);
}

/// Runs `nornctl member replace`, and starts the empty host with the flags that it prints.
pub(crate) fn run_member_replace(site: &mut Site, host: usize, command: &str) {
    let terminal = site.shell.spawn(command);
    let output = terminal.wait_for("--initial-cluster-state=existing");

    site.hosts[host].set_flags(from(&output, "Start it with").split("\n\n").nth(1).unwrap());
    site.hosts[host].start();
    terminal.join();
}

/// Follows the steps "stop NAME, run ... on its host, and start it" that make a member a cluster.
/// Returns what the command has printed.
#[track_caller]
pub(crate) fn recover(site: &mut Site, host: usize, text: &str) -> String {
    let steps = from(text, &format!("stop {}, run `", site.hosts[host].name()));

    site.hosts[host].stop();
    let command = commands(steps)[0].replace("BACKUP", "backup.db");
    let output = site.shell.sh(&format!("{{ {command}; }} <<< yes"));

    let start = from(steps, ", and start it").split(". ").next().unwrap();
    site.hosts[host].set_flags(start);
    site.hosts[host].start();

    output
}

/// Starts the other members on empty directories, as `nornutl recover` has printed.
pub(crate) fn rejoin(site: &mut Site, recovered: usize, output: &str) {
    assert_eq!(output.contains(AUTOMATIC_REJOIN), site.mode != Mode::New, "{output}");
    assert_eq!(output.contains("member add"), site.mode == Mode::New, "{output}");
    site.point_clients_at([recovered]);

    if site.mode != Mode::New {
        let is_stopped = |host: &usize| !site.hosts[*host].server.is_running();
        let stopped: Vec<usize> = (0..3).filter(is_stopped).collect();
        return site.start_hosts(stopped);
    }

    add_by_hand(site, output);
}

/// Runs each `member add` that `nornutl recover` has printed, and starts that member.
fn add_by_hand(site: &mut Site, output: &str) {
    for step in output.split("\n\n").filter(|step| step.contains("nornctl member add")) {
        let (add, flags) = step.trim().split_once('\n').unwrap();
        let host = site.index_of(add.split(' ').nth(3).unwrap());

        site.run_until_accepted(add);
        site.hosts[host].set_flags(flags);
        site.hosts[host].start();
    }
}
