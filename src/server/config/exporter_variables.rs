//! Environment variables of the span exporter, from the OpenTelemetry specification. etcd's
//! exporter reads them too.
//!
//! A trace-specific variable overrides the general one: `OTEL_EXPORTER_OTLP_TRACES_HEADERS` over
//! `OTEL_EXPORTER_OTLP_HEADERS`. As in etcd, the collector address, the service name and the
//! sampling rate come from flags.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use norn_go::urls::percent_decode;
use norn_net::trust::KeyPairPaths;

/// Default timeout of an export request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Default time for which spans are batched before they are sent.
const DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExporterVariables {
    /// Headers of each request to the collector. Most often they carry its API key.
    pub(crate) headers: HeaderMap,
    /// Attributes of this server, in addition to those from flags.
    pub(crate) attributes: Vec<(String, String)>,
    pub(crate) timeout: Duration,
    pub(crate) delay: Duration,
    pub(crate) is_compressed: bool,
    /// TLS files for the collector: its CA, and our client certificate. Empty if not set.
    pub(crate) trusted_ca_file: String,
    pub own: KeyPairPaths,
}

impl Default for ExporterVariables {
    fn default() -> ExporterVariables {
        ExporterVariables {
            headers: HeaderMap::new(),
            attributes: Vec::new(),
            timeout: TIMEOUT,
            delay: DELAY,
            is_compressed: false,
            trusted_ca_file: String::new(),
            own: KeyPairPaths { cert: String::new(), key: String::new() },
        }
    }
}

impl ExporterVariables {
    /// Parses the variables, and returns a warning for each invalid value. As in etcd, invalid
    /// values are ignored.
    pub(crate) fn read(variables: Vec<(String, String)>) -> (ExporterVariables, Vec<String>) {
        let variables: BTreeMap<String, String> =
            variables.into_iter().filter(|(_, value)| !value.trim().is_empty()).collect();
        let mut warnings = Vec::new();
        let text = |name: &str| variables.get(name).map(|value| value.trim());
        let exporter = |name: &str| {
            let names =
                [format!("OTEL_EXPORTER_OTLP_TRACES_{name}"), format!("OTEL_EXPORTER_OTLP_{name}")];
            names.into_iter().find_map(|name| Some((text(&name)?, name)))
        };

        let mut milliseconds = |setting: Option<(&str, String)>, default| {
            let Some((value, name)) = setting else { return default };
            let Ok(ms) = value.parse() else {
                warnings.push(format!("{name}={value} is not a number of milliseconds"));
                return default;
            };
            Duration::from_millis(ms)
        };
        let timeout = milliseconds(exporter("TIMEOUT"), TIMEOUT);
        let name = "OTEL_BSP_SCHEDULE_DELAY";
        let delay = milliseconds(text(name).map(|value| (value, name.to_owned())), DELAY);

        let mut pairs = |setting: Option<(&str, String)>| {
            let Some((value, name)) = setting else { return Vec::new() };
            let (pairs, first_malformed) = parse_pairs(value);
            // The value itself is left out, because it may be a secret.
            if let Some(at) = first_malformed {
                warnings.push(format!("{name}: entry {at} is not of the form key=value"));
            }
            pairs
        };
        let header_pairs = pairs(exporter("HEADERS"));
        let name = "OTEL_RESOURCE_ATTRIBUTES";
        let attributes = pairs(text(name).map(|value| (value, name.to_owned())));

        let mut headers = HeaderMap::new();
        for (name, value) in header_pairs {
            match (HeaderName::from_bytes(name.as_bytes()), HeaderValue::from_str(&value)) {
                (Ok(name), Ok(value)) => {
                    headers.insert(name, value);
                }
                _ => warnings.push(format!("a header {name:?} with this value cannot be sent")),
            }
        }

        let is_compressed = match exporter("COMPRESSION") {
            None | Some(("none", _)) => false,
            Some(("gzip", _)) => true,
            Some((value, name)) => {
                warnings.push(format!("{name}={value} is neither gzip nor none"));
                false
            }
        };

        let file = |name| exporter(name).map_or_else(String::new, |(path, _)| path.to_owned());
        let read = ExporterVariables {
            headers,
            attributes,
            timeout,
            delay,
            is_compressed,
            trusted_ca_file: file("CERTIFICATE"),
            own: KeyPairPaths { cert: file("CLIENT_CERTIFICATE"), key: file("CLIENT_KEY") },
        };
        (read, warnings)
    }

    /// Whether the collector needs TLS, even if its address begins with `http:`.
    pub(crate) fn requires_tls(&self) -> bool {
        !self.trusted_ca_file.is_empty() || !self.own.cert.is_empty()
    }
}

/// Parses `key=value,key=value` with percent-encoded values. Also returns the 1-based position of
/// the first malformed entry.
fn parse_pairs(text: &str) -> (Vec<(String, String)>, Option<usize>) {
    let mut pairs = Vec::new();
    let mut first_malformed = None;
    for (entry, at) in text.split(',').zip(1..).filter(|(entry, _)| !entry.trim().is_empty()) {
        let pair = entry.split_once('=').and_then(|(key, value)| {
            let key = key.trim();
            (!key.is_empty()).then_some((key.to_owned(), percent_decode(value.trim())?))
        });
        match pair {
            Some(pair) => pairs.push(pair),
            None => first_malformed = first_malformed.or(Some(at)),
        }
    }
    (pairs, first_malformed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> (ExporterVariables, Vec<String>) {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        ExporterVariables::read(variables.iter().map(owned).collect())
    }

    #[test]
    fn trace_variables_override_general_ones() {
        let (read, warnings) = read(&[
            ("OTEL_EXPORTER_OTLP_HEADERS", "a=1"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", " x-api-key = a%20b=c , tenant=t"),
            ("OTEL_RESOURCE_ATTRIBUTES", "zone=a%20b"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "250"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_EXPORTER_OTLP_CERTIFICATE", "/ca.pem"),
        ]);
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(
            (&read.headers["x-api-key"], read.headers.len()),
            (&"a b=c".parse().unwrap(), 2)
        );
        assert_eq!(read.attributes, [pair("zone", "a b")]);
        assert_eq!((read.timeout, read.delay), (Duration::from_millis(250), DELAY));
        assert!(read.is_compressed && read.requires_tls() && warnings.is_empty(), "{warnings:?}");
    }

    #[test]
    fn invalid_values_are_ignored_and_reported_without_secrets() {
        let (read, warnings) = read(&[
            ("OTEL_EXPORTER_OTLP_HEADERS", "secret,b=2,c d=3"),
            ("OTEL_BSP_SCHEDULE_DELAY", "soon"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "zip"),
            ("OTEL_RESOURCE_ATTRIBUTES", " "),
        ]);
        assert_eq!((&read.headers["b"], read.headers.len()), (&"2".parse().unwrap(), 1));
        let rest = ExporterVariables { headers: HeaderMap::new(), ..read };
        assert_eq!(rest, ExporterVariables::default());
        assert!(warnings.len() == 4 && !warnings.concat().contains("secret"), "{warnings:?}");
    }
}
