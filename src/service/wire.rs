//! Connections. A frame is a length, a value in postcard's encoding, and that value's CRC-32C.
//!
//! The side that connects sends a [`Hello`], and gets a [`Welcome`]. A member then sends
//! `PeerMessage`s, and gets none back. A client sends numbered requests, and gets the responses
//! with their numbers, in any order.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{Sink, SinkExt as _, Stream, StreamExt as _};
use norn_replica::NodeId;
use norn_replica::member::{Peer, RESPONSE_BYTES_MAX};
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::config::split_address;
use crate::error::ConnectionError;
use crate::tls::Tls;

/// The longest response, with room for what surrounds it.
const FRAME_BYTES_MAX: usize = RESPONSE_BYTES_MAX + 4096;
/// The limit until the other side has shown that it speaks this protocol.
const GREETING_BYTES_MAX: usize = 8192;
/// Bytes of frames that are collected for one write to the socket.
const WRITE_BUFFER_BYTES: usize = 256 << 10;
/// The time for connecting, TLS and the greetings together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after which a host that acknowledges nothing counts as gone.
const DEAD_HOST_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

pub(crate) type Connection = Framed<Box<dyn Socket>, LengthDelimitedCodec>;

/// A later version of the protocol adds variants.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Hello {
    Client,
    Member { group: u64, from: Peer, to: NodeId },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    pub(crate) group: u64,
    pub(crate) member: NodeId,
    /// The addresses of all members.
    pub(crate) addresses: Vec<String>,
    /// The time within which the member responds to a request.
    pub(crate) request_timeout: Duration,
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let mut frame = postcard::to_vec(value).expect("plain data is encodable");

    frame.extend(crc32c::crc32c(&frame).to_le_bytes());
    frame.into()
}

/// The next value, and the length of its frame.
pub(crate) async fn receive<T: DeserializeOwned>(
    frames: &mut (impl Stream<Item = std::io::Result<bytes::BytesMut>> + Unpin),
) -> Result<(T, usize), ConnectionError> {
    let frame = frames.next().await.ok_or(ConnectionError::Closed)??;

    let (body, crc) = frame.split_last_chunk().ok_or(ConnectionError::BadFrame)?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return Err(ConnectionError::BadFrame);
    }

    let value = postcard::from_bytes(body).map_err(|_| ConnectionError::BadFrame)?;
    Ok((value, frame.len()))
}

/// Sends frames with as few system calls as the buffer allows.
pub(crate) async fn send_all(
    sink: &mut (impl Sink<Bytes, Error = std::io::Error> + Unpin),
    frames: impl Iterator<Item = Bytes>,
) -> Result<(), ConnectionError> {
    for frame in frames {
        sink.feed(frame).await?;
    }

    Ok(sink.flush().await?)
}

pub(crate) async fn connect(
    address: &str,
    tls: Option<&Tls>,
    hello: &Hello,
) -> Result<(Connection, Welcome), ConnectionError> {
    within_handshake_timeout(async {
        let (host, port) = split_address(address).ok_or(ConnectionError::Address)?;
        let name = ServerName::try_from(host.to_owned()).map_err(|_| ConnectionError::Address)?;

        let socket = tune(TcpStream::connect((host, port)).await?)?;
        let mut connection = match tls {
            None => framed(socket),
            Some(tls) => {
                framed(TlsConnector::from(tls.client.clone()).connect(name, socket).await?)
            }
        };

        connection.send(encode(hello)).await?;
        let (welcome, _) = receive(&mut connection).await?;

        connection.codec_mut().set_max_frame_length(FRAME_BYTES_MAX);
        Ok((connection, welcome))
    })
    .await
}

pub(crate) async fn accept(
    socket: TcpStream,
    tls: Option<&Tls>,
    welcome: &Welcome,
) -> Result<(Connection, Hello), ConnectionError> {
    within_handshake_timeout(async {
        let socket = tune(socket)?;
        let mut connection = match tls {
            None => framed(socket),
            Some(tls) => framed(TlsAcceptor::from(tls.server.clone()).accept(socket).await?),
        };

        // The welcome goes first, so that a client with TLS learns that this side has none.
        connection.send(encode(welcome)).await?;
        let (hello, _) = receive(&mut connection).await?;

        connection.codec_mut().set_max_frame_length(FRAME_BYTES_MAX);
        Ok((connection, hello))
    })
    .await
}

async fn within_handshake_timeout<T>(
    handshake: impl Future<Output = Result<T, ConnectionError>>,
) -> Result<T, ConnectionError> {
    tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| ConnectionError::Silent)?
}

fn framed(socket: impl Socket + 'static) -> Connection {
    let codec = LengthDelimitedCodec::builder().max_frame_length(GREETING_BYTES_MAX).new_codec();
    let mut connection = Framed::new(Box::new(socket) as Box<dyn Socket>, codec);

    connection.set_backpressure_boundary(WRITE_BUFFER_BYTES);
    connection
}

fn tune(socket: TcpStream) -> std::io::Result<TcpStream> {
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
