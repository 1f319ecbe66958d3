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

use super::collector::{CollectorClient, ExportError};
use super::messages::{self as otlp, ExportRequest, Span};
use crate::config::tracing_flags::TracingConfig;
use crate::connections::tls;
use crate::log::Log;
use crate::platform::runtime::time;

/// The `tracing` target of the exported spans.
pub(crate) const SPAN_TARGET: &str = "norn::request";
/// Maximum number of spans queued for the collector, which is a few megabytes. Further ones are
/// dropped, and their number is logged.
const QUEUED_SPANS_MAX: usize = 20_000;
/// Maximum number of spans per export, as in OpenTelemetry's SDKs. With the longest keys they stay
/// below the 4 MiB that a collector accepts.
const EXPORT_SPANS_MAX: usize = 512;

/// The IDs and times of a span. A `parent` of 0 means none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpanPosition {
    pub trace: u128,
    pub id: u64,
    pub parent: u64,
    pub start_unix_ns: u64,
    pub end_unix_ns: u64,
}

#[derive(Debug, Default)]
struct SpanQueue {
    spans: Vec<Span>,
    dropped: usize,
}

/// Builds an OTLP span from the fields of a `tracing` span. Fields that start with `span.` describe
/// the span itself, and all others become attributes.
struct SpanBuilder(Span);

impl Visit for SpanBuilder {
    fn record_u128(&mut self, _: &Field, trace: u128) {
        self.0.trace_id = trace.to_be_bytes().to_vec();
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        match field.name() {
            "span.id" => self.0.span_id = value.to_be_bytes().to_vec(),
            "span.parent" if value == 0 => {}
            "span.parent" => self.0.parent_span_id = value.to_be_bytes().to_vec(),
            "span.start" => self.0.start_unix_ns = value,
            "span.end" => self.0.end_unix_ns = value,
            _ => self.record_i64(field, value.cast_signed()),
        }
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.0.attributes.push(otlp::int_attribute(field.name(), value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        match field.name() {
            "span.is_server" => self.0.kind = if value { otlp::SERVER } else { otlp::INTERNAL },
            "span.has_failed" => self.0.status = value.then_some(otlp::SpanStatus { code: 2 }),
            name => self.0.attributes.push(otlp::bool_attribute(name, value)),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "span.name" => value.clone_into(&mut self.0.name),
            name => self.0.attributes.push(otlp::string_attribute(name, value)),
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn Debug) {}
}

#[derive(Debug)]
pub(crate) struct SpanExportLayer(Arc<Mutex<SpanQueue>>);

impl SpanExportLayer {
    pub(crate) fn with_exporter(
        options: &TracingConfig,
        log: &Rc<Log>,
    ) -> Result<(SpanExportLayer, Exporter), tls::SetupError> {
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
        let name = attributes.metadata().name().to_owned();
        let mut span = SpanBuilder(Span { name, kind: otlp::INTERNAL, ..Span::default() });
        attributes.record(&mut span);

        let mut waiting = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.spans.len() >= QUEUED_SPANS_MAX {
            waiting.dropped += 1;
        } else {
            waiting.spans.push(span.0);
        }
    }
}

/// Sends what the layer has collected.
pub(crate) struct Exporter {
    waiting: Arc<Mutex<SpanQueue>>,
    collector: CollectorClient,
    interval: Duration,
    timeout: Duration,
    resource: otlp::Resource,
    log: Rc<Log>,
}

impl Exporter {
    pub(crate) async fn run(self: Rc<Self>) {
        loop {
            time::sleep(self.interval).await;
            self.flush().await;
        }
    }

    pub(crate) async fn flush(&self) {
        let SpanQueue { spans, dropped } =
            std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        let mut error =
            (dropped > 0).then(|| format!("{dropped} spans are missing: there were too many"));
        for batch in spans.chunks(EXPORT_SPANS_MAX) {
            // The other batches would each wait for the same failure.
            if let Err(failure) = self.export(batch.to_vec()).await {
                error = Some(failure.to_string());
                break;
            }
        }

        if let Some(error) = error {
            let fields = [("collector", (&self.collector.url).into()), ("error", (&error).into())];
            self.log.warn("spans did not reach the collector", &fields);
        }
    }

    async fn export(&self, spans: Vec<Span>) -> Result<(), ExportError> {
        let scope =
            otlp::Scope { name: "norn".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
        let scope_spans = vec![otlp::ScopeSpans { scope: Some(scope), spans }];
        let resource_spans =
            vec![otlp::ResourceSpans { resource: Some(self.resource.clone()), scope_spans }];
        let message = ExportRequest { resource_spans }.encode_to_vec();

        let sent = time::timeout(self.timeout, self.collector.send(&message)).await;
        sent.unwrap_or(Err(ExportError::Timeout))
    }
}
