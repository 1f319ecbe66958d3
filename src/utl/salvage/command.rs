//! The `salvage` command: parses its flags, writes the snapshot and prints the report.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use norn_command::exit::CommandResult;
use norn_command::flags::CommandLine;
use norn_files::entries;
use norn_membership::shell_word;

use super::error::SalvageError;
use super::salvaged::{AuthLossPolicy, SalvagedData};
use crate::bbolt;
use crate::cli::arguments::{command_error, lock_timeout, one_argument, required};
use crate::data_dir::placeholder;
use crate::files::replace;
use norn_files::DataDirPaths;
use norn_files::lock::DirectoryLock;

pub(crate) fn run(line: &CommandLine) -> CommandResult {
    let data_dir = placeholder::resolve(one_argument(line, "salvage")?).map_err(command_error)?;
    let [output] = required(line, ["output"])?;
    let output = Path::new(output);
    let wal_dir = Some(line.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let paths = DataDirPaths { data_dir, wal_dir };
    check_output(output, &paths).map_err(command_error)?;

    // Create the output first, so that an unwritable location is reported before the slow work.
    let temporary = replace::temporary_beside(output).map_err(command_error)?;
    let auth_loss =
        if line.bool("accept-auth-loss") { AuthLossPolicy::Accept } else { AuthLossPolicy::Refuse };
    let _lock = DirectoryLock::for_tool(&paths, lock_timeout(line)).map_err(command_error)?;
    let salvaged = SalvagedData::read(&paths, auth_loss).map_err(command_error)?;

    salvaged.write(temporary.path()).map_err(command_error)?;
    bbolt::append_checksum(temporary.path()).map_err(command_error)?;
    replace::rename_no_replace(temporary.path(), output).map_err(command_error)?;

    let mut command =
        format!("nornutl recover {} --data-dir NEW-DIR", shell_word(&output.to_string_lossy()));
    if let Some(own) = salvaged.own_member().filter(|own| !own.name.is_empty()) {
        command += &format!(" --name {}", shell_word(&own.name));
    }

    let text = format!(
        "{}\nThe snapshot is {}. You may not need it. {}\n\
         To start a new cluster from the snapshot, stop all old members, and run:\n\n  {command}\n",
        salvaged.report,
        output.display(),
        norn_membership::Remedy::Replace.summary(),
    );
    std::io::stdout().write_all(text.as_bytes()).map_err(command_error)
}

fn check_output(output: &Path, paths: &DataDirPaths) -> Result<(), SalvageError> {
    if output.symlink_metadata().is_ok() {
        return Err(SalvageError::OutputExists { output: output.to_owned() });
    }
    let Ok(dir) = entries::parent(output).canonicalize() else { return Ok(()) };
    let mut inputs = paths.wal_dir.iter().chain([&paths.data_dir]);
    if inputs.any(|input| input.canonicalize().is_ok_and(|input| dir.starts_with(input))) {
        Err(SalvageError::OutputInDataDir { output: output.to_owned() })
    } else {
        Ok(())
    }
}
