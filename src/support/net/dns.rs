//! DNS SRV discovery: finds the hosts and ports that offer a service in a domain. The C library
//! only resolves addresses.
//!
//! The name servers are asked as the C library and Go ask them: one after the other, each for the
//! timeout in `resolv.conf`. hickory's resolver has another order, so only its messages are used.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::time::{Duration, Instant};

use hickory_proto::op::{Edns, Header, Message, Query, ResponseCode};
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;

/// Replaces the system's configuration with one server, as `address:port`. `resolv.conf` cannot
/// specify a port.
const SERVER_VARIABLE: &str = "NORN_DNS_SERVER";

const RESOLV_CONF: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// With datagrams of this size, seven members need no TCP, which may be blocked.
const DATAGRAM_BYTES: u16 = 1_232;

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// Targets with the lowest priority come first.
    priority: u16,
    /// Share of this target among those of the same priority.
    weight: u16,
    pub host: String,
    pub port: u16,
}

/// Neither the TLS nor the plain service was found. Each failure has Go's message.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct DiscoveryError(Vec<String>);

/// Looks up the members of a cluster under etcd's SRV service names, and returns each with its URL
/// scheme. `name` is the suffix from `--discovery-srv-name`. It blocks, so call it only at startup.
///
/// # Errors
/// Neither the TLS nor the plain service is found.
pub fn discover(
    service: &str,
    name: &str,
    domain: &str,
) -> Result<Vec<(&'static str, Target)>, DiscoveryError> {
    let resolver = Resolver::of_system();
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };

    let mut found = Vec::new();
    let mut failures = Vec::new();
    for (scheme, tls) in [("https", "-ssl"), ("http", "")] {
        let service = format!("_{service}{tls}{suffix}");

        match resolver.lookup(&format!("{service}._tcp.{domain}")) {
            Ok(targets) => found.extend(targets.into_iter().map(|target| (scheme, target))),
            Err(error) => {
                failures.push(format!("error querying DNS SRV records for {service} {error}"));
            }
        }
    }

    if found.is_empty() { Err(DiscoveryError(failures)) } else { Ok(found) }
}

/// The addresses of a host, if `resolv.conf` has `use-vc`. The C library then sends two queries in
/// one connection, and fails at a server that answers one. It blocks.
pub(crate) fn addresses_by_tcp(host: &str) -> Vec<IpAddr> {
    let resolver = Resolver::of_system();
    if !resolver.system.use_vc {
        return Vec::new();
    }

    let lookup = |kind| resolver.records(host, kind).unwrap_or_default();
    let records = [RecordType::A, RecordType::AAAA].into_iter().flat_map(lookup);
    records.filter_map(|record| record.ip_addr()).collect()
}

/// Why a lookup failed. The messages begin as Go's.
#[derive(Debug, thiserror::Error)]
#[error("lookup {name} on {server}: {cause}")]
struct LookupError {
    name: String,
    server: SocketAddr,
    cause: io::Error,
}

struct Resolver {
    /// Never empty.
    servers: Vec<SocketAddr>,
    system: resolv_conf::Config,
}

impl Resolver {
    /// As in Go and the C library, what is missing or invalid in `resolv.conf` is ignored.
    fn of_system() -> Resolver {
        Resolver::new(&std::fs::read(RESOLV_CONF).unwrap_or_default())
    }

    /// The server is on this machine unless the environment or the system names one.
    fn new(resolv_conf: &[u8]) -> Resolver {
        let (system, _) = resolv_conf::Config::parse_with_errors(resolv_conf);
        let named = std::env::var(SERVER_VARIABLE).ok().and_then(|text| text.parse().ok());

        // The C library finds the number of the interface in an address such as `fe80::1%eth0`.
        let listed = system.nameservers.iter().map(|ip| (ip.to_string(), PORT).to_socket_addrs());
        let mut servers: Vec<SocketAddr> = match named {
            Some(server) => vec![server],
            None => listed.filter_map(|addresses| addresses.ok()?.next()).collect(),
        };

        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, PORT).into());
        }
        Resolver { servers, system }
    }

    /// The names to try for `name`. The search list completes a relative one.
    fn candidates(&self, name: &str) -> Vec<Name> {
        let own_domain = self.system.get_system_domain();
        let mut domains: Vec<&String> = self.system.get_last_search_or_domain().collect();
        if domains.is_empty() {
            domains.extend(&own_domain);
        }

        let mut names: Vec<String> =
            domains.iter().map(|domain| format!("{name}.{domain}")).collect();
        if name.ends_with('.') {
            names.clear();
        }

        let is_tried_first = name.matches('.').count() >= self.system.ndots as usize;
        names.insert(if is_tried_first { 0 } else { names.len() }, name.to_owned());

        // A name in ASCII may have underscores, as those of Docker Compose do.
        let parse =
            |name: &String| Name::from_ascii(format!("{}.", name.trim_end_matches('.'))).ok();
        names.iter().filter_map(parse).collect()
    }

    /// The targets of the SRV records of a name, in order.
    fn lookup(&self, name: &str) -> Result<Vec<Target>, LookupError> {
        let mut targets = Vec::new();

        for record in self.records(name, RecordType::SRV)? {
            if let RData::SRV(SRV { priority, weight, port, target, .. }) = record {
                let host = target.to_ascii().trim_end_matches('.').to_owned();
                targets.push(Target { priority, weight, host, port });
            }
        }

        targets.sort();
        Ok(targets)
    }

    /// The records of the first candidate that has any.
    fn records(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, LookupError> {
        let mut failure = None;

        for candidate in self.candidates(name) {
            match self.ask_in_turn(&Query::query(candidate, kind)) {
                Ok(records) if records.is_empty() => {}
                Ok(records) => return Ok(records),
                Err(failed) => failure = failure.or(Some(failed)),
            }
        }

        let not_found = || (self.servers[0], io::Error::other("no such host"));
        let (server, cause) = failure.unwrap_or_else(not_found);
        Err(LookupError { name: name.to_owned(), server, cause })
    }

    /// The records from the first server that says whether the name has any.
    fn ask_in_turn(&self, question: &Query) -> Result<Vec<RData>, (SocketAddr, io::Error)> {
        let attempts = self.servers.len() * self.system.attempts.max(1) as usize;
        let mut last_failure = None;

        for server in self.servers.iter().cycle().take(attempts) {
            match self
                .exchange(*server, question)
                .and_then(|response| records_in(response, question))
            {
                Ok(records) => return Ok(records),
                Err(error) => last_failure = Some((*server, error)),
            }
        }
        Err(last_failure.expect("there is always a server"))
    }

    fn exchange(&self, server: SocketAddr, question: &Query) -> io::Result<Message> {
        let mut edns = Edns::new();
        edns.set_max_payload(DATAGRAM_BYTES);

        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(question.clone()).set_edns(edns);

        let request = query.to_vec().map_err(io::Error::other)?;
        let timeout = Duration::from_secs(self.system.timeout.into()).max(TIMEOUT_MIN);

        if !self.system.use_vc
            && let Some(response) = exchange_by_udp(server, &query, &request, timeout)?
        {
            return Ok(response);
        }
        exchange_by_tcp(server, &request, timeout)
    }
}

/// Returns `None` if the response is truncated.
fn exchange_by_udp(
    server: SocketAddr,
    query: &Message,
    request: &[u8],
    timeout: Duration,
) -> io::Result<Option<Message>> {
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
    };
    socket.connect(server)?;
    socket.send(request)?;

    let began = Instant::now();
    let mut buffer = vec![0; u16::MAX.into()];

    // A datagram that does not answer the query may be forged, and is ignored.
    while let Some(left) = timeout.checked_sub(began.elapsed()).filter(|left| !left.is_zero()) {
        socket.set_read_timeout(Some(left))?;
        let datagram = match socket.recv(&mut buffer) {
            Ok(len) => &buffer[..len],
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                continue;
            }
            Err(error) => return Err(error),
        };

        // The header comes first, because a server may cut a datagram within a record.
        let header = Header::from_bytes(datagram).ok();
        let Some(header) = header.filter(|header| header.metadata.id == query.metadata.id) else {
            continue;
        };
        if header.metadata.truncation {
            return Ok(None);
        }

        let response = Message::from_vec(datagram).map_err(io::Error::other)?;
        if response.queries == query.queries {
            return Ok(Some(response));
        }
    }
    Err(io::Error::new(ErrorKind::TimedOut, "i/o timeout"))
}

fn exchange_by_tcp(server: SocketAddr, request: &[u8], timeout: Duration) -> io::Result<Message> {
    let mut stream = TcpStream::connect_timeout(&server, timeout)?;
    stream.set_read_timeout(Some(timeout))?;

    let len = u16::try_from(request.len()).map_err(io::Error::other)?;
    stream.write_all(&[&len.to_be_bytes(), request].concat())?;

    let mut len = [0; 2];
    stream.read_exact(&mut len)?;
    let mut response = vec![0; u16::from_be_bytes(len).into()];
    stream.read_exact(&mut response)?;

    Message::from_vec(&response).map_err(io::Error::other)
}

/// The records that answer a question. The error means that the server does not know.
fn records_in(response: Message, question: &Query) -> io::Result<Vec<RData>> {
    let metadata = &response.metadata;
    let knows =
        metadata.authoritative || metadata.recursion_available || !response.answers.is_empty();

    match metadata.response_code {
        ResponseCode::NXDomain => return Ok(Vec::new()),
        ResponseCode::NoError if knows => {}
        ResponseCode::NoError => return Err(io::Error::other("lame referral")),
        code => return Err(io::Error::other(format!("server misbehaving: {code}"))),
    }

    let records = response.answers.into_iter().map(|record| record.data);
    Ok(records.filter(|record| record.record_type() == question.query_type()).collect())
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::Record;

    use super::*;

    /// A server that answers one query after `change` has completed the response.
    fn serve_once(change: fn(&mut Message)) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();

        std::thread::spawn(move || {
            let mut buffer = [0; 512];
            let (len, client) = socket.recv_from(&mut buffer).unwrap();

            let mut response = Message::from_vec(&buffer[..len]).unwrap().into_response();
            change(&mut response);
            socket.send_to(&response.to_vec().unwrap(), client).unwrap();
        });
        address
    }

    fn with_record(response: &mut Message) {
        let srv = SRV::new(0, 0, 2379, Name::from_ascii("host.example.").unwrap());
        let name = response.queries[0].name().clone();

        response.add_answer(Record::from_rdata(name, 60, RData::SRV(srv)));
    }

    fn lookup_at(servers: Vec<SocketAddr>) -> Result<Vec<Target>, LookupError> {
        Resolver { servers, ..Resolver::new(b"") }.lookup("_etcd-client._tcp.example.")
    }

    #[test]
    fn first_server_that_knows_decides() {
        let without_recursion = serve_once(|_| {});
        let unknown =
            || serve_once(|response| response.metadata.response_code = ResponseCode::NXDomain);

        let found = lookup_at(vec![without_recursion, serve_once(with_record), unknown()]).unwrap();
        assert_eq!(found[0].host, "host.example");

        let error = lookup_at(vec![unknown(), serve_once(with_record)]).unwrap_err();
        assert!(error.to_string().ends_with("no such host"), "{error}");
    }

    #[test]
    fn search_list_follows_ndots_and_skips_an_invalid_domain() {
        let candidates = |ndots: usize, name| -> Vec<String> {
            let config = format!("search a..b example\noptions ndots:{ndots}\n");
            Resolver::new(config.as_bytes()).candidates(name).iter().map(Name::to_ascii).collect()
        };

        assert_eq!(candidates(1, "x.y"), ["x.y.", "x.y.example."]);
        assert_eq!(candidates(5, "x.y"), ["x.y.example.", "x.y."]);
        assert_eq!(candidates(5, "x.y."), ["x.y."]);
    }
}
