//! Sends an SRV query to each DNS server in turn.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use crate::dns::resolv_conf::ResolvConf;

/// Maximum size of a UDP response.
const DATAGRAM_BYTES: usize = 4096;

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// Targets with the lowest priority come first.
    pub priority: u16,
    /// Share of this target among those of the same priority.
    pub weight: u16,
    pub host: String,
    pub port: u16,
}

/// Why a lookup failed, on the last server that was asked. The messages are Go's.
#[derive(Debug, thiserror::Error)]
pub enum LookupError {
    #[error("lookup {name}: no DNS server")]
    NoServer { name: String },
    #[error("lookup {name} on {server}: no such host")]
    NotFound { name: String, server: SocketAddr },
    #[error("lookup {name} on {server}: server misbehaving")]
    ServerFailure { name: String, server: SocketAddr },
    #[error("lookup {name} on {server}: i/o timeout")]
    Timeout { name: String, server: SocketAddr },
    #[error("lookup {name} on {server}: {source}")]
    Io { name: String, server: SocketAddr, source: io::Error },
}

/// The SRV records of a name, in order. The search list of `resolv.conf` completes a relative name.
///
/// # Errors
/// The name has no SRV records, or no server responds. The message is Go's.
pub fn lookup_srv(name: &str) -> Result<Vec<Target>, LookupError> {
    search(&ResolvConf::from_system(), name)
}

/// Queries the candidates for `name` until one has records.
fn search(conf: &ResolvConf, name: &str) -> Result<Vec<Target>, LookupError> {
    let mut failure = LookupError::NoServer { name: name.to_owned() };
    for candidate in conf.candidates(name) {
        match query(conf, &candidate) {
            Ok(targets) => return Ok(targets),
            // The error is about the name that the user gave.
            Err(error) if candidate == name.strip_suffix('.').unwrap_or(name) => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

fn query(conf: &ResolvConf, name: &str) -> Result<Vec<Target>, LookupError> {
    let mut last = LookupError::NoServer { name: name.to_owned() };
    for &server in (0..conf.attempts).flat_map(|_| &conf.servers) {
        let name = name.to_owned();
        match query_server(server, &name, conf.timeout) {
            Ok(Some(targets)) if !targets.is_empty() => return Ok(targets),
            // A negative response is final.
            Ok(Some(_)) => return Err(LookupError::NotFound { name, server }),
            Ok(None) => last = LookupError::ServerFailure { name, server },
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                last = LookupError::Timeout { name, server };
            }
            Err(source) => last = LookupError::Io { name, server, source },
        }
    }
    Err(last)
}

/// Queries one server. `None` if it responds with a server error.
fn query_server(
    server: SocketAddr,
    name: &str,
    timeout: Duration,
) -> io::Result<Option<Vec<Target>>> {
    let invalid = |error: simple_dns::SimpleDnsError| {
        io::Error::new(io::ErrorKind::InvalidInput, error.to_string())
    };

    // To spoof a response, an attacker must guess this id and the ephemeral port.
    let id = rand::random();
    let mut question = Packet::new_query(id);
    question.set_flags(PacketFlag::RECURSION_DESIRED);
    let owned = Name::new(name).map_err(invalid)?;
    question.questions.push(Question::new(owned, TYPE::SRV.into(), CLASS::IN.into(), false));
    let question = question.build_bytes_vec().map_err(invalid)?;

    let bytes = exchange_udp(server, &question, id, timeout)?;
    let response = Packet::parse(&bytes).map_err(invalid)?;
    if !response.has_flags(PacketFlag::TRUNCATION) {
        return Ok(srv_targets(&response));
    }

    let bytes = exchange_tcp(server, &question, timeout)?;
    Ok(srv_targets(&Packet::parse(&bytes).map_err(invalid)?))
}

fn exchange_udp(
    server: SocketAddr,
    question: &[u8],
    id: u16,
    timeout: Duration,
) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::bind(match server {
        SocketAddr::V4(_) => "0.0.0.0:0",
        SocketAddr::V6(_) => "[::]:0",
    })?;
    socket.connect(server)?;
    socket.send(question)?;

    let deadline = Instant::now() + timeout;
    let mut bytes = vec![0; DATAGRAM_BYTES];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        socket.set_read_timeout(Some(left.max(Duration::from_millis(1))))?;
        let length = socket.recv(&mut bytes)?;
        // Late responses to other queries are ignored.
        if bytes[..length].starts_with(&id.to_be_bytes()) {
            bytes.truncate(length);
            return Ok(bytes);
        }
    }
}

fn exchange_tcp(server: SocketAddr, question: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let mut socket = TcpStream::connect_timeout(&server, timeout)?;
    socket.set_read_timeout(Some(timeout))?;
    let length = u16::try_from(question.len()).expect("a name is short");
    socket.write_all(&[&length.to_be_bytes()[..], question].concat())?;

    let mut length = [0; 2];
    socket.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from(u16::from_be_bytes(length))];
    socket.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn srv_targets(response: &Packet<'_>) -> Option<Vec<Target>> {
    if !matches!(response.rcode(), RCODE::NoError | RCODE::NameError) {
        return None;
    }

    let mut targets: Vec<Target> = response
        .answers
        .iter()
        .filter_map(|record| match &record.rdata {
            RData::SRV(srv) => Some(Target {
                priority: srv.priority,
                weight: srv.weight,
                host: srv.target.to_string().trim_end_matches('.').to_owned(),
                port: srv.port,
            }),
            _ => None,
        })
        .collect();
    targets.sort();
    Some(targets)
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::SRV;

    use super::*;

    #[test]
    fn relative_name_is_completed_by_the_search_list() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut conf = ResolvConf::parse("search a.local b.local\noptions ndots:5\n", "");
        conf.servers = vec![socket.local_addr().unwrap()];
        std::thread::spawn(move || {
            let mut bytes = [0; DATAGRAM_BYTES];
            while let Ok((length, client)) = socket.recv_from(&mut bytes) {
                let query = Packet::parse(&bytes[..length]).unwrap();
                let name = query.questions[0].qname.clone();
                let mut response = Packet::new_reply(query.id());
                if name.to_string() == "_s._tcp.etcd.b.local" {
                    let srv = SRV {
                        priority: 0,
                        weight: 0,
                        port: 2380,
                        target: Name::new_unchecked("m"),
                    };
                    response.answers.push(ResourceRecord::new(
                        name,
                        CLASS::IN,
                        60,
                        RData::SRV(srv),
                    ));
                }
                socket.send_to(&response.build_bytes_vec().unwrap(), client).unwrap();
            }
        });
        assert_eq!(search(&conf, "_s._tcp.etcd").unwrap()[0].host, "m");
        let missing = format!("lookup _s._tcp.other on {}: no such host", conf.servers[0]);
        assert_eq!(search(&conf, "_s._tcp.other").unwrap_err().to_string(), missing);
    }

    #[test]
    fn srv_targets_are_parsed_and_sorted() {
        let mut response = Packet::new_reply(7);
        for (priority, host) in [(2, "b.example.com"), (1, "c.example.com"), (1, "a.example.com")] {
            let srv = SRV { priority, weight: 0, port: 2380, target: Name::new_unchecked(host) };
            let name = Name::new_unchecked("_etcd-server._tcp.example.com");
            response.answers.push(ResourceRecord::new(name, CLASS::IN, 60, RData::SRV(srv)));
        }
        let bytes = response.build_bytes_vec_compressed().unwrap();
        let found = srv_targets(&Packet::parse(&bytes).unwrap()).unwrap();
        let hosts: Vec<&str> = found.iter().map(|target| &*target.host).collect();
        assert_eq!(hosts, ["a.example.com", "c.example.com", "b.example.com"]);
    }
}
