//! `nornd grpc-proxy`: multiplexes client calls onto a few connections to the cluster. Clients
//! share watches on the same keys, lease renewals and cached reads.

mod authorization;
mod calls;
mod client_streams;
mod connections;
mod namespace;
mod options;
mod pages;
mod progress;
mod range_cache;
mod registration;
mod renewals;
mod shared_watches;

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;

use norn_proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use prost::Message;

use self::calls::Calls;
use self::namespace::Namespace;
use self::options::{FLAGS, Options};
use self::renewals::Renewals;
use self::shared_watches::SharedWatches;
use crate::api::http2::Manners;
use crate::api::listen::Entrance;
use crate::api::listen::seats::Seats;
use crate::connections::dialer::Dialer;
use crate::connections::grpc_client::{Call, GrpcClient};
use crate::connections::tls;
use crate::connections::traffic::Serves;
use crate::log::Log;
use crate::machine::open_files;
use crate::machine::runtime::{self, task, time};
use crate::proxies::{command_flags, discovered_endpoints};

/// A running proxy.
struct Proxy {
    calls: Calls,
    renewals: Rc<Renewals>,
    manners: Manners,
    request_bytes_max: usize,
    is_profiled: bool,
    logs_calls: bool,
    /// Connects to members' HTTP/1.1 endpoints, such as metrics.
    page_dialer: Dialer,
    log: Rc<Log>,
}

/// Runs the `grpc-proxy` command with the arguments that follow it. Returns the exit code.
pub fn run(words: &[String]) -> i32 {
    let about = "Forwards calls to the members of a cluster, coalescing watches and lease renewals and caching reads";
    command_flags::run(("grpc-proxy", about), FLAGS, words, |flags| {
        let options = Options::of(&flags)?;
        let log = Log::new(if options.is_verbose { "debug" } else { "info" }, "json", "default")?;
        runtime::block_on(serve(options, Rc::new(log))).map_err(|error| error.to_string())?
    })
}

/// Serves with the flags of `grpc-proxy start`, on the runtime of the caller.
///
/// # Errors
/// A message for the operator: a flag is invalid, or the proxy cannot serve with it.
pub async fn serve_with(flags: &[String], log: Rc<Log>) -> Result<(), String> {
    let flags = command_flags::CommandFlags::read(FLAGS, flags)?;
    serve(Options::of(&flags)?, log).await
}

/// Serves until the process ends.
async fn serve(mut options: Options, log: Rc<Log>) -> Result<(), String> {
    if options.has_leasing_prefix {
        let text =
            "--experimental-leasing-prefix has no effect: the members serve linearizable reads";
        log.warn(text, &[]);
    }
    if !options.domain.name.is_empty() {
        options.endpoints = discovered_endpoints::find(&options.domain, &log).await?;
    }
    let proxy = Rc::new(proxy(&mut options, &log)?);
    let seats = Seats::new(open_files::claim());
    let is_secure = options.to_clients.has_certificate();
    let url = format!("{}://{}", if is_secure { "https" } else { "http" }, options.listen);
    let dir = Path::new(&options.data_dir).join("fixtures").join("proxy");
    let urls = [url.clone()];
    let to_clients = tls::with_own_certificate(&options.to_clients, &dir, &urls, &log)?;
    let entrance = Entrance::open(&url, Serves::GrpcAndHttp, &to_clients).await?;
    if !options.metrics.is_empty() {
        let entrance = Entrance::open(&options.metrics, Serves::Metrics, &to_clients).await?;
        log.info("gRPC proxy listening for metrics", &[("address", (&options.metrics).into())]);
        task::spawn_local(connections::accept(Rc::clone(&proxy), entrance, Rc::clone(&seats)));
    }
    if !options.sync.is_zero() {
        task::spawn_local(sync(Rc::clone(&proxy.calls.upstream), options.sync));
    }
    log.info("started gRPC proxy", &[("address", (&options.listen).into())]);
    crate::serve::notify_systemd();
    connections::accept(proxy, entrance, seats).await;
    Ok(())
}

fn proxy(options: &mut Options, log: &Rc<Log>) -> Result<Proxy, String> {
    let page_tls = tls::Options { speaks_http2: false, ..options.to_members.clone() };
    let (pulse, bytes_max) = (options.pulse, options.answer_bytes_max);
    let (tls, endpoints) = (&options.to_members, &options.endpoints);
    let upstream = GrpcClient::new(tls, endpoints, pulse, bytes_max, Rc::clone(log))?;
    let upstream = Rc::new(upstream);
    let namespace = Namespace::new(&options.namespace);
    let renewals = Rc::new(Renewals::new(Rc::clone(&upstream)));
    let meeting = options.meeting.take();
    let meeting_prefix = meeting.as_ref().map(|meeting| meeting.prefix.clone());
    if let Some(meeting) = meeting {
        task::spawn_local(registration::stay(
            Rc::clone(&upstream),
            Rc::clone(&renewals),
            namespace.clone(),
            meeting,
            options.advertised.clone(),
            Rc::clone(log),
        ));
    }
    let watches = Rc::new(SharedWatches::new(Rc::clone(&upstream), namespace.clone()));
    let calls = Calls {
        upstream,
        namespace,
        cache: RefCell::default(),
        watches,
        advertised: options.advertised.clone(),
        meeting_prefix,
        keeps_order: options.keeps_order,
        answered: Cell::new(0),
    };
    Ok(Proxy {
        calls,
        renewals,
        manners: options.manners,
        request_bytes_max: options.request_bytes_max,
        is_profiled: options.is_profiled,
        logs_calls: options.logs_calls,
        page_dialer: Dialer::new(&page_tls)?,
        log: Rc::clone(log),
    })
}

/// Periodically refreshes the endpoints from the cluster's member list.
async fn sync(upstream: Rc<GrpcClient>, every: std::time::Duration) {
    let call = Call::own("/etcdserverpb.Cluster/MemberList");
    loop {
        time::sleep(every).await;
        let request = MemberListRequest { linearizable: true }.encode_to_vec().into();
        let Ok(answer) = upstream.ask(&call, &request, true).await else { continue };
        let Ok(answer) = MemberListResponse::decode(answer) else { continue };
        // Skip learners, which serve only a few kinds of calls.
        let voters = answer.members.into_iter().filter(|member| !member.is_learner);
        let urls: Vec<String> = voters.flat_map(|member| member.client_ur_ls).collect();
        if !urls.is_empty() {
            upstream.set_endpoints(&urls);
        }
    }
}
