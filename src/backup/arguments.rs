//! Turns a command line into an archive, a cluster and points in history.

use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use jiff::tz::TimeZone;
use norn_archive::format::Key;
use norn_archive::{Archive, KeyFilter, Selection};
use norn_command::exit::{self, CommandError, CommandResult};
use norn_command::flags::CommandLine;
use norn_ctl::connect::Config;
use norn_go as go;

use crate::cluster::RealCluster;
use crate::host::{self, RealHost};
use crate::store::{self, Access};
use crate::times;

/// No key file is longer. The limit guards against a path such as `/dev/urandom`.
const KEY_FILE_BYTES_MAX: u64 = 4096;
/// The default of `--max-recv-bytes`, which limits the memory for one response. A larger one is
/// requested again: that of a watch in fragments, and a page with fewer keys.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

pub(crate) struct Arguments {
    pub line: CommandLine,
}

/// The keys that `--prefix`, `--exact-key` and `--namespace` select.
pub(crate) struct SelectedKeys {
    pub filter: KeyFilter,
    /// The selection in words.
    pub description: String,
}

/// The error of a command that failed.
pub(crate) fn failure(error: impl Display) -> CommandError {
    CommandError::new(exit::ERROR, error)
}

impl Arguments {
    pub(crate) fn new(line: &CommandLine) -> CommandResult<Arguments> {
        let takes_bytes =
            |message: &str| message.starts_with("--prefix") || message.starts_with("--exact-key");
        let mut checked = line.clone();
        let line = match checked.require_utf8(false) {
            Ok(()) => checked,
            Err(error) if takes_bytes(&error.message) => line.clone(),
            Err(error) => return Err(error),
        };
        Ok(Arguments { line })
    }

    pub(crate) fn target(&self) -> CommandResult<&str> {
        match &self.line.args[..] {
            [target] if !target.is_empty() => Ok(target),
            [] | [_] => exit::bad_args("expected a TARGET: a directory, or s3://BUCKET/PREFIX"),
            [_, extra, ..] => exit::bad_args(format!(
                "unexpected argument {}: a time with spaces needs quotes, as in --to '10m ago'",
                go::quote(extra.as_bytes())
            )),
        }
    }

    /// The value of a flag that must be given.
    pub(crate) fn required(&self, flag: &str) -> CommandResult<&str> {
        self.target()?;
        match self.line.text(flag) {
            "" if !self.line.is_set(flag) => exit::bad_args(format!("--{flag} is required")),
            value => Ok(value),
        }
    }

    pub(crate) fn invalid(&self, flag: &str, problem: impl Display) -> CommandError {
        let value = go::quote(self.line.text(flag).as_bytes());
        CommandError::new(exit::BAD_ARGS, format!("--{flag} {value}: {problem}"))
    }

    /// Whether `--write-out` asks for JSON.
    pub(crate) fn is_json(&self) -> CommandResult<bool> {
        match self.line.text("write-out") {
            "simple" => Ok(false),
            "json" => Ok(true),
            _ => Err(self.invalid("write-out", "expected simple or json")),
        }
    }

    pub(crate) fn duration(&self, flag: &str) -> CommandResult<Duration> {
        times::parse_duration(self.line.text(flag)).map_err(|problem| self.invalid(flag, problem))
    }

    /// The value of an optional flag that is a positive number.
    pub(crate) fn positive<T: TryFrom<i64>>(&self, flag: &str) -> CommandResult<Option<T>> {
        if !self.line.is_set(flag) {
            return Ok(None);
        }

        let number = self.line.int(flag);
        match T::try_from(number) {
            Ok(converted) if number > 0 => Ok(Some(converted)),
            _ => Err(self.invalid(flag, "expected a positive number")),
        }
    }

    /// The point that `flag` names, on the timeline of `--timeline`.
    pub(crate) fn selection(&self, flag: &str) -> CommandResult<Selection> {
        let target = times::parse_target(self.required(flag)?, host::now(), TimeZone::try_system);
        let target = target.map_err(|problem| self.invalid(flag, problem))?;
        Ok(Selection::new(target, self.positive("timeline")?))
    }

    /// `None`: no flag selects keys.
    pub(crate) fn selected_keys(&self) -> CommandResult<Option<SelectedKeys>> {
        let values = |flag| self.line.occurrences(flag).into_iter().map(go::unescape_bytes);
        let mut filter = KeyFilter::default();
        let mut words = Vec::new();

        for prefix in values("prefix") {
            filter = filter.prefix(&prefix);
            words.push(go::quote(&prefix));
        }

        for key in values("exact-key") {
            if key.is_empty() {
                return exit::bad_args("--exact-key is empty");
            }
            filter = filter.key(&key);
            words.push(format!("the key {}", go::quote(&key)));
        }

        for name in values("namespace") {
            let is_allowed = |byte: &u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
            if name.is_empty() || !name.iter().all(is_allowed) {
                let name = go::quote(&name);
                return exit::bad_args(format!(
                    "--namespace {name}: expected the name of one Kubernetes namespace"
                ));
            }
            filter = filter.namespace(&name);
            words.push(format!("the namespace {}", go::quote(&name)));
        }

        Ok((!words.is_empty()).then(|| SelectedKeys { filter, description: words.join(" and ") }))
    }

    /// Opens the target, with temporary files in `TMPDIR`.
    pub(crate) fn archive(&self, access: Access) -> CommandResult<(Archive, Rc<RealHost>)> {
        self.archive_with(access, std::env::temp_dir())
    }

    pub(crate) fn archive_with(
        &self,
        access: Access,
        temporary_dir: PathBuf,
    ) -> CommandResult<(Archive, Rc<RealHost>)> {
        let target = self.target()?;
        let key = self.key()?;
        let host = Rc::new(RealHost::new(temporary_dir));
        let store = store::open(target, access, &host);
        let store =
            store.map_err(|error| failure(format!("{}: {error}", go::quote(target.as_bytes()))))?;
        Ok((Archive::new(store, host.clone(), key), host))
    }

    fn key(&self) -> CommandResult<Option<Key>> {
        const FLAG: &str = "encryption-key-file";
        // An empty value is an error: an unset shell variable must not turn encryption off.
        if !self.line.is_set(FLAG) {
            return Ok(None);
        }

        let mut content = Vec::new();
        File::open(self.line.text(FLAG))
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX).read_to_end(&mut content))
            .map_err(|error| self.invalid(FLAG, error))?;
        Key::parse(&content).map(Some).map_err(|error| self.invalid(FLAG, error))
    }

    pub(crate) async fn cluster(&self) -> CommandResult<RealCluster> {
        let failed = |error| CommandError::new(exit::BAD_CONNECTION, error);
        let mut config = Config::from_line(&self.line)?;
        if !self.line.is_set("max-recv-bytes") {
            config.receive_bytes_max = RESPONSE_BYTES_MAX;
        }
        let client = config.options().client().map_err(failed)?;

        // Wrong credentials are fatal. Later requests report, or outlast, an unreachable cluster.
        match client.authenticate().await {
            Err(error @ norn_client::Error::Refused(_)) => Err(failed(error)),
            _ => RealCluster::new(client).map_err(failed),
        }
    }
}
