//! The settings that the server will use, read by the server's own parsers.

use std::ffi::OsString;
use std::path::Path;

use norn_server::config::file as config_file;
use norn_server::config::flags::{self, FLAGS, FlagValues, FlagsError, ParseArgsError};

use super::files::{FileKind, FileSystem};
use super::variables::Variables;

#[derive(Debug)]
pub(super) struct Settings {
    /// The flags and the variables.
    given: FlagValues,
    /// The configuration file, which replaces all of `given` except for Norn's own flags.
    from_file: Option<FlagValues>,
}

impl Settings {
    /// Returns `None` if the settings are invalid, which the server reports better, or if the
    /// configuration file is a pipe, which only the server may read.
    pub(super) fn read(
        arguments: &[OsString],
        variables: &Variables,
        files: &dyn FileSystem,
    ) -> Option<Settings> {
        let given = read_given(arguments, variables)?;

        let from_file = match given.text("config-file") {
            "" => None,
            path => Some(read_file(Path::new(path), files)?),
        };
        Some(Settings { given, from_file })
    }

    /// The values of etcd's flags.
    pub(super) fn values(&self) -> &FlagValues {
        self.from_file.as_ref().unwrap_or(&self.given)
    }

    /// The value of one of etcd's flags, unless it has its default or is empty.
    pub(super) fn get(&self, flag: &str) -> Option<&str> {
        let values = self.values();
        let value = values.text(flag);

        (values.is_set(flag) && !value.is_empty()).then_some(value)
    }

    pub(super) fn config_file(&self) -> Option<&str> {
        self.from_file.is_some().then(|| self.given.text("config-file"))
    }

    /// Whether one of Norn's own flags has a value. Those count beside a configuration file too.
    pub(super) fn has_own_flag(&self, flag: &str) -> bool {
        !self.given.text(flag).is_empty() || self.get(flag).is_some()
    }

    /// The files that the server reads: certificates, keys and the configuration.
    pub(super) fn input_files(&self) -> Vec<&str> {
        let mut paths = Vec::new();
        for flag in FLAGS.iter().filter(|flag| flag.name.ends_with("-file")) {
            paths.push(self.given.text(flag.name));
            paths.push(self.values().text(flag.name));
        }

        // The options of a JWT name its keys: `jwt,priv-key=PATH,pub-key=PATH`.
        for option in self.values().text("auth-token").split(',') {
            paths.extend(option.split_once("-key=").map(|(_, path)| path));
        }

        paths.retain(|path| !path.is_empty());
        paths
    }

    /// The log outputs that are files.
    pub(super) fn log_files(&self) -> Vec<&str> {
        const STREAMS: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];

        let outputs = self.values().text("log-outputs").split(',').map(str::trim);
        outputs.filter(|output| !output.is_empty() && !STREAMS.contains(output)).collect()
    }
}

/// The path of the configuration file, if it is a pipe. Only in that case does the server start
/// with settings that [`Settings::read`] cannot return.
pub(super) fn piped_config_file(
    arguments: &[OsString],
    variables: &Variables,
    files: &dyn FileSystem,
) -> Option<String> {
    let given = read_given(arguments, variables)?;
    let path = given.text("config-file");

    let metadata = files.metadata(Path::new(path)).ok()?;
    (metadata.kind == FileKind::Special).then(|| path.to_owned())
}

/// Whether the server would run a member with these arguments, and not a proxy or its help.
pub(super) fn starts_member(arguments: &[OsString]) -> bool {
    if arguments.first().is_some_and(is_proxy_command) {
        return false;
    }

    let Some(arguments) = to_text(arguments) else { return true };
    match flags::parse_args(&arguments, []) {
        Ok(values) => !values.bool("version"),
        Err(error) => !matches!(error, ParseArgsError::Invalid(FlagsError::Help)),
    }
}

pub(super) fn is_proxy_command(argument: &OsString) -> bool {
    argument == "gateway" || argument == "grpc-proxy"
}

fn read_given(arguments: &[OsString], variables: &Variables) -> Option<FlagValues> {
    flags::parse_args(&to_text(arguments)?, variables.with_prefix("ETCD_")).ok()
}

fn to_text(arguments: &[OsString]) -> Option<Vec<String>> {
    arguments.iter().map(|argument| argument.to_str().map(str::to_owned)).collect()
}

fn read_file(path: &Path, files: &dyn FileSystem) -> Option<FlagValues> {
    if !files.is_file(path) {
        return None;
    }

    let bytes = files.read(path).ok()?;
    let yaml = norn_go::text::decode(&bytes).ok()?;
    config_file::read(&yaml).ok()
}
