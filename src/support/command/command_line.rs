//! The flag parser of the development tools: the simulator and the test programs. A program takes
//! its flags out of a [`CommandLine`] one by one, and rejects what is left.
//!
//! The tools for users need etcd's syntax, help and completion, and use [`crate::flags`].

use std::ops::Range;
use std::path::PathBuf;
use std::str::FromStr;

/// Why a command line was rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageError {
    #[error("unknown flag {0}")]
    UnknownFlag(String),
    #[error("{0} is missing")]
    MissingFlag(&'static str),
    #[error("{0} requires a value")]
    MissingValue(&'static str),
    #[error("{flag}: cannot read {value:?}")]
    InvalidValue { flag: &'static str, value: String },
    /// The arguments are well-formed, but break a rule of the program.
    #[error("{0}")]
    Rejected(String),
}

/// The arguments that have not been consumed yet. If a flag is repeated, the last value counts.
#[derive(Debug)]
pub struct CommandLine(Vec<String>);

impl CommandLine {
    /// `args` are without the program's name.
    pub fn new(args: impl IntoIterator<Item = String>) -> CommandLine {
        CommandLine(args.into_iter().collect())
    }

    pub fn from_env() -> CommandLine {
        CommandLine::new(std::env::args().skip(1))
    }

    /// Consumes the first argument if `parse` accepts it.
    pub fn subcommand<T>(&mut self, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let subcommand = parse(self.0.first()?)?;
        self.0.remove(0);
        Some(subcommand)
    }

    /// Whether a flag is given. It is not consumed.
    pub fn has(&self, flag: &str) -> bool {
        self.0.iter().any(|arg| arg == flag)
    }

    /// Consumes a flag without a value, and returns whether it was given. Call this after the flags
    /// with values, because a value may look the same.
    pub fn flag(&mut self, flag: &str) -> bool {
        let before = self.0.len();
        self.0.retain(|arg| arg != flag);
        self.0.len() < before
    }

    /// All values of a flag, in order.
    pub fn values(&mut self, flag: &'static str) -> Result<Vec<String>, UsageError> {
        let mut values = Vec::new();
        while let Some(at) = self.0.iter().position(|arg| arg == flag) {
            if at + 1 == self.0.len() {
                return Err(UsageError::MissingValue(flag));
            }
            self.0.remove(at);
            values.push(self.0.remove(at));
        }
        Ok(values)
    }

    /// The value of a flag, converted by `parse`.
    pub fn value_with<T>(
        &mut self,
        flag: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, UsageError> {
        let mut last = None;
        for value in self.values(flag)? {
            last = Some(parse(&value).ok_or(UsageError::InvalidValue { flag, value })?);
        }
        Ok(last)
    }

    pub fn value<T: FromStr>(&mut self, flag: &'static str) -> Result<Option<T>, UsageError> {
        self.value_with(flag, |text| text.parse().ok())
    }

    pub fn number<T: FromStr>(&mut self, flag: &'static str, default: T) -> Result<T, UsageError> {
        Ok(self.value(flag)?.unwrap_or(default))
    }

    /// A value of the form `A..B`.
    pub fn range<T: FromStr>(
        &mut self,
        flag: &'static str,
    ) -> Result<Option<Range<T>>, UsageError> {
        self.value_with(flag, |text| {
            let (start, end) = text.split_once("..")?;
            Some(start.parse().ok()?..end.parse().ok()?)
        })
    }

    /// The value of a required flag.
    pub fn path(&mut self, flag: &'static str) -> Result<PathBuf, UsageError> {
        self.value(flag)?.ok_or(UsageError::MissingFlag(flag))
    }

    /// The arguments that are left, none of which may look like a flag.
    pub fn into_operands(self) -> Result<Vec<String>, UsageError> {
        match self.0.iter().find(|arg| arg.starts_with('-')) {
            Some(flag) => Err(UsageError::UnknownFlag(flag.clone())),
            None => Ok(self.0),
        }
    }

    /// Fails if any argument is left.
    pub fn check_empty(&self) -> Result<(), UsageError> {
        match self.0.first() {
            Some(arg) => Err(UsageError::UnknownFlag(arg.clone())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Parsed = (Option<Range<u64>>, u64, Vec<String>, bool);

    fn split(line: &str) -> CommandLine {
        CommandLine::new(line.split_whitespace().map(str::to_owned))
    }

    fn parse(line: &str) -> Result<Parsed, UsageError> {
        let mut args = split(line);
        let flags = args.values("--flag")?;
        let parsed = (args.range("--seeds")?, args.number("--jobs", 2)?, flags, args.flag("--all"));
        args.check_empty().map(|()| parsed)
    }

    #[test]
    fn flags_are_accepted_in_any_order() {
        assert_eq!(parse(""), Ok((None, 2, Vec::new(), false)));
        let flags = vec!["--all".to_owned(), "--x=1".to_owned()];
        assert_eq!(
            parse("--flag --all --jobs 3 --seeds 5..7 --all --jobs 4 --flag --x=1"),
            Ok((Some(5..7), 4, flags, true))
        );
    }

    #[test]
    fn invalid_flags_are_reported() {
        for (line, message) in [
            ("--moon", "unknown flag --moon"),
            ("--all 3", "unknown flag 3"),
            ("--all --jobs", "--jobs requires a value"),
            ("--jobs x --jobs 1", "--jobs: cannot read \"x\""),
            ("--seeds 1", "--seeds: cannot read \"1\""),
            ("--seeds 1..x", "--seeds: cannot read \"1..x\""),
        ] {
            assert_eq!(parse(line).unwrap_err().to_string(), message, "{line}");
        }
    }

    #[test]
    fn required_flags_are_checked() {
        assert_eq!(split("--etcd a").path("--etcd"), Ok(PathBuf::from("a")));
        assert_eq!(split("").path("--etcd"), Err(UsageError::MissingFlag("--etcd")));
    }

    #[test]
    fn operands_are_what_subcommand_and_flags_leave() {
        let mut args = split("run a --from -1 b");
        assert_eq!(args.subcommand(|word| (word == "run").then_some(())), Some(()));
        assert_eq!(args.number("--from", 0), Ok(-1));
        assert_eq!(args.into_operands().unwrap(), ["a", "b"]);
        assert_eq!(split("a -x").into_operands(), Err(UsageError::UnknownFlag("-x".to_owned())));
    }
}
