//! The `tracing` layer that writes events as etcd's log lines, in JSON or console format.

use std::fmt::{Debug, Write as _};
use std::io::Write as _;
use std::panic::Location;
use std::sync::{Arc, Mutex, OnceLock};

use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::log::file::LogFile;
use crate::log::queue::{Line, LineQueue};
use crate::platform::runtime;

/// Target of the events that become log lines. Events of other crates that use `tracing` have other
/// targets; they are switched off and cost nothing.
pub(crate) const TARGET: &str = "norn";

#[derive(Debug)]
pub(crate) enum Output {
    Stderr,
    /// Stderr that systemd's journal reads. Each line begins with its priority.
    Journal,
    Stdout,
    File(Mutex<LogFile>),
}

#[derive(Debug)]
pub(crate) struct LogLayer {
    pub threshold: tracing::Level,
    pub writer: Arc<LineWriter>,
}

/// Formats lines and writes them to the outputs.
#[derive(Debug)]
pub(crate) struct LineWriter {
    is_console: bool,
    outputs: Vec<Output>,
    /// Set once a thread of its own writes the lines.
    queue: OnceLock<Arc<LineQueue>>,
}

impl LineWriter {
    pub(crate) fn new(is_console: bool, outputs: Vec<Output>) -> LineWriter {
        LineWriter { is_console, outputs, queue: OnceLock::new() }
    }

    pub(super) fn queue(&self) -> Option<&LineQueue> {
        self.queue.get().map(|queue| &**queue)
    }

    /// Starts the thread that writes the lines. It runs until the process exits.
    pub(super) fn start_thread(self: &Arc<LineWriter>) -> std::io::Result<()> {
        let queue = Arc::new(LineQueue::default());
        let writer = Arc::clone(self);
        let lines = Arc::clone(&queue);
        let mut reported = 0;
        std::thread::Builder::new().name("norn-output".to_owned()).spawn(move || {
            loop {
                lines.write_next(|line, dropped| {
                    writer.report_dropped(dropped - reported);
                    reported = dropped;
                    writer.write(&line.level, line.text.as_bytes());
                });
            }
        })?;

        self.queue.get_or_init(|| queue);
        Ok(())
    }

    fn report_dropped(&self, count: u64) {
        if count > 0 {
            let line = self.format(FieldVisitor {
                level: "warn".to_owned(),
                logger: None,
                caller: caller(Location::caller()),
                text: "log lines were dropped because the output was blocked".to_owned(),
                fields: format!(",\"count\":{count}"),
            });
            self.write(&line.level, line.text.as_bytes());
        }
    }

    fn format(&self, event: FieldVisitor) -> Line {
        let FieldVisitor { level, logger, caller, text, fields } = event;
        let ts = norn_go::timestamp(runtime::time::unix());
        let line = if self.is_console {
            let fields =
                fields.strip_prefix(',').map_or(String::new(), |fields| format!("\t{{{fields}}}"));
            format!("{ts}\t{level}\t{caller}\t{text}{fields}\n")
        } else {
            let logger =
                logger.map_or(String::new(), |name| format!("\"logger\":{},", quoted(&name)));
            let text = quoted(&text);
            format!(
                "{{\"level\":\"{level}\",\"ts\":\"{ts}\",{logger}\"caller\":\"{caller}\",\"msg\":{text}{fields}}}\n"
            )
        };
        Line { level, text: line }
    }

    /// Writes a line with one system call, because several processes may share the file.
    fn write(&self, level: &str, line: &[u8]) {
        for output in &self.outputs {
            // A log that cannot be written must not stop the server.
            let _ = match output {
                Output::Stderr => runtime::stderr().write_all(line),
                Output::Journal => {
                    let priority = priority(level).as_bytes();
                    runtime::stderr().write_all(&[priority, line].concat())
                }
                Output::Stdout => std::io::stdout().write_all(line),
                Output::File(file) => match file.lock() {
                    Ok(mut file) => file.write(line),
                    Err(_) => Ok(()),
                },
            };
        }
    }
}

/// Syslog's number for a level, in the form of `sd-daemon(3)`.
fn priority(level: &str) -> &'static str {
    match level {
        "debug" => "<7>",
        "info" => "<6>",
        "warn" => "<4>",
        "error" => "<3>",
        _ => "<2>",
    }
}

/// Collects the fields of one event.
#[derive(Default)]
struct FieldVisitor {
    level: String,
    logger: Option<String>,
    caller: String,
    text: String,
    fields: String,
}

impl Visit for FieldVisitor {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "level" => value.clone_into(&mut self.level),
            "logger" => self.logger = Some(value.to_owned()),
            _ => {}
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let into = match field.name() {
            "message" => &mut self.text,
            "caller" => &mut self.caller,
            "fields" => &mut self.fields,
            _ => return,
        };
        let _ = write!(into, "{value:?}");
    }
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if metadata.target() == TARGET { Interest::always() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::from_level(self.threshold))
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut visitor = FieldVisitor::default();
        event.record(&mut visitor);
        let line = self.writer.format(visitor);
        match self.writer.queue() {
            Some(queue) => queue.push(line),
            None => self.writer.write(&line.level, line.text.as_bytes()),
        }
    }
}

/// A place in the source as etcd's logger shows it: the last directory, the file and the line.
pub(super) fn caller(location: &Location<'_>) -> String {
    let file = location.file();
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(slash, _)| slash + 1);
    format!("{}:{}", &file[start..], location.line())
}

pub(crate) fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
