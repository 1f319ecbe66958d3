//! Turns a command line into an archive, a cluster and points in history.

use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use jiff::tz::TimeZone;
use norn_archive::format::Key;
use norn_archive::{Archive, Selection};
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

pub struct Arguments {
    pub line: CommandLine,
    /// The value of `--prefix`, which may be any bytes.
    pub prefix: Vec<u8>,
}

/// The error of a command that failed.
pub fn failure(error: impl Display) -> CommandError {
    CommandError::new(exit::ERROR, error)
}

impl Arguments {
    pub fn new(line: &CommandLine) -> CommandResult<Arguments> {
        let prefix = go::unescape_bytes(line.text("prefix"));
        let mut checked = line.clone();
        let line = match checked.require_utf8(false) {
            Ok(()) => checked,
            Err(error) if error.message.starts_with("--prefix") => line.clone(),
            Err(error) => return Err(error),
        };
        Ok(Arguments { line, prefix })
    }

    pub fn target(&self) -> CommandResult<&str> {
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
    pub fn required(&self, flag: &str) -> CommandResult<&str> {
        self.target()?;
        match self.line.text(flag) {
            "" if !self.line.is_set(flag) => exit::bad_args(format!("--{flag} is required")),
            value => Ok(value),
        }
    }

    pub fn invalid(&self, flag: &str, problem: impl Display) -> CommandError {
        let value = go::quote(self.line.text(flag).as_bytes());
        CommandError::new(exit::BAD_ARGS, format!("--{flag} {value}: {problem}"))
    }

    pub fn duration(&self, flag: &str) -> CommandResult<Duration> {
        times::parse_duration(self.line.text(flag)).map_err(|problem| self.invalid(flag, problem))
    }

    /// The value of an optional flag that is a positive number.
    pub fn positive<T: TryFrom<i64>>(&self, flag: &str) -> CommandResult<Option<T>> {
        let number = Some(self.line.int(flag)).filter(|number| *number > 0);
        let number = number.and_then(|number| T::try_from(number).ok());
        let number = number.ok_or_else(|| self.invalid(flag, "expected a positive number"));
        self.line.is_set(flag).then_some(number).transpose()
    }

    /// The point that `flag` names, on the timeline of `--timeline`.
    pub fn selection(&self, flag: &str) -> CommandResult<Selection> {
        let target = times::parse_target(self.required(flag)?, host::now(), TimeZone::try_system);
        let target = target.map_err(|problem| self.invalid(flag, problem))?;
        Ok(Selection::new(target, self.positive("timeline")?))
    }

    /// Opens the target, with temporary files in `TMPDIR`.
    pub fn archive(&self, access: Access) -> CommandResult<(Archive, Rc<RealHost>)> {
        self.archive_with(access, std::env::temp_dir())
    }

    pub fn archive_with(
        &self,
        access: Access,
        temporary_dir: PathBuf,
    ) -> CommandResult<(Archive, Rc<RealHost>)> {
        let (target, key) = (self.target()?, self.key()?);
        let store = store::open(target, access);
        let store = store.map_err(|e| failure(format!("{}: {e}", go::quote(target.as_bytes()))))?;
        let host = Rc::new(RealHost::new(temporary_dir));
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

    pub async fn cluster(&self) -> CommandResult<RealCluster> {
        let failed = |error| CommandError::new(exit::BAD_CONNECTION, error);
        let client = Config::from_line(&self.line)?.options().client().map_err(failed)?;
        // Wrong credentials are fatal. Later requests report, or outlast, an unreachable cluster.
        match client.authenticate().await {
            Err(error @ norn_client::Error::Refused(_)) => Err(failed(error)),
            _ => Ok(RealCluster(client)),
        }
    }
}
