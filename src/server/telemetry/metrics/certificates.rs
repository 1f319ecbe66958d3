//! Metrics of the TLS files: when their certificates expire, and whether they can be reloaded.

use crate::connections::tls::FileStatus;
use crate::formats::prometheus::MetricsPage;

pub(crate) fn write(page: &mut MetricsPage, files: &[FileStatus]) {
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
