//! `snapshot status` and `snapshot restore`, which etcd 3.6 moved from etcdctl to etcdutl. etcdctl
//! now prints its help for them and succeeds, so an older script would believe that they worked.

use norn_command::exit::{CommandResult, failed};
use norn_command::flags::FlagKind::{Bool, Text};
use norn_command::flags::{CliSpec, CommandSpec, Flag, ParseOutcome, flag};

/// The flags of `snapshot restore` in etcdctl 3.5. They are only skipped.
const RESTORE_FLAGS: &[Flag] = &[
    flag("bump-revision", Text, "", ""),
    flag("data-dir", Text, "", ""),
    flag("initial-advertise-peer-urls", Text, "", ""),
    flag("initial-cluster", Text, "", ""),
    flag("initial-cluster-token", Text, "", ""),
    flag("mark-compacted", Bool, "", ""),
    flag("name", Text, "", ""),
    flag("skip-hash-check", Bool, "", ""),
    flag("wal-dir", Text, "", ""),
];

const fn command(
    name: &'static str,
    flags: &'static [Flag],
    subs: &'static [CommandSpec],
) -> CommandSpec {
    CommandSpec { name, usage: "", about: "", group: "", flags, subs }
}

/// They are kept out of `nornctl`'s own table, where they would appear in the help and make the
/// abbreviation `snapshot s` ambiguous.
static MOVED: &[CommandSpec] = &[command(
    "snapshot",
    &[],
    &[command("restore", RESTORE_FLAGS, &[]), command("status", &[], &[])],
)];

/// Fails if `args`, which name no command of `grammar`, name one that has moved.
pub(crate) fn reject(grammar: &CliSpec, args: &[String]) -> CommandResult {
    let moved = CliSpec { program: grammar.program.clone(), commands: MOVED, ..*grammar };
    let Ok(ParseOutcome::Run(line)) = moved.parse(args, &[]) else { return Ok(()) };
    let command = line.path.join(" ");
    failed(format!(
        "{} has no command \"{command}\", and has done nothing: use \"nornutl {command}\"",
        grammar.program
    ))
}
