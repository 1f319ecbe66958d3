//! Log lines for operators and scripts, collected and never written anywhere.
//!
//! The crate has no logger. It keeps lines until the caller drains them, and formats no line below
//! the threshold, which is initially `Off`.

use serde::{Deserialize, Serialize};

/// Severity of a [`LogLine`], and threshold below which lines are not collected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogLevel {
    /// Replication details.
    Debug,
    /// Elections, role changes and membership changes.
    Info,
    /// Unexpected but recoverable conditions.
    Warn,
    /// Invalid input from a peer or the application.
    Error,
    /// Threshold only: nothing is collected.
    #[default]
    Off,
}

impl LogLevel {
    /// The level in upper case, as etcd prints it.
    pub fn name(self) -> &'static str {
        match self {
            LogLevel::Debug => "DEBUG",
            LogLevel::Info => "INFO",
            LogLevel::Warn => "WARN",
            LogLevel::Error => "ERROR",
            LogLevel::Off => "OFF",
        }
    }
}

/// One line, in etcd's wording where etcd has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    /// The severity.
    pub level: LogLevel,
    /// The message, without a trailing newline.
    pub text: String,
}

/// Limit of undrained lines. If a caller never drains them, the newest are dropped, so that memory
/// stays bounded.
const LINES_MAX: usize = 65_536;

/// Collects lines at or above a threshold until they are drained.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LogSink {
    threshold: LogLevel,
    lines: Vec<LogLine>,
    /// See `RawNode::mute_stale_acks`. It is not encoded, so the application must set it again
    /// after decoding a node.
    #[serde(skip)]
    pub(crate) mutes_stale_acks: bool,
}

impl LogSink {
    pub(crate) fn set_threshold(&mut self, threshold: LogLevel) {
        self.threshold = threshold;
    }

    pub(crate) fn accepts(&self, level: LogLevel) -> bool {
        level >= self.threshold && self.threshold != LogLevel::Off && self.lines.len() < LINES_MAX
    }

    #[cold]
    pub(crate) fn push(&mut self, level: LogLevel, text: String) {
        assert!(self.accepts(level), "a line that is not wanted: {text}");
        self.lines.push(LogLine { level, text });
    }

    /// Logs that storage acknowledged an entry that is stable already.
    pub(crate) fn push_stale_ack(&mut self, text: std::fmt::Arguments<'_>) {
        if self.accepts(LogLevel::Info) && !self.mutes_stale_acks {
            self.push(LogLevel::Info, text.to_string());
        }
    }

    pub(crate) fn drain(&mut self) -> Vec<LogLine> {
        std::mem::take(&mut self.lines)
    }
}

/// `note!(sink, Info, "...", args)`: formats only if the sink wants the line.
macro_rules! note {
    ($sink:expr, $level:ident, $($arg:tt)*) => {
        if $sink.accepts($crate::sink::LogLevel::$level) {
            let text = format!($($arg)*);
            $sink.push($crate::sink::LogLevel::$level, text);
        }
    };
}
pub(crate) use note;
