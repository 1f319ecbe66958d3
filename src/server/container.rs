//! The entry points of the container images. `docs/reference/images.md` has their rules.
//!
//! The scripts `deploy/entrypoint` and `deploy/drop-in` only run [`COMMAND`]. It has two steps:
//! [`decision::decide`] is a pure function from the arguments, the variables and the mounted files
//! to a [`plan::Plan`], and [`execute::execute`] carries that plan out.

mod access;
mod bitnami;
mod bitnami_jobs;
mod data_dir;
mod decision;
mod error;
mod execute;
mod files;
mod invocation;
mod mounts;
mod plan;
mod settings;
#[cfg(test)]
mod tests;
mod variables;

use std::ffi::OsString;
use std::path::Path;

use self::error::ExecuteError;
use self::files::RealFileSystem;
use self::invocation::{Image, Invocation, User};
use self::plan::ETCD;

/// The command of `nornd` that the scripts run. Its arguments are the kind of image, the path by
/// which the script was called, and the script's own arguments.
const COMMAND: &str = "container-entry-point";

/// Replaces this process with the container's program, if the command line is that of an entry
/// point.
///
/// This must precede all other setup, because that program would inherit ignored signals.
pub(crate) fn run_if_entry_point() {
    let command_line: Vec<OsString> = std::env::args_os().collect();
    let [_, command, image, script, arguments @ ..] = &command_line[..] else { return };
    let Some(image) = Image::parse(image).filter(|_| command == COMMAND) else { return };

    let result = run(image, Path::new(script), arguments);
    if let Err(error) = &result {
        eprintln!("{error}");
    }
    std::process::exit(result.map_or_else(|error| error.exit_code(), |()| 0));
}

fn run(image: Image, script: &Path, arguments: &[OsString]) -> Result<(), ExecuteError> {
    let invocation = Invocation {
        image,
        script: script.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        arguments: arguments.to_vec(),
        variables: std::env::vars_os().collect(),
        working_dir: std::env::current_dir().map_err(ExecuteError::WorkingDir)?,
        user: User::current(),
    };

    let plan = decision::decide(&invocation, &RealFileSystem)?;
    execute::execute(plan)
}

/// Names the process `etcd` if that is its first argument, so that `pgrep etcd` and kube-bench find
/// it. The kernel takes the name from the executable's path instead.
pub(crate) fn name_process() {
    if std::env::args_os().next().is_some_and(|name| name == ETCD) {
        // The name is only for other programs, so the server starts without it too.
        let _ = rustix::thread::set_name(c"etcd");
    }
}
