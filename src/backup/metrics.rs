//! Serves a follower's status: its metrics in the Prometheus text format, and `/readyz`.

use std::convert::Infallible;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use norn_archive::{Follower, FollowerStatus, Timestamp};
use tokio::net::{TcpListener, TcpStream};

/// Limits of connections, so that idle ones can neither use up descriptors nor block a scrape long.
const CONNECTIONS_MAX: usize = 64;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed accept, whose cause is usually a lack of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A follower that has not confirmed its backup for this long, beyond its interval, is not ready.
/// It is the threshold of the alert `NornBackupLags`.
const LAG_MAX: Duration = Duration::from_secs(120);

/// Serves until it is dropped. `interval` is the follower's time between two uploads.
pub(crate) async fn serve(listener: TcpListener, follower: &Follower, interval: Duration) {
    let accepted = stream::repeat(()).then(|()| listener.accept());
    let serve = |accepted: std::io::Result<(TcpStream, _)>| async move {
        match accepted {
            Ok((socket, _)) => respond(socket, follower, interval).await,
            Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
        }
    };
    accepted.for_each_concurrent(CONNECTIONS_MAX, serve).await;
}

async fn respond(socket: TcpStream, follower: &Follower, interval: Duration) {
    let service = service_fn(|request| async move {
        let (status, body) = match request.uri().path() {
            "/metrics" => (StatusCode::OK, render(&follower.status())),
            "/readyz" => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                readiness(follower.status(), now, interval)
            }
            _ => (StatusCode::NOT_FOUND, "only /metrics and /readyz are served\n".to_owned()),
        };
        let response = Response::builder()
            .status(status)
            .header(header::CONTENT_TYPE, "text/plain; version=0.0.4")
            .body(Full::new(Bytes::from(body)));
        Ok::<_, Infallible>(response.expect("the header is valid"))
    });

    let mut builder = http1::Builder::new();
    // A probe through `nc` closes its sending side after the request.
    builder.keep_alive(false).half_close(true);
    let connection = builder.serve_connection(TokioIo::new(socket), service);
    // A failed scrape is the scraper's to report.
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
}

/// The response of `/readyz`. `now` is the Unix time.
fn readiness(status: FollowerStatus, now: Duration, interval: Duration) -> (StatusCode, String) {
    let lag = now.abs_diff(Duration::from_millis(status.confirmed.0));

    let problem = if !status.is_restorable {
        status.problem.unwrap_or_else(|| "the backup is not checked yet".to_owned())
    } else if status.confirmed == Timestamp::default() {
        "the backup has not been compared with the cluster yet; the log has any error".to_owned()
    } else if lag > LAG_MAX.saturating_add(interval) {
        format!("the backup was last complete at {}; the log has the error", status.confirmed)
    } else {
        return (StatusCode::OK, "ok\n".to_owned());
    };

    (StatusCode::SERVICE_UNAVAILABLE, problem + "\n")
}

fn render(status: &FollowerStatus) -> String {
    let seconds = |time: Timestamp| format!("{}.{:03}", time.0 / 1000, time.0 % 1000);
    let metrics: [(&str, &dyn ToString, &str); 17] = [
        (
            "restorable",
            &u8::from(status.is_restorable),
            "Whether the store can restore its latest revision.",
        ),
        (
            "confirmed_timestamp_seconds",
            &seconds(status.confirmed),
            "The store has every revision from before this time.",
        ),
        (
            "snapshot_timestamp_seconds",
            &seconds(status.snapshot.unwrap_or_default()),
            "Time of the snapshot that makes the end of the log restorable, or 0.",
        ),
        ("revision", &status.revision, "Last revision in the store."),
        ("timeline", &status.timeline, "Number of the timeline that is followed."),
        ("standby", &u8::from(status.is_standby), "Whether another instance writes the log."),
        ("buffered_bytes", &status.buffered_bytes, "Changes that wait for the store."),
        ("segments_total", &status.segments, "Segments written."),
        ("snapshots_total", &status.snapshots, "Snapshots written."),
        ("uploaded_bytes_total", &status.uploaded_bytes, "Bytes written, after compression."),
        ("gaps_total", &status.gaps, "Gaps in the log."),
        ("packs_total", &status.packs, "Packs of merged segments written."),
        ("clock_jumps_total", &status.clock_jumps, "Jumps of the wall clock."),
        ("deleted_objects_total", &status.deleted_objects, "Objects that retention deleted."),
        ("cluster_failures_total", &status.cluster_failures, "Failed requests and watches."),
        ("store_failures_total", &status.store_failures, "Failed store and file operations."),
        ("retention_failures_total", &status.retention_failures, "Failed retention passes."),
    ];

    let lines = metrics.map(|(name, value, help)| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let name = format!("norn_backup_{name}");
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {}\n", value.to_string())
    });
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restorable_backup_is_ready_only_while_it_keeps_up() {
        let is_ready = |confirmed_seconds: u64| {
            let status = FollowerStatus {
                is_restorable: true,
                confirmed: Timestamp(confirmed_seconds * 1000),
                ..FollowerStatus::default()
            };

            readiness(status, Duration::from_secs(1000), Duration::from_secs(10)).0.is_success()
        };

        assert_eq!([0, 869, 870, 1000, 2000].map(is_ready), [false, false, true, true, false]);
    }
}
