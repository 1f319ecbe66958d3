//! `nornd grpc-proxy`: multiplexes client calls onto a few connections to the cluster. Clients
//! share watches on the same keys, and cached reads.

mod authorization;
mod calls;
mod client_streams;
mod connections;
mod event_batches;
mod http_endpoints;
mod member_health;
mod member_stream;
mod member_streams;
mod member_watch;
mod namespace;
mod options;
mod progress;
mod range_cache;
mod registration;
mod renewals;
mod response_queue;
mod shared_watches;
mod stream_load;
mod wait_queue;
mod watch_inbox;
mod watch_receiver;
mod watch_stream;

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

use norn_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use prost::Message;

use self::calls::UnaryProxy;
use self::namespace::Namespace;
use self::options::{FLAGS, Options};
use self::shared_watches::SharedWatches;
use crate::admission::connection_limiter::ConnectionLimiter;
use crate::client_api::http2::Http2Limits;
use crate::connections::dialer::Dialer;
use crate::connections::grpc_client::{GrpcClient, UpstreamCall};
use crate::connections::tls;
use crate::connections::traffic::ListenerKind;
use crate::listener::ListenerContext;
use crate::log::Log;
use crate::platform::open_files;
use crate::platform::runtime::{self, task, time};
use crate::proxies::error::{ErrorKind, ProxyError};
use crate::proxies::{command_flags, discovered_endpoints};

/// A running proxy.
struct Proxy {
    calls: UnaryProxy,
    watches: Rc<SharedWatches>,
    http2_limits: Http2Limits,
    request_bytes_max: usize,
    pprof_enabled: bool,
    logs_calls: bool,
    /// Connects to members' HTTP/1.1 endpoints, such as metrics.
    http_dialer: Dialer,
    log: Rc<Log>,
}

/// Runs the `grpc-proxy` command with the arguments that follow it. Returns the exit code.
pub fn run(args: &[String]) -> i32 {
    let about = "Forwards calls to the members of a cluster, coalescing watches and caching reads";
    command_flags::run("grpc-proxy", about, FLAGS, args, |flags| {
        let options = Options::from_flags(&flags)?;
        let log =
            Log::open(if options.is_verbose { "debug" } else { "info" }, "json", "default", None)?;
        log.run_non_blocking(|| runtime::block_on(serve(options, Rc::new(log.clone()))))
            .map_err(ErrorKind::Runtime)?
    })
}

/// Serves with the flags of `grpc-proxy start`, on the runtime of the caller.
///
/// # Errors
/// A flag is invalid, or the proxy cannot serve with it.
pub async fn serve_with_flags(flags: &[String], log: Rc<Log>) -> Result<(), ProxyError> {
    let flags = command_flags::CommandFlags::parse(FLAGS, flags)?;
    serve(Options::from_flags(&flags)?, log).await
}

/// Serves until the process ends.
async fn serve(mut options: Options, log: Rc<Log>) -> Result<(), ProxyError> {
    if options.has_leasing_prefix {
        let text =
            "--experimental-leasing-prefix has no effect: the members serve linearizable reads";
        log.warn(text, &[]);
    }

    if !options.domain.name.is_empty() {
        options.endpoints = discovered_endpoints::discover(&options.domain, &log).await?;
    }
    let proxy = Rc::new(build_proxy(&mut options, &log)?);

    let limiter = ConnectionLimiter::new(open_files::raise_limit());
    let is_secure = options.listener_tls.has_certificate();
    let url = format!("{}://{}", if is_secure { "https" } else { "http" }, options.listen);
    let dir = Path::new(&options.data_dir).join("fixtures").join("proxy");
    let urls = [url.clone()];
    let to_clients = tls::ensure_certificate(&options.listener_tls, &dir, &urls, &log)?;
    let listener = ListenerContext::bind(&url, ListenerKind::GrpcAndHttp, &to_clients).await?;

    if !options.metrics.is_empty() {
        let listener =
            ListenerContext::bind(&options.metrics, ListenerKind::Metrics, &to_clients).await?;
        log.info("gRPC proxy listening for metrics", &[("address", (&options.metrics).into())]);
        task::spawn_local(connections::accept(Rc::clone(&proxy), listener, Rc::clone(&limiter)));
    }

    if !options.sync_interval.is_zero() {
        task::spawn_local(sync_endpoints(Rc::clone(&proxy.calls.upstream), options.sync_interval));
    }
    // A proxy with one fixed endpoint has no choice, and need not wake up to make it.
    if options.endpoints.len() > 1 || !options.sync_interval.is_zero() {
        task::spawn_local(member_health::monitor(Rc::clone(&proxy.calls.upstream)));
    }

    log.info("started gRPC proxy", &[("address", (&options.listen).into())]);
    crate::serve::systemd::notify_systemd();
    connections::accept(proxy, listener, limiter).await;
    Ok(())
}

fn build_proxy(options: &mut Options, log: &Rc<Log>) -> Result<Proxy, ErrorKind> {
    let http_tls = tls::Options { speaks_http2: false, ..options.upstream_tls.clone() };
    let upstream = GrpcClient::new(
        &options.upstream_tls,
        &options.endpoints,
        options.keepalive,
        options.response_bytes_max,
        Rc::clone(log),
    )?;
    let upstream = Rc::new(upstream);

    let namespace = Namespace::new(&options.namespace);
    let resolver = options.resolver.take();
    let resolver_prefix = resolver.as_ref().map(|resolver| resolver.prefix.clone());
    if let Some(resolver) = resolver {
        task::spawn_local(registration::keep_registered(
            Rc::clone(&upstream),
            namespace.clone(),
            resolver,
            options.advertised.clone(),
            Rc::clone(log),
        ));
    }

    let watches = Rc::new(SharedWatches::new(Rc::clone(&upstream), namespace.clone()));
    let calls = UnaryProxy {
        upstream,
        namespace,
        cache: RefCell::default(),
        advertised: options.advertised.clone(),
        resolver_prefix,
        serializable_ordering: options.serializable_ordering,
        max_revision: Cell::new(0),
    };
    Ok(Proxy {
        calls,
        watches,
        http2_limits: options.http2_limits,
        request_bytes_max: options.request_bytes_max,
        pprof_enabled: options.pprof_enabled,
        logs_calls: options.logs_calls,
        http_dialer: Dialer::from_options(&http_tls)?,
        log: Rc::clone(log),
    })
}

/// Periodically refreshes the endpoints from the cluster's member list.
async fn sync_endpoints(upstream: Rc<GrpcClient>, interval: std::time::Duration) {
    let call = UpstreamCall::internal("/etcdserverpb.Cluster/MemberList");
    let needs_tls = upstream.endpoints().iter().all(|url| tls::is_tls_url(url));

    loop {
        time::sleep(interval).await;
        let request = MemberListRequest { linearizable: true }.encode_to_vec().into();
        let Ok(response) = upstream.call_unary(&call, &request, true).await else { continue };
        let Ok(response) = MemberListResponse::decode(response) else { continue };

        // Skip learners, which serve only a few kinds of calls.
        let voters = response.members.into_iter().filter(|member| !member.is_learner);
        let mut urls: Vec<String> = voters.flat_map(|member| member.client_ur_ls).collect();

        // A member may also advertise a plain URL, which must not end the proxy's use of TLS.
        urls.retain(|url| !needs_tls || tls::is_tls_url(url));
        if !urls.is_empty() {
            upstream.set_endpoints(&urls);
        }
    }
}
