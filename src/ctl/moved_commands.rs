//! `snapshot status` and `snapshot restore`, which etcd 3.6 moved from etcdctl to etcdutl. Backup
//! jobs and runbooks for etcd 3.5 still use them, so `nornctl` passes them on to `nornutl`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use norn_command::exit::{CommandResult, failed};
use norn_command::flags::FlagKind::{Bool, Text};
use norn_command::flags::{CliSpec, CommandLine, CommandSpec, Flag, ParseOutcome, flag};
use norn_go as go;

const OFFLINE_TOOL: &str = "nornutl";

/// The flags of `snapshot restore` in etcdctl 3.5. `nornutl` has all of them.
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
    CommandSpec { name, usage: "", about: "", flags, subs }
}

/// They are kept out of `nornctl`'s own table, where they would appear in the help and make the
/// abbreviation `snapshot s` ambiguous.
static MOVED: &[CommandSpec] = &[command(
    "snapshot",
    &[],
    &[command("restore", RESTORE_FLAGS, &[]), command("status", &[], &[])],
)];

/// Replaces this process with `nornutl` if `args`, which name no command of `grammar`, name one
/// that has moved.
pub(crate) fn forward(grammar: &CliSpec, args: &[String]) -> CommandResult {
    let moved = CliSpec { program: grammar.program.clone(), commands: MOVED, ..*grammar };
    let is_named = args
        .windows(2)
        .any(|words| words[0] == "snapshot" && ["restore", "status"].contains(&&words[1][..]));

    let line = match moved.parse(args, &[]) {
        Ok(ParseOutcome::Run(line)) => line,
        Err(error) if is_named && error.message.starts_with("unknown flag") => return Err(error),
        _ => return Ok(()),
    };

    // The tool of the same installation is preferred to the one in `PATH`.
    let beside = std::env::current_exe().map(|own| own.with_file_name(OFFLINE_TOOL));
    let tool = beside.ok().filter(|path| path.is_file()).unwrap_or_else(|| OFFLINE_TOOL.into());
    let error = Command::new(tool).args(forwarded_arguments(&line)).exec();

    let command = line.path.join(" ");
    failed(format!(
        "{} has done nothing: \"{command}\" needs {OFFLINE_TOOL}, which cannot be run: {error}. \
         Install it, and use \"{OFFLINE_TOOL} {command}\"",
        grammar.program
    ))
}

/// The flags for connections are left out. Scripts pass them to every command, and these two
/// commands ignore them.
fn forwarded_arguments(line: &CommandLine) -> Vec<OsString> {
    let mut words: Vec<String> = line.path.iter().map(|&word| word.to_owned()).collect();

    let names = RESTORE_FLAGS.iter().map(|flag| flag.name).chain(["write-out"]);
    for name in names.filter(|name| line.is_set(name)) {
        words.push(format!("--{name}={}", line.text(name)));
    }

    words.push("--".to_owned());
    words.extend(line.args.iter().cloned());
    words.iter().map(|word| OsString::from_vec(go::unescape_bytes(word))).collect()
}
