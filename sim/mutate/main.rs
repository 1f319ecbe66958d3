//! `norn-mutate DIR`: writes a copy of the workspace with all mutants applied to `DIR`.

use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    let args: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    let dir = match args.as_slice() {
        [dir] if !dir.to_string_lossy().starts_with('-') => dir,
        _ => {
            eprintln!(
                "usage: norn-mutate DIR\nCopies the workspace to DIR and applies all mutants."
            );
            return ExitCode::from(2);
        }
    };
    match norn_mutate::write_copy(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
