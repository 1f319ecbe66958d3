//! The entry point and exit handling of a command line program.

use std::path::{Path, PathBuf};

use norn_go as go;

use crate::exit::{BAD_ARGS, CommandResult};
use crate::{API_VERSION, VERSION};

/// Calls `start` with the program's name and arguments, then exits the process. If the program was
/// invoked under the name of etcd's tool, for example through a symlink, it uses that name. A
/// sole `--version` is handled here.
pub fn run(
    name: &'static str,
    name_in_etcd: &'static str,
    start: impl FnOnce(&str, &[String]) -> CommandResult,
) -> ! {
    let words = go::utf8_arguments().unwrap_or_else(|error| {
        eprintln!("Error: {error}");
        std::process::exit(BAD_ARGS)
    });
    run_with(&words, name, name_in_etcd, start)
}

/// The program of this name beside the running one, or else the one in `PATH`.
pub fn sibling(name: &str) -> PathBuf {
    let beside = std::env::current_exe().map(|own| own.with_file_name(name));
    beside.ok().filter(|path| path.is_file()).unwrap_or_else(|| name.into())
}

/// Like [`run`], with arguments other than those of [`norn_go::utf8_arguments`].
pub fn run_with(
    words: &[String],
    name: &'static str,
    name_in_etcd: &'static str,
    start: impl FnOnce(&str, &[String]) -> CommandResult,
) -> ! {
    go::exit_on_print_failure();
    go::ignore_unused_signals();

    let (called, words) = words.split_first().map_or(("", &[][..]), |(name, rest)| (name, rest));
    let is_etcds = Path::new(called).file_name().is_some_and(|called| called == name_in_etcd);
    let program = if is_etcds { name_in_etcd } else { name };
    if words == ["--version"] {
        print_version(program, name != name_in_etcd);
        std::process::exit(0);
    }

    let result = start(program, words);
    if let Err(error) = &result {
        if !error.message.is_empty() {
            eprintln!("Error: {}", error.message);
        }
        if !error.after.is_empty() {
            eprintln!("{}", error.after);
        }
    }
    std::process::exit(result.map_or_else(|error| error.code, |()| 0));
}

/// A replacement of one of etcd's tools begins with etcd's version, because scripts read it.
fn print_version(program: &str, replaces_etcd_tool: bool) {
    let own = env!("CARGO_PKG_VERSION");
    if replaces_etcd_tool {
        println!("{program} version: {VERSION}\nAPI version: {API_VERSION}\nNorn version: {own}");
    } else {
        println!("{program} version: {own}");
    }
}
