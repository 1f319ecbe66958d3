//! The script language, shared by the example and the integration test.

// Two crates include this module, and neither exports it.
#![allow(unreachable_pub)]

mod cluster;
mod confchange;
mod directives;
mod print;
mod quorum;
mod script;

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use script::{Block, Script};

/// Result of one script file.
pub struct Report {
    /// Blocks in the file.
    pub total: usize,
    pub failures: Vec<Failure>,
}

/// A block whose output is not the expected one.
pub struct Failure {
    line: usize,
    directive: String,
    expected: String,
    actual: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {}\n--- expected\n{}--- actual\n{}---",
            self.line, self.directive, self.expected, self.actual
        )
    }
}

/// State against which the blocks of one file run.
trait ScriptTarget {
    fn run(&mut self, block: &Block) -> String;
}

/// Every `*.txt` below `dir`, or the file itself, in order of names.
pub fn find_scripts(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    if dir.is_file() {
        return Ok(vec![dir.to_owned()]);
    }
    let mut entries: Vec<PathBuf> =
        std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<_>>()?;
    entries.sort();

    let mut found = Vec::new();
    for path in entries {
        if path.is_dir() {
            found.extend(find_scripts(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "txt") {
            found.push(path);
        }
    }
    Ok(found)
}

/// Runs one file. The name of its directory decides what the script drives.
pub fn run_file(path: &Path, rewrite: bool) -> std::io::Result<Report> {
    let directory = path.parent().and_then(Path::file_name).and_then(|name| name.to_str());
    let mut target: Box<dyn ScriptTarget> = match directory.unwrap_or_default() {
        "quorum" => Box::new(quorum::QuorumMachine),
        "confchange" => Box::new(confchange::ChangeMachine::new()),
        _ => Box::new(cluster::Cluster::new()),
    };
    let mut script = Script::parse(&std::fs::read_to_string(path)?);

    let mut failures = Vec::new();
    let mut has_panicked = false;
    for block in script.blocks_mut() {
        let mut actual = if has_panicked {
            "an earlier block panicked\n".to_owned()
        } else {
            match catch_unwind(AssertUnwindSafe(|| target.run(block))) {
                Ok(output) => output,
                Err(panic) => {
                    has_panicked = true;
                    format!("panic: {}", panic_message(&*panic))
                }
            }
        };
        if !actual.ends_with('\n') {
            actual.push('\n');
        }

        if actual != block.expected {
            // The block takes the actual output, in case the script is rewritten.
            failures.push(Failure {
                line: block.line,
                directive: block.directive.clone(),
                expected: std::mem::replace(&mut block.expected, actual.clone()),
                actual,
            });
        }
    }

    if rewrite && !failures.is_empty() && !has_panicked {
        std::fs::write(path, script.to_text())?;
        failures.clear();
    }
    Ok(Report { total: script.blocks_mut().count(), failures })
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    match panic.downcast_ref::<String>() {
        Some(text) => text,
        None => panic.downcast_ref::<&str>().copied().unwrap_or_default(),
    }
}
