//! Connections.
//!
//! The side that connects sends a [`Hello`], and gets a [`Welcome`]. A member then sends
//! `PeerMessage`s, and gets none back. A client sends numbered requests, and gets the responses
//! with their numbers, in any order.

pub(crate) mod frames;
pub(crate) mod responses;

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt as _};
use norn_replica::NodeId;
use norn_replica::member::{Peer, RESPONSE_BYTES_MAX};
use rustls::pki_types::{CertificateDer, ServerName};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use self::frames::{Reader, Socket, Writer};
use crate::config::split_address;
use crate::error::ConnectionError;
use crate::tls::Tls;

/// The longest response, with room for what surrounds it.
pub(crate) const FRAME_BYTES_MAX: usize = RESPONSE_BYTES_MAX + 4096;
/// The limit until the other side has shown that it speaks this protocol.
const GREETING_BYTES_MAX: usize = 8192;
/// The time for connecting to one IP address, and then that for TLS and the greetings. A lookup has
/// the timeouts of the system's resolver.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after which the next address is tried beside one that has not responded.
const STAGGER: Duration = Duration::from_millis(250);
/// The time after which a host that acknowledges nothing counts as gone.
const DEAD_HOST_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    /// The chain of the side that has connected. Empty without TLS, and on that side.
    pub(crate) certificates: Vec<CertificateDer<'static>>,
}

/// A later version of the protocol adds variants.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Hello {
    Client,
    /// That of release 0.6.0, which is refused. That release in turn cannot decode the next one.
    EarlierMember {
        group: u64,
        from: Peer,
    },
    Member {
        group: u64,
        from: Peer,
        to: NodeId,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) group: u64,
    pub(crate) member: NodeId,
    /// The addresses of all members.
    pub(crate) addresses: Vec<String>,
    /// The time after which the member refuses a request that makes no progress.
    pub(crate) request_timeout: Duration,
    /// This follows the welcome, where 0.6.0 ignores it.
    #[serde(skip)]
    pub(crate) surroundings: Surroundings,
}

/// What helps a client to choose between groups.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Surroundings {
    /// The addresses in the member's configuration.
    pub(crate) peers: Vec<String>,
    pub(crate) has_leader: bool,
}

impl Welcome {
    /// The silence after which a client leaves this member: an election timeout, or a second.
    pub(crate) fn silence_max(&self) -> Duration {
        (self.request_timeout / 5 * 2).max(Duration::from_secs(1))
    }
}

pub(crate) async fn connect(
    address: &str,
    tls: Option<&Tls>,
    hello: &Hello,
) -> Result<(Connection, Welcome), ConnectionError> {
    let (host, port) = split_address(address).ok_or(ConnectionError::Address)?;
    let name = ServerName::try_from(host.to_owned()).map_err(|_| ConnectionError::Address)?;
    let socket = tune(dial(host, port).await?)?;

    within_step_timeout(async {
        let socket: Box<dyn Socket> = match tls {
            None => Box::new(socket),
            Some(tls) => {
                let connector = TlsConnector::from(tls.current().await.client.clone());
                Box::new(connector.connect(name, socket).await?)
            }
        };

        let (connection, body) = greet(socket, Vec::new(), hello).await?;
        let (welcome, rest) = frames::decode::<Welcome>(&body)?;

        let surroundings = postcard::from_bytes(rest).unwrap_or_default();
        Ok((connection, Welcome { surroundings, ..welcome }))
    })
    .await
}

pub(crate) async fn accept(
    socket: TcpStream,
    tls: Option<&Tls>,
    welcome: &Welcome,
) -> Result<(Connection, Hello), ConnectionError> {
    let socket = tune(socket)?;
    let welcome = &(welcome, &welcome.surroundings);

    // The welcome does not wait for the hello, so that a client with TLS learns that this side has
    // none.
    let (connection, body) = within_step_timeout(async {
        let Some(tls) = tls else { return greet(Box::new(socket), Vec::new(), welcome).await };

        let socket = TlsAcceptor::from(tls.current().await.server.clone()).accept(socket).await?;
        let certificates = socket.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        greet(Box::new(socket), certificates, welcome).await
    })
    .await?;

    Ok((connection, frames::decode(&body)?.0))
}

/// Sends a greeting, and returns the body of the other side's.
async fn greet(
    socket: Box<dyn Socket>,
    certificates: Vec<CertificateDer<'static>>,
    own: &impl Serialize,
) -> Result<(Connection, Vec<u8>), ConnectionError> {
    let (mut reader, mut writer) = frames::split(socket);
    writer.send(frames::encode(own)).await?;

    let len = reader.length(GREETING_BYTES_MAX).await?;
    let theirs = reader.read(len, || {}).await?;

    Ok((Connection { reader, writer, certificates }, theirs))
}

/// Connects to the first of a host's IP addresses that responds.
async fn dial(host: &str, port: u16) -> Result<TcpStream, ConnectionError> {
    let addresses = tokio::net::lookup_host((host, port)).await?;
    let attempts = addresses
        .map(|address| within_step_timeout(async move { Ok(TcpStream::connect(address).await?) }));

    let mut results = pin!(staggered(attempts.collect()));
    let mut last = Err(io::Error::from(io::ErrorKind::AddrNotAvailable).into());

    while last.is_err()
        && let Some(result) = results.next().await
    {
        last = result;
    }
    last
}

/// The results of attempts, as they end. Each attempt begins once another result is asked for, or
/// the earlier ones take long.
pub(crate) fn staggered<F: Future>(attempts: Vec<F>) -> impl Stream<Item = F::Output> {
    let state = (attempts.into_iter(), FuturesUnordered::new());

    stream::unfold(state, |(mut waiting, mut running)| async move {
        loop {
            running.extend(waiting.next());

            if let Ok(result) = timeout(STAGGER, running.next()).await {
                return Some((result?, (waiting, running)));
            }
        }
    })
}

async fn within_step_timeout<T>(
    step: impl Future<Output = Result<T, ConnectionError>>,
) -> Result<T, ConnectionError> {
    timeout(STEP_TIMEOUT, step).await.map_err(|_| ConnectionError::Silent)?
}

fn tune(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;

    let options = socket2::SockRef::from(&socket);
    let keepalive = socket2::TcpKeepalive::new();
    options.set_tcp_keepalive(
        &keepalive.with_time(DEAD_HOST_TIMEOUT).with_interval(DEAD_HOST_TIMEOUT),
    )?;

    // After a long partition, TCP would otherwise wait minutes for its next retransmission.
    #[cfg(target_os = "linux")]
    options.set_tcp_user_timeout(Some(DEAD_HOST_TIMEOUT))?;

    Ok(socket)
}
