//! Opens a member's ports, and starts accepting connections on them.

use std::net::IpAddr;
use std::rc::Rc;

use norn_go::urls::host;
use norn_net::trust::Verification;

use super::error::ServeError;
use crate::admission::connection_limiter::ConnectionLimiter;
use crate::config::{MemberConfig, protections};
use crate::connections::dialer::Dialer;
use crate::connections::tls;
use crate::connections::traffic::ListenerKind;
use crate::event_loop::Core;
use crate::listener::{self, ListenError, ListenerContext};
use crate::log::Log;
use crate::platform::open_files::FdBudget;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::task;

/// The TLS options of a member, with its self-signed certificates if it uses any.
pub(super) struct TlsSetup {
    pub(super) peer: tls::Options,
    pub(super) client: tls::Options,
}

/// Ports that are bound. Connections wait in the backlog until they are accepted.
pub(super) struct Listeners {
    peers: Vec<ListenerContext>,
    metrics: Vec<ListenerContext>,
    clients: Vec<ListenerContext>,
}

impl Listeners {
    /// Binds all ports. The dialer is for connections to peers.
    pub(super) async fn open(
        config: &MemberConfig,
        log: &Log,
    ) -> Result<(Listeners, TlsSetup, Dialer), ServeError> {
        // A program that embeds the server may have changed the configuration after it was checked.
        protections::check(config)?;

        let fixtures = config.data_dir.join("fixtures");

        let urls = config.listen_peer_urls.as_slice();
        log.info("configuring peer listeners", &[("listen-peer-urls", urls.into())]);
        let peer = tls::ensure_certificate(&config.peer_tls, &fixtures.join("peer"), urls, log)?;
        peer.warn_of_plain_text(log, "peer-url", urls);
        if config.cert_verification() == Verification::Strict {
            peer.warn_of_strict_errors(log);
        }

        let dialer = Dialer::from_options(&peer)?
            .with_verification(config.cert_verification())
            .with_local_address(member_local_address(config, log));
        let peers = open_listeners(urls, ListenerKind::Peers, &peer, config).await?;

        let urls = config.listen_client_urls.as_slice();
        let http_urls = &config.listen_client_http_urls;
        log.info("configuring client listeners", &[("listen-client-urls", urls.into())]);
        let all_urls = [urls, http_urls].concat();
        let client =
            tls::ensure_certificate(&config.client_tls, &fixtures.join("client"), &all_urls, log)?;
        client.warn_of_plain_text(log, "client-url", &all_urls);

        let kind =
            if http_urls.is_empty() { ListenerKind::GrpcAndHttp } else { ListenerKind::GrpcOnly };
        let mut clients = open_listeners(urls, kind, &client, config).await?;
        clients.extend(open_listeners(http_urls, ListenerKind::HttpOnly, &client, config).await?);
        let metrics =
            open_listeners(&config.listen_metrics_urls, ListenerKind::Metrics, &client, config)
                .await?;

        Ok((Listeners { peers, metrics, clients }, TlsSetup { peer, client }, dialer))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &ListenerContext> {
        self.peers.iter().chain(&self.metrics).chain(&self.clients)
    }

    /// Accepts peers and scrapes until `stopped` is true. Clients must wait until the member has
    /// joined the cluster.
    pub(super) fn serve_peers(
        self,
        core: &Rc<Core>,
        config: &Rc<MemberConfig>,
        stopped: watch::Receiver<bool>,
    ) -> ClientListeners {
        let acceptor = Acceptor { core: Rc::clone(core), config: Rc::clone(config), stopped };
        let budget = FdBudget::for_clients(config.connections_max);
        acceptor.spawn(self.peers, budget.members);
        acceptor.spawn(self.metrics, budget.metrics);

        core.log.info(
            "now serving peer/client/metrics",
            &[
                ("local-member-id", format!("{:x}", core.transport.id()).as_str().into()),
                ("initial-advertise-peer-urls", config.advertise_peer_urls.as_slice().into()),
                ("listen-peer-urls", config.listen_peer_urls.as_slice().into()),
                ("advertise-client-urls", config.advertise_client_urls.as_slice().into()),
                ("listen-client-urls", config.listen_client_urls.as_slice().into()),
                ("listen-metrics-urls", config.listen_metrics_urls.as_slice().into()),
            ],
        );

        ClientListeners { acceptor, listeners: self.clients, connections_max: budget.clients }
    }
}

pub(super) struct ClientListeners {
    acceptor: Acceptor,
    pub(super) listeners: Vec<ListenerContext>,
    connections_max: usize,
}

impl ClientListeners {
    /// Accepts clients, and logs it as etcd does. Returns the addresses.
    pub(super) fn serve(self) -> Vec<String> {
        let Acceptor { core, config, .. } = &self.acceptor;
        let addresses: Vec<_> = self.listeners.iter().filter_map(listener_announcement).collect();
        self.acceptor.spawn(self.listeners, self.connections_max);

        let traffic = if config.listen_client_http_urls.is_empty() { "grpc+http" } else { "grpc" };
        let log = &core.log;
        for _ in &addresses {
            log.info("ready to serve client requests", &[]);
        }
        log.info(
            "grpc service status changed",
            &[("service", "".into()), ("status", "SERVING".into())],
        );
        for (address, text) in &addresses {
            log.info(text, &[("traffic", traffic.into()), ("address", address.into())]);
        }

        // Report the IPv6 wildcard as the IPv4 one: a container may have dual-stack sockets but no
        // IPv6 address to dial them from.
        addresses.into_iter().map(|(address, _)| address.replace("[::]:", "0.0.0.0:")).collect()
    }
}

struct Acceptor {
    core: Rc<Core>,
    config: Rc<MemberConfig>,
    stopped: watch::Receiver<bool>,
}

impl Acceptor {
    /// Accepts connections on the listeners, which share the limit of `connections_max`.
    fn spawn(&self, listeners: Vec<ListenerContext>, connections_max: usize) {
        let limiter = ConnectionLimiter::new(connections_max);
        for listener in listeners {
            task::spawn_local(listener::accept_connections(
                Rc::clone(&self.core),
                listener,
                Rc::clone(&self.config),
                Rc::clone(&limiter),
                self.stopped.clone(),
            ));
        }
    }
}

/// Binds a listener for each URL, except for URLs that another of these listeners serves.
async fn open_listeners(
    urls: &[String],
    kind: ListenerKind,
    options: &tls::Options,
    config: &MemberConfig,
) -> Result<Vec<ListenerContext>, ListenError> {
    let verification = config.cert_verification();

    let mut listeners = Vec::new();
    for url in urls {
        // An `http` and an `https` URL may share a port. The TLS listener then accepts plaintext
        // too, and the `http` URL gets no listener.
        let other_scheme = match url.split_once("://") {
            Some(("http", rest)) => format!("https://{rest}"),
            Some(("https", rest)) => format!("http://{rest}"),
            _ => String::new(),
        };

        let is_shared = urls.contains(&other_scheme);
        if is_shared && url.starts_with("http:") {
            continue;
        }
        if is_covered_by_wildcard(url, urls) {
            continue;
        }

        let listener = ListenerContext::bind_with_verification(
            url,
            kind,
            options,
            verification,
            config.reuse_port,
        )
        .await?;
        listeners.push(ListenerContext { accepts_plaintext: is_shared, ..listener });
    }
    Ok(listeners)
}

/// Whether this is an IPv6 URL beside `0.0.0.0` with the same scheme and port. Such a URL gets no
/// listener, because the two cannot both be bound. It is tolerated because Norn 0.2 needed both to
/// serve IPv4 and IPv6.
fn is_covered_by_wildcard(url: &str, urls: &[String]) -> bool {
    let Some((scheme, _)) = url.split_once("://[") else { return false };
    let Some((_, port)) = url.rsplit_once("]:") else { return false };
    // With port 0, the system gives each listener a port of its own.
    port != "0" && urls.contains(&format!("{scheme}://0.0.0.0:{port}"))
}

/// A client listener's address, and the log message that announces it.
fn listener_announcement(listener: &ListenerContext) -> Option<(String, &'static str)> {
    let text = match listener.tls {
        Some(_) => "serving client traffic securely",
        None => "serving client traffic insecurely; this is strongly discouraged!",
    };
    Some((listener.listener.address()?, text))
}

/// The source address for peer connections, which peers may verify: the first advertised address
/// that they can reach.
fn member_local_address(config: &MemberConfig, log: &Log) -> Option<IpAddr> {
    if !config.gates.is_on("SetMemberLocalAddr") {
        return None;
    }

    let mut addresses = config.advertise_peer_urls.iter().filter_map(|url| host(url).parse().ok());
    let local = addresses.find(|ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified());
    match local {
        Some(ip) => {
            let address = ip.to_string();
            log.info("setting member local address", &[("LocalAddr", (&address).into())]);
        }
        None => log.warn(
            "unable to set a member local address due to lack of suitable local addresses",
            &[],
        ),
    }
    local
}
