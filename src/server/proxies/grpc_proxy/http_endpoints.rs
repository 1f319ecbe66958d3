//! The proxy's HTTP endpoints: health and metrics of the cluster and of the proxy itself.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response};
use norn_proto::etcdserverpb::RangeRequest;
use prost::Message;

use super::Proxy;
use super::member_streams::Placement;
use super::member_watch::{MemberWatch, WatchKey};
use crate::client_api::http::debug;
use crate::client_api::http::routes::serve_metrics;
use crate::connections::reply::{Body, JSON, PLAIN, page};
use crate::platform::runtime::time;
use crate::prometheus::MetricsPage;
use crate::routes::pages::ProxyPage;
use crate::routes::{self, table};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// Key that health checks read. etcd's proxy reads the same.
const HEALTH_KEY: &str = "a";

pub(crate) async fn serve<B>(proxy: &Rc<Proxy>, request: &Request<B>) -> Response<Body> {
    if request.method() != Method::GET {
        return page(405, PLAIN, "Method Not Allowed\n");
    }

    let found = routes::find(table::PROXY, request.method(), request.uri().path());
    match found.map(|(route, _)| route.page) {
        Ok(ProxyPage::ClusterMetrics) => upstream_metrics(proxy, request.headers()).await,
        Ok(ProxyPage::ClusterHealth) => health_response(upstream_health(proxy).await),
        Ok(ProxyPage::Metrics) => serve_metrics(request.headers(), proxy_metrics(proxy)),
        Ok(ProxyPage::Health) => health_response(proxy_health(proxy).await),
        Ok(ProxyPage::CpuProfile) if proxy.pprof_enabled => {
            debug::profile(request.uri().query().unwrap_or_default()).await
        }
        Ok(ProxyPage::CpuProfile) | Err(_) => page(404, PLAIN, "404 page not found\n"),
    }
}

/// Why a health check failed. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    #[error("GET ERROR:{message}")]
    RangeFailed { message: String },
    #[error("GET ERROR:context deadline exceeded")]
    RangeTimeout,
    #[error("WATCH TIMEOUT")]
    WatchTimeout,
}

fn health_response(result: Result<(), Unhealthy>) -> Response<Body> {
    match result {
        Ok(()) => page(200, JSON, "{\"health\":\"true\",\"reason\":\"\"}"),
        Err(reason) => {
            let reason = serde_json::Value::from(reason.to_string());
            page(503, JSON, format!("{{\"health\":\"false\",\"reason\":{reason}}}"))
        }
    }
}

/// Fetches the metrics of one member, chosen round-robin.
async fn upstream_metrics(proxy: &Rc<Proxy>, request: &HeaderMap) -> Response<Body> {
    let url = proxy.calls.upstream.next_url();
    match proxy.http_dialer.get(&url, "/metrics").await {
        Ok((200, text)) => serve_metrics(request, text),
        Ok((status, text)) => page(status, PLAIN, text),
        Err(error) => page(500, PLAIN, format!("{url}/metrics: {error}\n")),
    }
}

async fn upstream_health(proxy: &Rc<Proxy>) -> Result<(), Unhealthy> {
    let key = Bytes::from_static(HEALTH_KEY.as_bytes());
    let request = RangeRequest { key, ..RangeRequest::default() }.encode_to_vec().into();
    let no_headers = HeaderMap::new();
    let check = proxy.calls.handle("/etcdserverpb.KV/Range", &no_headers, request);
    match time::timeout(HEALTH_TIMEOUT, check).await {
        Ok(Ok(_)) => Ok(()),
        // A permission error still shows that the member is working.
        Ok(Err(status)) if status.message == norn_node::Error::PermissionDenied.to_string() => {
            Ok(())
        }
        Ok(Err(status)) => Err(Unhealthy::RangeFailed { message: status.message }),
        Err(_) => Err(Unhealthy::RangeTimeout),
    }
}

/// Whether the proxy can open a watch.
async fn proxy_health(proxy: &Rc<Proxy>) -> Result<(), Unhealthy> {
    let key = Bytes::from_static(HEALTH_KEY.as_bytes());
    let watch_key = WatchKey { key, ..WatchKey::default() };
    let check = MemberWatch::open(&proxy.watches.streams, &watch_key, 0, Placement::Shared);
    // A refusal still shows that the member is working.
    time::timeout(HEALTH_TIMEOUT, check).await.map(drop).map_err(|_| Unhealthy::WatchTimeout)
}

fn proxy_metrics(proxy: &Proxy) -> String {
    let mut page = MetricsPage::default();
    let cache = proxy.calls.cache.borrow();
    let numbers = [
        (
            "etcd_grpc_proxy_cache_keys_total",
            "Total number of keys/ranges cached",
            cache.len() as f64,
        ),
        ("etcd_grpc_proxy_cache_hits_total", "Total number of cache hits", cache.hits as f64),
        ("etcd_grpc_proxy_cache_misses_total", "Total number of cache misses", cache.misses as f64),
        (
            "etcd_grpc_proxy_watchers_coalescing_total",
            "Total number of current watchers coalescing",
            proxy.watches.watches_saved() as f64,
        ),
    ];
    for (name, help, value) in numbers {
        page.gauge(name, help, value);
    }
    page.counter(
        "etcd_grpc_proxy_events_coalescing_total",
        "Total number of events coalescing",
        proxy.watches.events_saved.get(),
    );
    crate::telemetry::metrics::write_process(&mut page);
    page.finish()
}
