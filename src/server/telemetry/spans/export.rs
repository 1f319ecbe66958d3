//! The `tracing` layer that collects spans and sends them to a collector in batches.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use prost::Message;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id};
use tracing::subscriber::Interest;
use tracing::{Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::collector::Collector;
use super::messages::{self as otlp, ExportRequest, Span};
use crate::config::tracing_flags::Tracing;
use crate::log::Log;
use crate::machine::runtime::{self, time};

/// The `tracing` target of the exported spans.
pub const SPANS: &str = "norn::request";
/// Maximum number of spans queued for the collector, which is a few megabytes. Further ones are
/// dropped, and their number is logged.
const WAITING_MAX: usize = 20_000;
/// The stages of a request, in order.
const PARTS: [&str; 5] = ["queue", "disk", "quorum", "apply", "reply"];

#[derive(Debug, Default)]
struct Waiting {
    spans: Vec<Span>,
    left_out: usize,
}

/// Collects the fields of a span created by [`RequestTracer`](super::RequestTracer).
#[derive(Default)]
struct Said {
    trace: u128,
    numbers: BTreeMap<&'static str, u64>,
    texts: BTreeMap<&'static str, String>,
}

impl Visit for Said {
    fn record_u128(&mut self, _: &Field, value: u128) {
        self.trace = value;
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.numbers.insert(field.name(), value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.texts.insert(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

impl Said {
    /// Builds a span for the request and a child span for each stage that took time.
    fn spans(&self) -> Vec<Span> {
        let number = |name: &str| self.numbers.get(name).copied().unwrap_or(0);
        let text = |name: &str| self.texts.get(name).map_or("", |text| text.as_str());
        let (start, id, code) = (number("start"), runtime::seed(), number("code"));
        let span = |name: String, (id, parent): (u64, u64), from: u64, to: u64| Span {
            trace_id: self.trace.to_be_bytes().to_vec(),
            span_id: id.to_be_bytes().to_vec(),
            parent_span_id: if parent == 0 { Vec::new() } else { parent.to_be_bytes().to_vec() },
            name,
            kind: otlp::INTERNAL,
            start_unix_ns: start + from,
            end_unix_ns: start + to,
            attributes: Vec::new(),
            status: None,
        };
        let name = format!("{}/{}", text("service"), text("method"));
        let mut whole = span(name, (id, number("parent")), 0, number("reply"));
        whole.kind = otlp::SERVER;
        whole.attributes = vec![
            otlp::text("rpc.system", "grpc"),
            otlp::text("rpc.service", text("service")),
            otlp::text("rpc.method", text("method")),
            otlp::number("rpc.grpc.status_code", code.cast_signed()),
        ];
        whole.status = (code != 0).then_some(otlp::SpanStatus { code: 2 });
        let mut spans = vec![whole];
        let mut before = 0;
        for part in PARTS {
            let end = number(part).max(before);
            if end > before {
                spans.push(span(part.to_owned(), (runtime::seed(), id), before, end));
            }
            before = end;
        }
        spans
    }
}

#[derive(Debug)]
pub struct SpanExport(Arc<Mutex<Waiting>>);

impl SpanExport {
    pub fn to(options: &Tracing, log: &Rc<Log>) -> Result<(SpanExport, Exporter), String> {
        let waiting = Arc::new(Mutex::new(Waiting::default()));
        let collector = Collector::new(options)?;
        let exporter = &options.exporter;
        let mut said: BTreeMap<&str, &str> =
            exporter.attributes.iter().map(|(key, value)| (&**key, &**value)).collect();
        // Flags take precedence over environment variables.
        said.insert("service.name", &options.service_name);
        if !options.instance_id.is_empty() {
            said.insert("service.instance.id", &options.instance_id);
        }
        let attributes = said.into_iter().map(|(key, value)| otlp::text(key, value)).collect();
        let resource = otlp::Resource { attributes };
        let export = Exporter {
            waiting: Arc::clone(&waiting),
            collector,
            every: exporter.delay,
            patience: exporter.timeout,
            resource,
            log: Rc::clone(log),
        };
        Ok((SpanExport(waiting), export))
    }
}

impl<S: Subscriber> Layer<S> for SpanExport {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if metadata.target() == SPANS { Interest::always() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        let mut said = Said::default();
        attributes.record(&mut said);
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.spans.len() >= WAITING_MAX {
            waiting.left_out += 1;
        } else {
            waiting.spans.append(&mut said.spans());
        }
    }
}

/// Sends what the layer has collected.
pub struct Exporter {
    waiting: Arc<Mutex<Waiting>>,
    collector: Collector,
    every: Duration,
    patience: Duration,
    resource: otlp::Resource,
    log: Rc<Log>,
}

impl Exporter {
    pub async fn run(self: Rc<Self>) {
        loop {
            time::sleep(self.every).await;
            self.send().await;
        }
    }

    pub async fn send(&self) {
        let Waiting { spans, left_out } =
            std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        if spans.is_empty() {
            return;
        }
        let scope =
            otlp::Scope { name: "norn".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
        let scope_spans = vec![otlp::ScopeSpans { scope: Some(scope), spans }];
        let resource_spans =
            vec![otlp::ResourceSpans { resource: Some(self.resource.clone()), scope_spans }];
        let message = ExportRequest { resource_spans }.encode_to_vec();
        let sent = time::timeout(self.patience, self.collector.send(&message)).await;
        let error = match sent {
            Ok(Ok(())) if left_out == 0 => return,
            Ok(Ok(())) => format!("{left_out} requests are missing: there were too many"),
            Ok(Err(error)) => error,
            Err(_) => "it did not respond".to_owned(),
        };
        let fields = [("collector", (&self.collector.url).into()), ("error", (&error).into())];
        self.log.warn("spans did not reach the collector", &fields);
    }
}
