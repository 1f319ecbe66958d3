//! Logging in etcd's format: one JSON object per line with the same keys, to stderr or files.

pub mod arguments;
pub(crate) mod file;
mod lines;
mod queue;
mod sampler;
pub(crate) mod throttle;

use std::collections::BTreeSet;
use std::fmt;
use std::panic::Location;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use norn_go::hide_user_info;
use tracing::dispatcher::with_default;
use tracing::{Dispatch, event};
use tracing_subscriber::Registry;
use tracing_subscriber::layer::SubscriberExt as _;

use self::file::{LogFile, Rotation};
use self::lines::{LineWriter, LogLayer, Output, TARGET, caller, quoted};
use self::sampler::Sampler;
use crate::platform::runtime::time;

/// Maximum wait for queued lines before an exit. A blocked output must not keep the process alive.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
    Fatal,
}

impl Level {
    /// Reads the name of a level as etcd's logger does, in upper or lower case.
    pub fn parse(text: &str) -> Option<Level> {
        Some(match text.to_ascii_lowercase().as_str() {
            "debug" => Level::Debug,
            "info" | "" => Level::Info,
            "warn" | "warning" => Level::Warn,
            "error" => Level::Error,
            "dpanic" | "panic" | "fatal" => Level::Fatal,
            _ => return None,
        })
    }

    fn tracing_level(self) -> tracing::Level {
        match self {
            Level::Debug => tracing::Level::DEBUG,
            Level::Info => tracing::Level::INFO,
            Level::Warn => tracing::Level::WARN,
            Level::Error | Level::Fatal => tracing::Level::ERROR,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Fatal => "fatal",
        }
    }
}

/// The server's log. Each line is an event of the crate `tracing`, for a subscriber that writes it.
#[derive(Clone, Debug)]
pub struct Log {
    threshold: Level,
    lines: Dispatch,
    writer: Arc<LineWriter>,
    sampler: Arc<Sampler>,
}

/// A field's value.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    Text(&'a str),
    Number(i64),
    Bool(bool),
    List(&'a [String]),
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Value<'a> {
        Value::Text(text)
    }
}

impl<'a> From<&'a String> for Value<'a> {
    fn from(text: &'a String) -> Value<'a> {
        Value::Text(text)
    }
}

impl<'a> From<&'a [String]> for Value<'a> {
    fn from(list: &'a [String]) -> Value<'a> {
        Value::List(list)
    }
}

impl From<i64> for Value<'_> {
    fn from(number: i64) -> Self {
        Value::Number(number)
    }
}

impl From<bool> for Value<'_> {
    fn from(flag: bool) -> Self {
        Value::Bool(flag)
    }
}

/// Why a [`Log`] could not be opened. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// `--log-level` names no level.
    #[error("unrecognized level: \"{0}\"")]
    UnknownLevel(String),
    /// The format, the outputs or their rotation cannot be used.
    #[error("{0}")]
    Output(String),
}

impl Log {
    /// Opens the outputs. With `rotation`, which is JSON, only one output may be a file, and it is
    /// rotated when it is full.
    ///
    /// # Errors
    /// An option is invalid, or an output cannot be opened.
    pub fn open(
        level: &str,
        format: &str,
        outputs: &str,
        rotation: Option<&str>,
    ) -> Result<Log, LogError> {
        let rotation = rotation.map(Rotation::read).transpose();
        let rotation = rotation.map_err(|error| LogError::Output(error.to_string()))?;
        let threshold =
            Level::parse(level).ok_or_else(|| LogError::UnknownLevel(level.to_owned()))?;
        Log::with_threshold(threshold, format, outputs, rotation)
    }

    fn with_threshold(
        threshold: Level,
        format: &str,
        outputs: &str,
        rotation: Option<Rotation>,
    ) -> Result<Log, LogError> {
        let is_console = match format {
            "json" | "" => false,
            "console" => true,
            _ => {
                return Err(LogError::Output(format!(
                    "unknown log format: {format}, supported values json, console"
                )));
            }
        };

        let names = if outputs.is_empty() { "default" } else { outputs }.split(',');
        let names = names.map(|name| name.strip_prefix("file://").unwrap_or(name));
        let names: BTreeSet<_> = names.collect();
        if names.len() > 1 && names.contains("default") {
            let text = "multi logoutput for \"default\" is not supported yet";
            return Err(LogError::Output(text.into()));
        }

        let is_file =
            |name: &&str| !matches!(*name, "default" | "stderr" | "stdout" | "systemd/journal");
        let files = names.iter().copied().filter(is_file).count();
        // As in etcd, several outputs without any file are accepted.
        if rotation.is_some() && (files > 1 || (files == 0 && names.len() == 1)) {
            let text = "--log-outputs requires a single file path when --log-rotate-config-json \
                        is defined";
            return Err(LogError::Output(text.into()));
        }

        let mut opened = Vec::new();
        for name in names {
            opened.push(match name {
                "default" | "stderr" | "systemd/journal" if is_read_by_journal() => Output::Journal,
                "default" | "stderr" | "systemd/journal" => Output::Stderr,
                "stdout" => Output::Stdout,
                path => {
                    let file = LogFile::open(Path::new(path), rotation.clone());
                    let file =
                        file.map_err(|error| LogError::Output(format!("{path}: {error}")))?;
                    Output::File(Mutex::new(file))
                }
            });
        }

        let writer = Arc::new(LineWriter::new(is_console, opened));
        let layer = LogLayer { threshold: threshold.tracing_level(), writer: Arc::clone(&writer) };
        let lines = Dispatch::new(Registry::default().with(layer));
        Ok(Log { threshold, lines, writer, sampler: Arc::default() })
    }

    /// Runs `program` while another thread writes the lines, and repeated messages are sampled, so
    /// that logging never blocks it. Then waits for the remaining lines. The thread never ends, so
    /// this is for the main function of a process.
    pub fn run_non_blocking<T>(&self, program: impl FnOnce() -> T) -> T {
        if let Err(error) = self.writer.start_thread() {
            self.warn(
                "cannot start the thread that writes the log",
                &[("error", (&error.to_string()).into())],
            );
        }

        let output = program();
        self.flush();
        output
    }

    fn flush(&self) {
        if let Some(queue) = self.writer.queue() {
            queue.flush(FLUSH_TIMEOUT);
        }
    }

    /// The numbers of lines that were not written, by reason.
    pub(crate) fn dropped(&self) -> [(&'static str, u64); 2] {
        let blocked = self.writer.queue().map_or(0, queue::LineQueue::dropped);
        [("blocked", blocked), ("sampled", self.sampler.dropped())]
    }

    /// Whether lines of this level are written.
    pub fn is_enabled(&self, level: Level) -> bool {
        level >= self.threshold
    }

    #[track_caller]
    pub fn info(&self, text: &str, fields: &[(&str, Value<'_>)]) {
        self.line(Level::Info, None, text, fields);
    }

    #[track_caller]
    pub fn warn(&self, text: &str, fields: &[(&str, Value<'_>)]) {
        self.line(Level::Warn, None, text, fields);
    }

    #[track_caller]
    pub fn error(&self, text: &str, fields: &[(&str, Value<'_>)]) {
        self.line(Level::Error, None, text, fields);
    }

    #[track_caller]
    pub fn line(
        &self,
        level: Level,
        logger: Option<&str>,
        text: &str,
        fields: &[(&str, Value<'_>)],
    ) {
        if let Some(line) = self.admit(level, text) {
            // A URL in a flag may have a password, and many lines and errors repeat such a URL.
            let fields = JsonFields(fields).to_string();
            let text = hide_user_info(text);
            AdmittedLine { text: &text, ..line }.emit(logger, &hide_user_info(&fields));
        }
    }

    /// Decides whether a line is written, before its fields are computed. A line for each request
    /// must use this, or the lines that sampling drops would prolong an overload.
    pub(crate) fn admit<'a>(&'a self, level: Level, text: &'a str) -> Option<AdmittedLine<'a>> {
        // A debug log must be complete.
        let is_sampled =
            self.writer.queue().is_some() && self.threshold > Level::Debug && level < Level::Fatal;
        let is_admitted = self.is_enabled(level)
            && (!is_sampled || self.sampler.admits(text, time::unix().as_secs()));
        is_admitted.then_some(AdmittedLine { log: self, level, text })
    }
}

/// A line that has passed the level and the sampler.
#[must_use]
pub(crate) struct AdmittedLine<'a> {
    log: &'a Log,
    level: Level,
    text: &'a str,
}

impl AdmittedLine<'_> {
    /// Writes the line as it is. Unlike [`Log::line`], this changes no key that looks like a URL.
    #[track_caller]
    pub(crate) fn write(self, logger: Option<&str>, fields: &[(&str, Value<'_>)]) {
        self.emit(logger, &JsonFields(fields));
    }

    #[track_caller]
    fn emit(self, logger: Option<&str>, fields: &dyn fmt::Display) {
        let AdmittedLine { log, level, text } = self;
        let name = level.name();
        let caller = caller(Location::caller());

        // The macro makes one `event!` for each level, because `tracing` fixes the level of an
        // `event!` at compile time.
        macro_rules! emit {
            ($level:ident) => {
                event!(target: TARGET, tracing::Level::$level, level = name, logger, caller = %caller, fields = %fields, "{text}")
            };
        }
        with_default(&log.lines, || match level {
            Level::Debug => emit!(DEBUG),
            Level::Info => emit!(INFO),
            Level::Warn => emit!(WARN),
            Level::Error | Level::Fatal => emit!(ERROR),
        });

        // The process may exit right after this line.
        if level == Level::Fatal {
            log.flush();
        }
    }
}

/// Whether systemd's journal reads our stderr. `JOURNAL_STREAM` names its device and inode. The
/// variable alone proves nothing: child processes inherit it, and may have another stderr.
fn is_read_by_journal() -> bool {
    let stream_id = std::env::var("JOURNAL_STREAM").unwrap_or_default();
    let stat = rustix::fs::fstat(std::io::stderr());
    stat.is_ok_and(|stat| stream_id == format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Fields as JSON without braces. Each has a comma before it.
struct JsonFields<'a>(&'a [(&'a str, Value<'a>)]);

impl fmt::Display for JsonFields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, value) in self.0 {
            write!(f, ",{}:", quoted(name))?;
            match value {
                Value::Text(text) => f.write_str(&quoted(text))?,
                Value::Number(number) => write!(f, "{number}")?,
                Value::Bool(flag) => write!(f, "{flag}")?,
                Value::List(list) => {
                    let items: Vec<String> = list.iter().map(|item| quoted(item)).collect();
                    write!(f, "[{}]", items.join(","))?;
                }
            }
        }
        Ok(())
    }
}
