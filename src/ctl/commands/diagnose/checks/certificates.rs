//! The expiry of certificates. Norn reports that of all its files. Of etcd's, only the one on the
//! client port can be seen.

use crate::commands::diagnose::observed::{Cluster, Member, Observed, Unavailable};
use crate::commands::diagnose::problems;
use crate::commands::diagnose::report::Outcome;
use crate::commands::diagnose::report::Severity::{Critical, Warning};

const HOUR: i64 = 3_600;
const DAY: i64 = 24 * HOUR;
/// The thresholds of the alerts `NornCertificateExpiresSoon` and `NornCertificateExpiring`.
const WARNING_SECONDS: i64 = 14 * DAY;
const CRITICAL_SECONDS: i64 = DAY;

pub(super) fn certificates(cluster: &Cluster, out: &mut Outcome) {
    for member in &cluster.members {
        // A member whose certificate has expired does not respond, so all are checked.
        if let Err(reason) = check(cluster, member, out) {
            out.skip(Some(member), &cluster.ensure_serving(member).err().unwrap_or(reason));
        }
    }
}

fn check(cluster: &Cluster, member: &Member, out: &mut Outcome) -> Observed<()> {
    let name = member.label();
    let files = |metric| {
        let series = member.second.metrics.iter().flat_map(move |page| page.series(metric));
        series.filter_map(|series| {
            Some((format!("--{}={}", series.label("flag")?, series.label("file")?), series.value))
        })
    };
    for (file, _) in files("norn_tls_reload_failed").filter(|(_, failed)| *failed > 0.0) {
        out.find(Warning, &problems::TLS_FILE, format!("{name} cannot load {file}"));
    }

    let expiries = files("norn_tls_certificate_expiry_timestamp_seconds");
    let mut expiries: Vec<_> = expiries.map(|(file, time)| (file, time as i64)).collect();
    match &member.certificate_expiry {
        Ok(Some(served)) if expiries.iter().all(|(_, time)| time != served) => {
            expiries.push((format!("served at {}", member.endpoint), *served));
        }
        Err(cause) if cause.0.contains("certificate has expired") => {
            let summary = format!("the TLS handshake with {name} fails: {cause}");
            out.find(Critical, &problems::EXPIRY, summary);
            return Ok(());
        }
        _ => {}
    }

    for (place, time) in &expiries {
        let left = time.saturating_sub(cluster.time.as_secs().cast_signed());
        let (severity, when) = match left {
            ..0 => (Critical, "has expired".to_owned()),
            0..CRITICAL_SECONDS => (Critical, format!("expires in {} h", left / HOUR)),
            CRITICAL_SECONDS..WARNING_SECONDS => (Warning, format!("expires in {} d", left / DAY)),
            _ => continue,
        };
        out.find(severity, &problems::EXPIRY, format!("a certificate of {name} {when} ({place})"));
    }

    member.certificate_expiry.clone()?;
    if expiries.is_empty() {
        return Err(Unavailable::new("the endpoint does not use TLS"));
    }
    let mut peer_urls = member.listed.iter().flat_map(|listed| &listed.peer_ur_ls);
    let reports_files = files("norn_tls_certificate_expiry_timestamp_seconds").next().is_some();
    if !reports_files && peer_urls.any(|url| url.starts_with("https:")) {
        return Err(Unavailable::new("it does not report the expiry of its peer certificate"));
    }
    Ok(())
}
