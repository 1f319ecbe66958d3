//! The resolver's configuration: the DNS servers to query, and the search list.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Environment variable that overrides the system's servers, as `address:port`. `resolv.conf`
/// cannot specify a port.
const SERVER_ENV_VAR: &str = "NORN_DNS_SERVER";
const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// Maximum number of servers, and maximums of the options, as in the C library.
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;
const TIMEOUT_S_MAX: usize = 30;
const ATTEMPTS_MAX: usize = 5;
/// Maximum length of a domain name, without the final dot.
const NAME_BYTES_MAX: usize = 253;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ResolvConf {
    pub(crate) servers: Vec<SocketAddr>,
    /// Timeout of one query, and how often each server is tried.
    pub(crate) timeout: Duration,
    pub(crate) attempts: usize,
    search: Vec<String>,
    /// A name with at least this many dots is tried as it is before the search list.
    ndots: usize,
}

impl ResolvConf {
    pub(crate) fn from_system() -> ResolvConf {
        let file = std::fs::read(RESOLV_CONF).unwrap_or_default();
        let system = rustix::system::uname();
        let hostname = system.nodename().to_string_lossy();

        let mut conf = ResolvConf::parse(&String::from_utf8_lossy(&file), &hostname);
        if let Some(server) = std::env::var(SERVER_ENV_VAR).ok().and_then(|text| text.parse().ok())
        {
            conf.servers = vec![server];
        }
        conf
    }

    /// The defaults are the C library's: the server on localhost, and the domain of `hostname`.
    pub(crate) fn parse(text: &str, hostname: &str) -> ResolvConf {
        let own_domain = hostname.split_once('.').map(|(_, domain)| domain);
        let mut servers = Vec::new();
        let mut search: Vec<_> = own_domain.into_iter().collect();
        let mut ndots = 1;
        let mut timeout_s = 5;
        let mut attempts = 2;

        for line in text.lines() {
            let mut words =
                line.split_whitespace().take_while(|word| !word.starts_with(['#', ';']));
            match words.next() {
                Some("nameserver") => {
                    let address = words.next().and_then(|address| address.parse::<IpAddr>().ok());
                    if let Some(address) = address {
                        servers.push(SocketAddr::new(address, PORT));
                    }
                }
                Some("domain") => search = words.take(1).collect(),
                Some("search") => search = words.collect(),
                Some("options") => {
                    for (name, value) in words.filter_map(|word| word.split_once(':')) {
                        match (name, value.parse::<usize>()) {
                            ("ndots", Ok(value)) => ndots = value.min(NDOTS_MAX),
                            ("timeout", Ok(value)) => timeout_s = value.clamp(1, TIMEOUT_S_MAX),
                            ("attempts", Ok(value)) => attempts = value.clamp(1, ATTEMPTS_MAX),
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }

        servers.truncate(SERVERS_MAX);
        if servers.is_empty() {
            servers.push(SocketAddr::new([127, 0, 0, 1].into(), PORT));
        }
        let search = search.into_iter().map(|domain| domain.trim_end_matches('.'));
        let search = search.filter(|domain| !domain.is_empty()).map(str::to_owned).collect();
        ResolvConf {
            servers,
            timeout: Duration::from_secs(timeout_s as u64),
            attempts,
            search,
            ndots,
        }
    }

    /// The absolute names to query for `name`, in order.
    pub(crate) fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }

        let completed = self.search.iter().map(|domain| format!("{name}.{domain}"));
        let mut names: Vec<String> =
            completed.filter(|name| name.len() <= NAME_BYTES_MAX).collect();
        let position = if name.matches('.').count() >= self.ndots { 0 } else { names.len() };
        names.insert(position, name.to_owned());
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_nameservers() {
        let text = "# nameserver 1.1.1.1\r\nsearch example.com\nnameserver 10.0.0.1\r\n nameserver ::1 # near\nnameserver x\n";
        let servers: Vec<SocketAddr> =
            ["10.0.0.1:53", "[::1]:53"].iter().map(|server| server.parse().unwrap()).collect();
        assert_eq!(ResolvConf::parse(text, "").servers, servers);
    }

    #[test]
    fn parses_timeout_and_attempts() {
        let conf = ResolvConf::parse("options timeout:1 attempts:99\n", "");
        assert_eq!((conf.timeout, conf.attempts), (Duration::from_secs(1), ATTEMPTS_MAX));
    }

    #[test]
    fn search_list_and_ndots_order_the_candidates() {
        let candidates = |text, name| ResolvConf::parse(text, "host.own").candidates(name);
        let pod = "search svc.local. local # two\noptions edns0 ndots:3\n";
        assert_eq!(candidates(pod, "a.b.c"), ["a.b.c.svc.local", "a.b.c.local", "a.b.c"]);
        assert_eq!(candidates(pod, "a.b.c.d"), ["a.b.c.d", "a.b.c.d.svc.local", "a.b.c.d.local"]);
        assert_eq!(candidates(pod, "a.b."), ["a.b"]);
        assert_eq!(candidates("search x y\ndomain z\n", "a.b"), ["a.b", "a.b.z"]);
        assert_eq!(candidates("", "a.b"), ["a.b", "a.b.own"]);
        assert_eq!(candidates("search .\n", "a.b"), ["a.b"]);
    }
}
