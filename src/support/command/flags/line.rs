//! A parsed command line. Its values have Go's syntax, and Go's messages if they are invalid.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use norn_go as go;

use super::spec::{CommandSpec, Flag, FlagKind};
use crate::exit::{self, CommandResult};

/// A parsed command line.
#[derive(Debug, Clone, Default)]
pub struct CommandLine {
    /// Full names of the command and its parents.
    pub path: Vec<&'static str>,
    pub args: Vec<String>,
    /// The number of `args` before `--`, if there is one.
    pub dash_at: Option<usize>,
    values: BTreeMap<&'static str, String>,
    /// Every value of every flag, in order.
    occurrences: Vec<(&'static str, String)>,
    defaults: BTreeMap<&'static str, &'static str>,
}

impl CommandLine {
    /// A command line without arguments, in which each flag has its default.
    pub(super) fn new(path: Vec<&'static str>, flags: &[&Flag]) -> CommandLine {
        let defaults = flags.iter().map(|flag| (flag.name, flag.default)).collect();
        CommandLine { path, defaults, ..CommandLine::default() }
    }

    /// Whether the flag was given, on the command line or in the environment.
    pub fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub fn text(&self, name: &str) -> &str {
        match self.values.get(name) {
            Some(value) => value,
            None => self.defaults.get(name).copied().unwrap_or_default(),
        }
    }

    // Values were validated during parsing. The fallbacks below only apply to flags with an empty
    // default.
    pub fn bool(&self, name: &str) -> bool {
        go::parse_boolean(self.text(name)).unwrap_or(false)
    }

    pub fn int(&self, name: &str) -> i64 {
        let text = self.text(name);
        go::parse_int(text).or_else(|| text.parse().ok()).unwrap_or(0)
    }

    /// The value of an integer flag that is unsigned in etcd's tools.
    ///
    /// # Errors
    /// The value is negative.
    pub fn uint(&self, name: &str) -> CommandResult<u64> {
        u64::try_from(self.int(name)).or_else(|_| {
            let value = go::quote(self.text(name).as_bytes());
            exit::failed(format!(
                "invalid argument {value} for \"--{name}\" flag: must not be negative"
            ))
        })
    }

    /// The value of a duration flag. A negative one counts as zero.
    pub fn duration(&self, name: &str) -> Duration {
        go::parse_unsigned_duration(self.text(name)).unwrap_or_default()
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        self.text(name).split(',').map(|item| item.trim().to_owned()).collect()
    }

    /// Each value of a repeated flag. They may contain commas, and are still escaped.
    pub fn occurrences(&self, name: &str) -> Vec<&str> {
        let matching = self.occurrences.iter().filter(|(flag, _)| *flag == name);
        matching.map(|(_, value)| value.as_str()).collect()
    }

    /// Refuses the arguments after the first `count_max`.
    ///
    /// # Errors
    /// There is such an argument. The message names it.
    pub fn limit_arguments(&self, count_max: usize) -> CommandResult {
        let Some(extra) = self.args.get(count_max) else { return Ok(()) };

        let extra = go::quote(&go::unescape_bytes(extra));
        let command = self.path.join(" ");
        exit::bad_args(match count_max {
            0 => format!("unexpected argument {extra}: {command} takes none"),
            _ => format!(
                "unexpected argument {extra}: {command} takes at most {count_max}. Text with \
                 spaces needs quotes"
            ),
        })
    }

    /// Refuses a flag of the command that has two values, of which one would be ignored. A global
    /// flag keeps its last value, because aliases and scripts for etcdctl override them.
    pub(super) fn reject_repeated(&self, spec: &CommandSpec) -> CommandResult {
        let has_one_value =
            |flag: &&Flag| !matches!(flag.kind, FlagKind::List | FlagKind::Repeated);

        for Flag { name, .. } in spec.flags.iter().filter(has_one_value) {
            if self.occurrences(name).iter().any(|value| *value != self.text(name)) {
                return exit::bad_args(format!("--{name} is given with two values: keep one"));
            }
        }
        Ok(())
    }

    /// Unescapes the flag values and checks that they are UTF-8. Does the same for the arguments
    /// unless `takes_bytes` is set.
    ///
    /// # Errors
    /// A value or an argument is not UTF-8. The message names it.
    pub fn require_utf8(&mut self, takes_bytes: bool) -> CommandResult {
        let unescape = |word: &mut String, what: &str| {
            match String::from_utf8(go::unescape_bytes(word)) {
                Ok(text) => *word = text,
                Err(error) => {
                    let shown = go::quote(error.as_bytes());
                    return exit::bad_args(format!("{what} is not UTF-8 text: {shown}"));
                }
            }
            Ok(())
        };

        for (name, value) in &mut self.values {
            unescape(value, &format!("--{name}"))?;
        }
        if !takes_bytes {
            for (index, word) in self.args.iter_mut().enumerate() {
                unescape(word, &format!("argument {}", index + 1))?;
            }
        }
        Ok(())
    }

    pub(super) fn set(&mut self, flag: &Flag, value: &str) -> Result<(), Box<dyn Error>> {
        match flag.kind {
            FlagKind::Bool => {
                go::parse_boolean(value)?;
            }
            // The stricter parsers provide Go's error messages.
            FlagKind::Int if go::parse_int(value).is_none() => {
                go::parse_int_radix(value, 10)?;
            }
            FlagKind::Time if go::parse_duration_ns(value).is_none() => {
                go::parse_unsigned_duration(value)?;
            }
            FlagKind::Int
            | FlagKind::Time
            | FlagKind::Text
            | FlagKind::List
            | FlagKind::Repeated => {}
        }

        let name = flag.name;
        self.occurrences.push((name, value.to_owned()));
        let value = match flag.kind {
            FlagKind::List => go::parse_list(value)?.join(","),
            _ => value.to_owned(),
        };
        match self.values.get_mut(name) {
            Some(old) if flag.kind == FlagKind::List => {
                old.push(',');
                old.push_str(&value);
            }
            _ => {
                self.values.insert(name, value);
            }
        }
        Ok(())
    }
}
