//! etcd's command line: the same flags, environment variables and errors.
//!
//! Parsing gives every flag a well-formed string value. [`config`](super) checks that the values
//! are consistent.

pub(crate) mod arguments;
mod deprecated;
pub mod removed;
pub(super) mod security;
pub(super) mod value;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use norn_go::{parse_boolean, parse_duration_ns, parse_int, parse_uint, quote};

use self::arguments::{Arguments, Syntax, UnexpectedArgument};
pub(super) use self::deprecated::DeprecatedFlag;
use self::security::{UnusedSetting, is_security_setting};
use self::value::{check, split_urls};
pub use self::variables::environment;
use super::error::GateError;
pub(crate) use super::flag_defaults::GATES;
pub(crate) use super::flag_defaults::flag;
pub use super::flag_defaults::{FLAGS, Flag, FlagKind};
use crate::log::{Level, Log};
use norn_go::urls as url;

/// Parsed flag values, and log lines about environment variables.
#[derive(Clone, Debug, Default)]
pub struct FlagValues {
    set: BTreeMap<&'static str, String>,
    /// Lists of a configuration file. Their items may contain commas, as a common name does.
    lists: BTreeMap<&'static str, Vec<String>>,
    /// Level, message, field and value of each note.
    pub notes: Vec<(&'static str, &'static str, &'static str, String)>,
    /// The names of the flags that were set, including deprecated ones.
    explicit: BTreeSet<&'static str>,
    /// Whether the values come from a configuration file.
    pub is_file: bool,
    /// Deprecated flags and their values, by name, until their successors are known.
    deprecated: BTreeMap<&'static str, (DeprecatedFlag, String)>,
    deprecation_warnings: Vec<String>,
    unused: Vec<UnusedSetting>,
}

impl FlagValues {
    pub fn text(&self, name: &str) -> &str {
        match self.set.get(name) {
            Some(value) => value,
            None => {
                let flag = find_setting(name);
                // Otherwise a typo in a lookup would mean 0 or false.
                debug_assert!(flag.is_some(), "there is no flag --{name}");
                flag.map_or("", |flag| flag.default)
            }
        }
    }

    /// A value that is a list with commas. Spaces around its parts and empty parts are dropped.
    pub fn list(&self, name: &str) -> Vec<String> {
        if let Some(items) = self.lists.get(name) {
            return items.clone();
        }

        let parts = self.text(name).split(',').map(str::trim);
        parts.filter(|part| !part.is_empty()).map(str::to_owned).collect()
    }

    /// The values of an empty configuration file.
    pub(crate) fn for_file() -> FlagValues {
        FlagValues { is_file: true, ..FlagValues::default() }
    }

    pub(crate) fn set(&mut self, flag: &'static Flag, mut value: String) {
        self.explicit.insert(flag.name);

        // These lists add up if their flag is repeated. Empty limits replace the earlier ones.
        let is_cumulative = flag.name == "feature-gates"
            || (flag.name == "max-keys-per-prefix" && !value.is_empty());
        if is_cumulative
            && let Some(before) = self.set.get(flag.name).filter(|before| !before.is_empty())
        {
            value = format!("{before},{value}");
        }

        self.lists.remove(flag.name);
        self.set.insert(flag.name, value);
    }

    pub(super) fn set_list(&mut self, flag: &'static Flag, items: Vec<String>) {
        self.set(flag, items.join(","));
        self.lists.insert(flag.name, items);
    }

    pub(super) fn set_deprecated(&mut self, old: DeprecatedFlag, value: String) {
        self.explicit.insert(old.flag.name);
        self.deprecated.insert(old.flag.name, (old, value));
    }

    /// Passes the values of deprecated flags on to their successors. Called last, because a
    /// successor that is set takes precedence.
    pub(super) fn apply_deprecated(&mut self) {
        for (old, value) in std::mem::take(&mut self.deprecated).into_values() {
            let warning = old.apply(self, &value);
            self.deprecation_warnings.push(warning);
        }
    }

    pub(super) fn deprecation_warnings(&self) -> &[String] {
        &self.deprecation_warnings
    }

    /// Records a flag or a variable that has no effect because there is a configuration file.
    fn note_ignored_beside_file(&mut self, spelling: String, name: &str, value: String) {
        let text = "ignoring a setting beside the configuration file";
        self.notes.push(("warn", text, "name", spelling.clone()));

        self.unused.extend(find(name).map(|flag| UnusedSetting { spelling, flag, value }));
    }

    /// An unused flag or variable whose protection a member with the values `used` would lack.
    pub(super) fn find_dropped(&self, used: &FlagValues) -> Option<&UnusedSetting> {
        self.unused.iter().find(|setting| setting.is_dropped_by(used))
    }

    /// The flag or variable that gives the setting `name` a value without effect.
    pub(super) fn find_unused(&self, name: &str) -> Option<&UnusedSetting> {
        self.unused.iter().find(|setting| setting.flag.name == name && !setting.value.is_empty())
    }

    pub(super) fn data_dir(&self) -> std::path::PathBuf {
        match self.text("data-dir") {
            "" => std::path::PathBuf::from(format!("{}.etcd", self.text("name"))),
            path => std::path::PathBuf::from(path),
        }
    }

    /// Logs what was noticed about variables and about the keys of a file.
    pub fn log_notes(&self, log: &Log) {
        for (level, text, field, value) in &self.notes {
            let level = if *level == "warn" { Level::Warn } else { Level::Info };
            log.line(level, None, text, &[(field, value.into())]);
        }
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.explicit.contains(name)
    }

    pub fn bool(&self, name: &str) -> bool {
        parse_boolean(self.text(name)).unwrap_or(false)
    }

    pub fn uint(&self, name: &str) -> u64 {
        parse_uint(self.text(name)).unwrap_or(0)
    }

    pub fn int(&self, name: &str) -> i64 {
        parse_int(self.text(name)).unwrap_or(0)
    }

    /// Whether the duration is exactly 0, not even a nanosecond.
    pub(crate) fn is_zero_duration(&self, name: &str) -> bool {
        parse_duration_ns(self.text(name)) == Some(0)
    }

    /// The duration of a flag. Negative values count as 0.
    pub(crate) fn duration(&self, name: &str) -> Duration {
        let ns = parse_duration_ns(self.text(name)).unwrap_or(0);
        Duration::from_nanos(u64::try_from(ns).unwrap_or(0))
    }

    pub fn duration_ms(&self, name: &str) -> u64 {
        self.duration(name).as_millis() as u64
    }

    /// A list of URLs. An empty one stands for the default, as in etcd.
    pub fn urls(&self, name: &str) -> Vec<String> {
        let mut urls = split_urls(self.text(name));
        if urls.is_empty() {
            urls = split_urls(find(name).map_or("", |flag| flag.default));
        }
        urls.iter().map(|url| url::normalize(url)).collect()
    }
}

/// A reason to end the process before the server starts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagsError {
    /// A text for stderr, followed by the usage. The exit code is 2.
    #[error("{0}")]
    Usage(String),
    /// The user asked for help.
    #[error("flag: help requested")]
    Help,
    /// A log line `failed to verify flags` with this text. The exit code is 1.
    #[error("{0}")]
    Verify(String),
    /// An environment variable that a flag shadows, for a fatal log line. The exit code is 1.
    #[error("environment variable {0} conflicts with its flag")]
    Conflict(String),
}

/// The flag that a mistyped name probably means, if any is close enough.
pub fn nearest(name: &str) -> Option<&'static str> {
    let current = || FLAGS.iter().map(|flag| flag.name);
    let Some((_, rest)) = name.split_once('-').filter(|(first, _)| is_experimental(first)) else {
        return nearest_of(name, current());
    };

    // The common prefix is not compared: it would make unrelated names look close.
    let old = DeprecatedFlag::experimental_names();
    let short = |old: &'static str| old.trim_start_matches("experimental-");
    let found = nearest_of(rest, current().chain(old.clone().map(short)))?;

    // The current name is the better advice. A flag that became a feature gate has none.
    find(found).map(|flag| flag.name).or_else(|| old.into_iter().find(|old| short(old) == found))
}

fn is_experimental(word: &str) -> bool {
    nearest_of(word, std::iter::once("experimental")).is_some()
}

/// Like [`nearest`], among the given names.
pub(crate) fn nearest_of<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let distance_max = (name.len() / 3).max(1);
    let near = known.map(|known| (strsim::damerau_levenshtein(name, known), known));
    near.min().filter(|(distance, _)| *distance <= distance_max).map(|(_, name)| name)
}

/// A setting for which etcd has no flag.
static CLIENT_ALLOWED_CN: Flag = flag("client-cert-allowed-cn", FlagKind::Text, "", "");

pub fn find(name: &str) -> Option<&'static Flag> {
    FLAGS.iter().find(|flag| flag.name == name)
}

/// Like [`find`], but also finds the setting that only a configuration file has.
pub(super) fn find_setting(name: &str) -> Option<&'static Flag> {
    find(name).or((name == CLIENT_ALLOWED_CN.name).then_some(&CLIENT_ALLOWED_CN))
}

/// A flag under its current name or a deprecated one.
#[derive(Clone, Copy)]
pub(super) enum KnownFlag {
    Current(&'static Flag),
    Deprecated(DeprecatedFlag),
}

impl KnownFlag {
    pub(super) fn find(
        name: &str,
        find_deprecated: fn(&str) -> Option<DeprecatedFlag>,
    ) -> Option<KnownFlag> {
        find(name)
            .map(KnownFlag::Current)
            .or_else(|| find_deprecated(name).map(KnownFlag::Deprecated))
    }

    pub(super) fn flag(&self) -> &Flag {
        match self {
            KnownFlag::Current(flag) => flag,
            KnownFlag::Deprecated(old) => &old.flag,
        }
    }

    pub(super) fn set(self, values: &mut FlagValues, value: String) {
        match self {
            KnownFlag::Current(flag) => values.set(flag, value),
            KnownFlag::Deprecated(old) => values.set_deprecated(old, value),
        }
    }
}

/// Parses the arguments, without the program's name, and the environment.
pub fn parse(
    args: &[String],
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<FlagValues, FlagsError> {
    parse_args(args, env).map_err(|error| match error {
        ParseArgsError::Unknown { .. } => FlagsError::Usage(error.to_string()),
        ParseArgsError::Invalid(refusal) => refusal,
    })
}

/// Why [`parse_args`] returned no values.
#[derive(Debug, thiserror::Error)]
pub enum ParseArgsError {
    /// There is no flag with this name. The message is that of Go's `flag` package.
    #[error("flag provided but not defined: -{name}")]
    Unknown { name: String },
    /// Any other reason.
    #[error(transparent)]
    Invalid(FlagsError),
}

/// Like [`parse`], but distinguishes an unknown flag, for which the caller can suggest another.
pub fn parse_args(
    args: &[String],
    env: impl IntoIterator<Item = (String, String)>,
) -> Result<FlagValues, ParseArgsError> {
    let mut values = parse_command_line(args)?;
    if values.bool("version") {
        return Ok(values);
    }

    let given = values.explicit.clone();
    variables::read(&mut values, env.into_iter().collect()).map_err(ParseArgsError::Invalid)?;
    if values.text("config-file").is_empty() {
        values.apply_deprecated();
        check_misspelt_variables(&values).map_err(ParseArgsError::Invalid)?;
        return Ok(values);
    }

    for name in given {
        if name != "config-file" && !find(name).is_some_and(Flag::is_norn_only) {
            let value = values.set.get(name).cloned().unwrap_or_default();
            values.note_ignored_beside_file(format!("--{name}"), name, value);
        }
    }
    Ok(values)
}

fn check_misspelt_variables(values: &FlagValues) -> Result<(), FlagsError> {
    let Some(UnusedSetting { spelling, flag, .. }) = values.find_dropped(values) else {
        return Ok(());
    };

    let meant = flag.name.to_ascii_uppercase().replace('-', "_");
    Err(FlagsError::Verify(format!(
        "the environment variable {spelling} is unknown, and looks like a security setting: write \
         ETCD_{meant}, or remove it"
    )))
}

fn parse_command_line(args: &[String]) -> Result<FlagValues, ParseArgsError> {
    let mut values = FlagValues::default();
    let mut arguments = Arguments::new(Syntax::Go, args);
    while let Some(argument) = arguments.next_flag().map_err(unexpected_argument)? {
        let name = argument.name;
        if name == "help" || name == "h" {
            return Err(ParseArgsError::Invalid(FlagsError::Help));
        }

        let unknown = || ParseArgsError::Unknown { name: name.to_owned() };
        let known = KnownFlag::find(name, DeprecatedFlag::find).ok_or_else(unknown)?;
        let flag = known.flag();
        let value = arguments.value_of(argument, flag.kind);
        let Some(value) = value.filter(|value| !is_security_flag(value)) else {
            let text = format!("flag needs an argument: -{name}");
            return Err(ParseArgsError::Invalid(FlagsError::Usage(text)));
        };

        if matches!(known, KnownFlag::Deprecated(old) if old.is_unsupported(&value)) {
            return Err(unknown());
        }
        if let Err(reason) = check(flag, &value) {
            let quoted = quote(value.as_bytes());
            let text = match flag.kind {
                FlagKind::Bool => format!("invalid boolean value {quoted} for -{name}: {reason}"),
                _ => format!("invalid value {quoted} for flag -{name}: {reason}"),
            };
            return Err(ParseArgsError::Invalid(FlagsError::Usage(text)));
        }
        if name == "config-file" && !["", &value].contains(&values.text(name)) {
            let text = "--config-file is given twice, but only one file can be read: merge them";
            return Err(ParseArgsError::Invalid(FlagsError::Usage(text.to_owned())));
        }
        known.set(&mut values, value);
    }
    Ok(values)
}

/// Such an argument takes the place of a value when a script's variable is empty, as in
/// `--name $NAME --client-cert-auth`.
fn is_security_flag(argument: &str) -> bool {
    let name = argument.split('=').next().unwrap_or_default();
    name.starts_with('-') && is_security_setting(name.trim_start_matches('-'))
}

fn unexpected_argument(error: UnexpectedArgument<'_>) -> ParseArgsError {
    ParseArgsError::Invalid(match error {
        UnexpectedArgument::NotAFlag(arg) => {
            FlagsError::Verify(format!("{} is not a valid flag", quote(arg.as_bytes())))
        }
        UnexpectedArgument::Malformed(arg) => FlagsError::Usage(format!("bad flag syntax: {arg}")),
    })
}

pub(crate) fn parse_feature_gates(text: &str) -> Result<BTreeMap<String, bool>, GateError> {
    let mut gates = BTreeMap::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let Some((name, value)) = pair.split_once('=') else {
            return Err(GateError::MissingValue { name: pair.to_owned() });
        };
        let name = name.trim();
        let value = value.trim();
        if !GATES.contains(&name) {
            return Err(GateError::Unknown { name: name.to_owned() });
        }

        let value = parse_boolean(value).or_else(|_| value.parse()).map_err(|source| {
            GateError::InvalidValue { name: name.to_owned(), value: value.to_owned(), source }
        })?;
        gates.insert(name.to_owned(), value);
    }
    Ok(gates)
}

/// The help text, which is also printed after an error.
pub fn usage() -> String {
    let mut text = String::from(
        "Usage:\n\n  nornd [flags]\n    Start a server.\n\n  nornd gateway start [flags]\n    Forward connections to the members of a cluster.\n\n  \
         nornd grpc-proxy start [flags]\n    Forward calls to the members of a cluster, and coalesce identical requests.\n\n  \
         nornd --version\n    Show the version of etcd that this server is compatible with, and its own.\n\n  nornd -h | --help\n    Show this help. The other commands \
         have their own: nornd gateway start --help\n",
    );
    text.push_str("\nFlags:\n");
    for flag in FLAGS {
        text.push_str(&format!("  --{} '{}'\n    {}\n", flag.name, flag.default, flag.help));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(args: &[&str]) -> Result<FlagValues, FlagsError> {
        let args: Vec<String> = args.iter().map(|a| (*a).to_owned()).collect();
        parse(&args, [])
    }

    #[test]
    fn parses_all_flag_syntaxes() {
        let values = args(&["-name", "a", "--data-dir=/x", "--pre-vote=false", "--auto-tls"]);
        let values = values.unwrap();
        assert_eq!((values.text("name"), values.text("data-dir")), ("a", "/x"));
        assert!(!values.bool("pre-vote") && values.bool("auto-tls"));
        assert_eq!(values.uint("election-timeout"), 1000);
        assert_eq!(values.duration_ms("grpc-keepalive-interval"), 7_200_000);
    }

    #[test]
    fn invalid_flags_have_gos_errors() {
        let usage = |text: &str| Err(FlagsError::Usage(text.to_owned()));
        let result = |list: &[&str]| args(list).map(drop);
        assert_eq!(result(&["--nmae=x"]), usage("flag provided but not defined: -nmae"));
        assert_eq!(result(&["--name"]), usage("flag needs an argument: -name"));
        assert_eq!(
            result(&["--heartbeat-interval=abc"]),
            usage("invalid value \"abc\" for flag -heartbeat-interval: parse error")
        );
        assert_eq!(
            result(&["--pre-vote=maybe"]),
            usage("invalid boolean value \"maybe\" for -pre-vote: parse error")
        );
        let url = "invalid value \"localhost:1\" for flag -listen-peer-urls: URL scheme must be http, https, unix, or unixs: localhost:1";
        assert_eq!(result(&["--listen-peer-urls=localhost:1"]), usage(url));
        let path = "invalid value \"http://a:1/x\" for flag -listen-peer-urls: URL must not contain a path: http://a:1/x";
        assert_eq!(result(&["--listen-peer-urls=http://a:1/x"]), usage(path));
        assert_eq!(result(&["foo"]), Err(FlagsError::Verify("\"foo\" is not a valid flag".into())));
        assert_eq!(result(&["-h"]), Err(FlagsError::Help));
        assert_eq!(nearest("nmae"), Some("name"));
        assert_eq!(nearest("listen-client-url"), Some("listen-client-urls"));
        assert_eq!(nearest("data_dir"), Some("data-dir"));
        assert_eq!(nearest("frobnicate"), None);
        assert_eq!(nearest("experimental-corupt-check-time"), Some("corrupt-check-time"));
        assert_eq!(nearest("experimantal-memory-mlock"), Some("memory-mlock"));
        let gated = "experimental-initial-corrupt-check";
        assert_eq!(nearest("experimental-inital-corrupt-check"), Some(gated));
        assert_eq!(nearest("experimental-frobnicate"), None);
    }

    #[test]
    fn flags_are_read_from_the_environment() {
        let env = |pairs: &[(&str, &str)], list: &[&str]| {
            let list: Vec<String> = list.iter().map(|a| (*a).to_owned()).collect();
            let pairs = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
            parse(&list, pairs.collect::<Vec<_>>())
        };
        let values = env(&[("ETCD_NAME", "a"), ("ETCD_FOO", "1"), ("PATH", "/")], &[]).unwrap();
        assert_eq!(values.text("name"), "a");
        assert_eq!(values.notes.len(), 2);
        let conflict = env(&[("ETCD_NAME", "a")], &["--name=b"]).unwrap_err();
        assert_eq!(conflict, FlagsError::Conflict("ETCD_NAME".into()));
        let bad = env(&[("ETCD_HEARTBEAT_INTERVAL", "abc")], &[]).unwrap_err();
        let text = "invalid value \"abc\" for ETCD_HEARTBEAT_INTERVAL: parse error";
        assert_eq!(bad, FlagsError::Verify(text.into()));
        // A file that was saved on Windows has such line ends.
        let bad = env(&[("ETCD_HEARTBEAT_INTERVAL", "100\r")], &[]).unwrap_err();
        let text = "invalid value \"100\\r\" for ETCD_HEARTBEAT_INTERVAL: parse error";
        assert_eq!(bad, FlagsError::Verify(text.into()));
    }
}
