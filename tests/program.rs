//! Shared code of the standalone test programs: options, runtime and exit status.

use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::str::FromStr;

use tokio::runtime::{Builder, Runtime};

use crate::command::server_path;

/// Maximum number of problems that are printed.
const PRINTED_MAX: usize = 20;

/// The command line arguments that have not been consumed yet.
#[derive(Debug)]
pub struct Args(Vec<String>);

/// Parses the command line. If `read` fails or leaves arguments unconsumed, prints the usage and
/// exits.
pub fn parse_options<O>(usage: &str, read: impl FnOnce(&mut Args) -> Result<O, String>) -> O {
    parse_all(std::env::args().skip(1).collect(), read).unwrap_or_else(|problem| {
        eprintln!("{problem}\n{usage}");
        std::process::exit(2)
    })
}

fn parse_all<O>(
    args: Vec<String>,
    read: impl FnOnce(&mut Args) -> Result<O, String>,
) -> Result<O, String> {
    let mut args = Args(args);
    let options = read(&mut args)?;
    args.check_empty().map(|()| options)
}

impl Args {
    /// Consumes a flag without a value and returns whether it was given. Call this last, because
    /// another option's value may look the same.
    pub fn flag(&mut self, name: &str) -> bool {
        let before = self.0.len();
        self.0.retain(|arg| arg != name);
        self.0.len() < before
    }

    /// Values of an option that may be repeated.
    pub fn values(&mut self, name: &str) -> Result<Vec<String>, String> {
        let mut values = Vec::new();
        while let Some(at) = self.0.iter().position(|arg| arg == name) {
            if at + 1 == self.0.len() {
                return Err(format!("{name} needs a value"));
            }
            values.extend(self.0.drain(at..at + 2).nth(1));
        }
        Ok(values)
    }

    /// Value of an option. If it is repeated, the last value counts.
    pub fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        Ok(self.values(name)?.pop())
    }

    pub fn number<T: FromStr>(&mut self, name: &str, default: T) -> Result<T, String> {
        match self.value(name)? {
            Some(text) => text.parse().map_err(|_| invalid_value(name, &text)),
            None => Ok(default),
        }
    }

    /// Value of `--seeds A..B`.
    pub fn seeds(&mut self, default: Range<u64>) -> Result<Range<u64>, String> {
        let Some(text) = self.value("--seeds")? else { return Ok(default) };
        let ends =
            text.split_once("..").and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
        let (a, b) = ends.ok_or_else(|| invalid_value("--seeds", &text))?;
        Ok(a..b)
    }

    /// Value of an option that is required, as a path.
    pub fn path(&mut self, name: &str) -> Result<PathBuf, String> {
        self.value(name)?.map(PathBuf::from).ok_or_else(|| format!("{name} is missing"))
    }

    /// The value of `--server PATH`. The default is the server under test, which may have to be
    /// built, so consume this option last.
    pub fn server(&mut self) -> Result<PathBuf, String> {
        match self.value("--server")? {
            Some(path) => Ok(path.into()),
            None => self.check_empty().map(|()| server_path().to_owned()),
        }
    }

    fn check_empty(&self) -> Result<(), String> {
        self.0.first().map_or(Ok(()), |arg| Err(format!("unknown option {arg}")))
    }
}

pub fn invalid_value(name: &str, value: &str) -> String {
    format!("{name}: cannot read {value:?}")
}

pub fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("a runtime")
}

/// Prints the problems and returns exit status 1 if there are any.
pub fn report_problems(problems: &[String]) -> ExitCode {
    for problem in problems.iter().take(PRINTED_MAX) {
        println!("PROBLEM: {problem}");
    }
    exit_code(problems.is_empty())
}

pub fn exit_code(is_good: bool) -> ExitCode {
    if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Parsed = (Range<u64>, u64, Vec<String>, bool);

    fn parse(line: &str) -> Result<Parsed, String> {
        parse_all(line.split_whitespace().map(str::to_owned).collect(), |args| {
            let flags = args.values("--flag")?;
            Ok((args.seeds(1..4)?, args.number("--jobs", 2)?, flags, args.flag("--all")))
        })
    }

    #[test]
    fn options_are_accepted_in_any_order() {
        assert_eq!(parse(""), Ok((1..4, 2, Vec::new(), false)));
        let flags = vec!["--all".to_owned(), "--x=1".to_owned()];
        assert_eq!(
            parse("--flag --all --jobs 3 --seeds 5..7 --all --jobs 4 --flag --x=1"),
            Ok((5..7, 4, flags, true))
        );
    }

    #[test]
    fn invalid_options_are_reported() {
        for (line, problem) in [
            ("--moon", "unknown option --moon"),
            ("--all 3", "unknown option 3"),
            ("--all --jobs", "--jobs needs a value"),
            ("--jobs x", "--jobs: cannot read \"x\""),
            ("--seeds 1", "--seeds: cannot read \"1\""),
            ("--seeds 1..x", "--seeds: cannot read \"1..x\""),
        ] {
            assert_eq!(parse(line), Err(problem.to_owned()), "{line}");
        }
    }

    #[test]
    fn required_options_are_checked() {
        let path = |line: &[&str]| {
            parse_all(line.iter().map(|arg| (*arg).to_owned()).collect(), |args| {
                args.path("--etcd")
            })
        };
        assert_eq!(path(&["--etcd", "a b"]), Ok(PathBuf::from("a b")));
        assert_eq!(path(&[]), Err("--etcd is missing".to_owned()));
        let server = parse_all(vec!["--moon".to_owned()], Args::server);
        assert_eq!(server, Err("unknown option --moon".to_owned()), "and nothing was built");
    }
}
