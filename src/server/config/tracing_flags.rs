//! Distributed tracing options, from the flags.

use super::error::ConfigError;
use super::exporter_variables::ExporterVariables;
use super::flags::FlagValues;

/// The span collector's address and the sampling rate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracingConfig {
    /// URL of a collector that accepts OTLP over gRPC.
    pub(crate) collector: String,
    pub(crate) service_name: String,
    pub(crate) instance_id: String,
    /// Requests sampled per million, unless the client decides.
    pub(crate) rate: u32,
    pub(crate) exporter: ExporterVariables,
}

const MILLION: i64 = 1_000_000;

impl TracingConfig {
    /// Reads the flags. `None`: tracing is off.
    ///
    /// # Errors
    /// A value is out of range. The message is etcd's.
    pub(crate) fn from_flags(values: &FlagValues) -> Result<Option<TracingConfig>, ConfigError> {
        if !values.bool("enable-distributed-tracing") {
            return Ok(None);
        }

        let rate = match values.int("distributed-tracing-sampling-rate") {
            ..0 => return Err(ConfigError::NegativeSamplingRate),
            rate if rate > MILLION => return Err(ConfigError::SamplingRateTooHigh),
            rate => rate as u32,
        };

        let address = values.text("distributed-tracing-address");
        let collector =
            if address.contains("://") { address.to_owned() } else { format!("http://{address}") };
        Ok(Some(TracingConfig {
            collector,
            service_name: values.text("distributed-tracing-service-name").to_owned(),
            instance_id: values.text("distributed-tracing-instance-id").to_owned(),
            rate,
            exporter: ExporterVariables::default(),
        }))
    }

    /// Applies the exporter's environment variables, and returns a warning for each invalid value.
    pub fn apply_env(&mut self, variables: Vec<(String, String)>) -> Vec<String> {
        let (exporter, warnings) = ExporterVariables::read(variables);
        if exporter.requires_tls() {
            self.collector = self.collector.replacen("http://", "https://", 1);
        }
        self.exporter = exporter;
        warnings
    }
}
