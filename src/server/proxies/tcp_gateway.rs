//! `nornd gateway start`: a TCP proxy in front of a cluster's members, for clients that know only
//! one address.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use norn_go::urls;

use crate::config::flags::{Flag, FlagKind, flag};
use crate::listener::ListenError;
use crate::log::{Log, Value};
use crate::platform::open_files;
use crate::platform::runtime::net::{Listener, Stream};
use crate::platform::runtime::{self, copy_bidirectional, task, time};
use crate::proxies::command_flags::{self, CommandFlags};
use crate::proxies::discovered_endpoints::{self, SrvDiscovery};
use crate::proxies::error::{ErrorKind, FlagError, ProxyError};

/// Timeout for connecting to an endpoint.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failed accept, for example with too many open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

const FLAGS: &[Flag] = &[
    flag("listen-addr", FlagKind::Text, "127.0.0.1:23790", "address to listen on for clients"),
    flag(
        "endpoints",
        FlagKind::Text,
        "127.0.0.1:2379",
        "comma-separated client addresses of the members",
    ),
    flag("discovery-srv", FlagKind::Text, "", "domain to query for SRV records of the members"),
    flag("discovery-srv-name", FlagKind::Text, "", "suffix of the SRV service name"),
    flag(
        "insecure-discovery",
        FlagKind::Bool,
        "false",
        "also accept discovered members that do not use TLS",
    ),
    flag("trusted-ca-file", FlagKind::Text, "", "CA file for verifying discovered members"),
    flag("retry-delay", FlagKind::Duration, "1m0s", "delay before retrying a failed endpoint"),
];

#[derive(Debug, PartialEq, Eq)]
pub struct Options {
    listen: String,
    endpoints: Vec<String>,
    domain: SrvDiscovery,
    retry: Duration,
}

impl Options {
    /// # Errors
    /// `--endpoints` contains the gateway's own address, or a CA would verify nothing.
    fn from_flags(flags: &CommandFlags) -> Result<Options, FlagError> {
        let options = Options {
            listen: flags.string("listen-addr"),
            endpoints: flags.list("endpoints").iter().map(|url| address(url)).collect(),
            domain: SrvDiscovery {
                name: flags.string("discovery-srv"),
                service_name: flags.string("discovery-srv-name"),
                allow_plaintext: flags.bool("insecure-discovery"),
                trusted_ca_file: flags.string("trusted-ca-file"),
            },
            retry: flags.duration("retry-delay"),
        };

        if options.endpoints.contains(&options.listen) {
            return Err(FlagError::OwnEndpoint { address: options.listen, traffic: "connections" });
        }

        let domain = &options.domain;
        let verifies = !domain.name.is_empty() && !domain.allow_plaintext;
        if !verifies && !domain.trusted_ca_file.is_empty() {
            return Err(FlagError::CaWithoutDiscovery);
        }
        Ok(options)
    }
}

/// The address of an endpoint, which may be a URL.
fn address(endpoint: &str) -> String {
    if endpoint.contains("://") { urls::socket_address(endpoint) } else { endpoint.to_owned() }
}

struct Endpoint {
    address: String,
    is_active: Cell<bool>,
}

/// Forwards connections until the process exits.
///
/// # Errors
/// No endpoint was found, or the listen address is in use.
pub(crate) async fn forward_connections(options: Options, log: Log) -> Result<(), ProxyError> {
    let endpoints = match options.domain.name.as_str() {
        "" => options.endpoints.clone(),
        _ => {
            let found = discovered_endpoints::discover(&options.domain, &log).await?;
            found.iter().map(|url| address(url)).collect()
        }
    };

    let listener = Listener::bind(&options.listen)
        .await
        .map_err(|source| ListenError::Tcp { address: options.listen.clone(), source })?;
    log.info("ready to proxy client requests", &[("endpoints", endpoints.as_slice().into())]);
    crate::serve::systemd::notify_systemd();

    let endpoint = |address| Endpoint { address, is_active: Cell::new(true) };
    let endpoints: Rc<[Endpoint]> = endpoints.into_iter().map(endpoint).collect();
    let log = Rc::new(log);
    task::spawn_local(retry_inactive_endpoints(
        Rc::clone(&endpoints),
        Rc::clone(&log),
        options.retry,
    ));

    let mut first_endpoint = 0;
    loop {
        let Ok(client) = listener.accept().await else {
            time::sleep(ACCEPT_RETRY).await;
            continue;
        };

        first_endpoint += 1;
        let endpoints = Rc::clone(&endpoints);
        let log = Rc::clone(&log);
        task::spawn_local(forward(client, endpoints, first_endpoint, log));
    }
}

async fn forward(
    mut client: Stream,
    endpoints: Rc<[Endpoint]>,
    first_endpoint: usize,
    log: Rc<Log>,
) {
    let _ = client.set_nodelay(true);
    for offset in 0..endpoints.len() {
        let endpoint = &endpoints[(first_endpoint + offset) % endpoints.len()];
        if !endpoint.is_active.get() {
            continue;
        }

        match connect(&endpoint.address).await {
            Ok(mut member) => {
                // Errors at the end of a connection concern only its two ends.
                let _ = copy_bidirectional(&mut client, &mut member).await;
                return;
            }
            Err(error) => {
                endpoint.is_active.set(false);
                log.warn(
                    "deactivated endpoint",
                    &[
                        ("address", (&endpoint.address).into()),
                        ("interval", Value::Text("until it responds")),
                        ("error", (&error.to_string()).into()),
                    ],
                );
            }
        }
    }
}

async fn connect(address: &str) -> io::Result<Stream> {
    let stream = time::timeout(DIAL_TIMEOUT, Stream::connect(address)).await;
    let stream = stream.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"))??;
    let _ = stream.set_nodelay(true);
    Ok(stream)
}

/// Retries inactive endpoints once per `interval`.
async fn retry_inactive_endpoints(endpoints: Rc<[Endpoint]>, log: Rc<Log>, interval: Duration) {
    loop {
        time::sleep(interval.max(Duration::from_millis(1))).await;
        for endpoint in endpoints.iter().filter(|endpoint| !endpoint.is_active.get()) {
            if connect(&endpoint.address).await.is_ok() {
                endpoint.is_active.set(true);
                log.info("activated", &[("address", (&endpoint.address).into())]);
            }
        }
    }
}

/// Runs the `gateway` command with the arguments that follow it. Returns the exit code.
pub fn run(args: &[String]) -> i32 {
    let about = "Forwards TCP connections to the members of a cluster";
    command_flags::run("gateway", about, FLAGS, args, |flags| {
        let options = Options::from_flags(&flags)?;
        open_files::raise_limit();
        let log = Log::open("info", "json", "default", None)?;
        log.run_non_blocking(|| runtime::block_on(forward_connections(options, log.clone())))
            .map_err(ErrorKind::Runtime)?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_be_urls_but_not_this_gateway() {
        let read = |line: &str| {
            let args = line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
            CommandFlags::parse(FLAGS, &args).and_then(|flags| Options::from_flags(&flags))
        };
        let options = read("--endpoints=http://a:1,b:2").unwrap();
        assert_eq!(options.endpoints, ["a:1", "b:2"]);
        assert_eq!((&*options.listen, options.retry), ("127.0.0.1:23790", Duration::from_secs(60)));
        assert!(
            read("--listen-addr=a:1 --endpoints=a:1").unwrap_err().to_string().contains("circle")
        );
        assert!(matches!(read("--trusted-ca-file=x"), Err(FlagError::CaWithoutDiscovery)));
        assert!(read("--trusted-ca-file=x --discovery-srv=example.com").is_ok());
    }
}
