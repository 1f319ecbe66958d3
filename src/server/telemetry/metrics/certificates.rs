//! Metrics of the TLS files: when their certificates expire, and whether they can be reloaded.

use crate::connections::tls::{FileStatus, TlsMonitor};
use crate::log::Log;
use crate::log::throttle::LogThrottle;
use crate::prometheus::MetricsPage;

#[derive(Default)]
pub(crate) struct CertificateMonitor {
    pub(crate) files: TlsMonitor,
    errors: LogThrottle,
}

impl CertificateMonitor {
    /// Writes the metrics. It logs the reload errors too, so that an alert on these metrics finds
    /// its reason in the log even if no handshake has failed.
    pub(crate) fn write_metrics(&self, page: &mut MetricsPage, log: &Log) {
        let files = self.files.statuses();
        write(page, &files);

        for file in &files {
            if let Some(error) = &file.error
                && self.errors.count(file.flag, error).is_some()
            {
                let fields = [("flag", file.flag.into()), ("error", error.into())];
                log.warn("failed to reload a TLS file", &fields);
            }
        }
    }
}

fn write(page: &mut MetricsPage, files: &[FileStatus]) {
    let mut family = page.gauges(
        "norn_tls_certificate_expiry_timestamp_seconds",
        "Unix time at which the first of the certificates in use from a file expires.",
    );
    for file in files {
        if let Some(expiry) = file.expiry {
            family.sample(&[("file", &file.path), ("flag", file.flag)], expiry as f64);
        }
    }
    drop(family);

    let mut family =
        page.gauges("norn_tls_reload_failed", "1 if a TLS file is unreadable or invalid.");
    for file in files {
        family
            .sample(&[("file", &file.path), ("flag", file.flag)], f64::from(file.error.is_some()));
    }
}
