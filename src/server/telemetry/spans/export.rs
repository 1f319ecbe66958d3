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

use super::collector::CollectorClient;
use super::messages::{self as otlp, ExportRequest, Span};
use crate::config::tracing_flags::TracingConfig;
use crate::log::Log;
use crate::machine::runtime::{self, time};

/// The `tracing` target of the exported spans.
pub const SPAN_TARGET: &str = "norn::request";
/// Maximum number of spans queued for the collector, which is a few megabytes. Further ones are
/// dropped, and their number is logged.
const QUEUED_SPANS_MAX: usize = 20_000;
/// The stages of a request, in order.
const STAGES: [&str; 5] = ["queue", "disk", "quorum", "apply", "reply"];

#[derive(Debug, Default)]
struct SpanQueue {
    spans: Vec<Span>,
    dropped: usize,
}

/// Collects the fields of a span created by [`RequestTracer`](super::RequestTracer).
#[derive(Default)]
struct FieldVisitor {
    trace: u128,
    numbers: BTreeMap<&'static str, u64>,
    texts: BTreeMap<&'static str, String>,
}

impl Visit for FieldVisitor {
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

impl FieldVisitor {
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
            otlp::string_attribute("rpc.system", "grpc"),
            otlp::string_attribute("rpc.service", text("service")),
            otlp::string_attribute("rpc.method", text("method")),
            otlp::int_attribute("rpc.grpc.status_code", code.cast_signed()),
        ];
        whole.status = (code != 0).then_some(otlp::SpanStatus { code: 2 });
        let mut spans = vec![whole];
        let mut before = 0;
        for stage in STAGES {
            let end = number(stage).max(before);
            if end > before {
                spans.push(span(stage.to_owned(), (runtime::seed(), id), before, end));
            }
            before = end;
        }
        spans
    }
}

#[derive(Debug)]
pub struct SpanExportLayer(Arc<Mutex<SpanQueue>>);

impl SpanExportLayer {
    pub fn with_exporter(
        options: &TracingConfig,
        log: &Rc<Log>,
    ) -> Result<(SpanExportLayer, Exporter), String> {
        let waiting = Arc::new(Mutex::new(SpanQueue::default()));
        let collector = CollectorClient::new(options)?;
        let exporter = &options.exporter;
        let mut fields: BTreeMap<&str, &str> =
            exporter.attributes.iter().map(|(key, value)| (&**key, &**value)).collect();
        // Flags take precedence over environment variables.
        fields.insert("service.name", &options.service_name);
        if !options.instance_id.is_empty() {
            fields.insert("service.instance.id", &options.instance_id);
        }
        let attributes =
            fields.into_iter().map(|(key, value)| otlp::string_attribute(key, value)).collect();
        let resource = otlp::Resource { attributes };
        let export = Exporter {
            waiting: Arc::clone(&waiting),
            collector,
            interval: exporter.delay,
            timeout: exporter.timeout,
            resource,
            log: Rc::clone(log),
        };
        Ok((SpanExportLayer(waiting), export))
    }
}

impl<S: Subscriber> Layer<S> for SpanExportLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if metadata.target() == SPAN_TARGET { Interest::always() } else { Interest::never() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::INFO)
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, _: &Id, _: Context<'_, S>) {
        let mut fields = FieldVisitor::default();
        attributes.record(&mut fields);
        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.spans.len() >= QUEUED_SPANS_MAX {
            waiting.dropped += 1;
        } else {
            waiting.spans.append(&mut fields.spans());
        }
    }
}

/// Sends what the layer has collected.
pub struct Exporter {
    waiting: Arc<Mutex<SpanQueue>>,
    collector: CollectorClient,
    interval: Duration,
    timeout: Duration,
    resource: otlp::Resource,
    log: Rc<Log>,
}

impl Exporter {
    pub async fn run(self: Rc<Self>) {
        loop {
            time::sleep(self.interval).await;
            self.flush().await;
        }
    }

    pub async fn flush(&self) {
        let SpanQueue { spans, dropped } =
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
        let sent = time::timeout(self.timeout, self.collector.send(&message)).await;
        let error = match sent {
            Ok(Ok(())) if dropped == 0 => return,
            Ok(Ok(())) => format!("{dropped} requests are missing: there were too many"),
            Ok(Err(error)) => error,
            Err(_) => "it did not respond".to_owned(),
        };
        let fields = [("collector", (&self.collector.url).into()), ("error", (&error).into())];
        self.log.warn("spans did not reach the collector", &fields);
    }
}
