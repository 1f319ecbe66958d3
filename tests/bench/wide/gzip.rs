//! A gRPC client that compresses its requests with gzip, which `norn-client` never does.

use std::io::{Read as _, Write as _};

use bytes::{BufMut as _, Bytes};
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use h2::client::{Builder, SendRequest};
use http::{Request, header};
use norn_client::method::Method;
use prost::Message;

use super::outcome::Outcome;
use crate::error::BenchError;

/// A message begins with a byte that tells whether it is compressed, and with its length.
const PREFIX_BYTES: usize = 5;
/// The flow-control windows, which must not be what limits a large response.
const WINDOW_BYTES: u32 = 16 << 20;

pub(crate) struct GzipConnection {
    sender: SendRequest<Bytes>,
    address: String,
}

impl GzipConnection {
    pub(crate) async fn open(address: &str) -> Outcome<GzipConnection> {
        let socket = norn_load::wire::open_socket(address, None).await?;

        let mut builder = Builder::new();
        builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        let (sender, connection) = builder.handshake(socket).await?;
        tokio::task::spawn_local(connection);

        Ok(GzipConnection { sender, address: address.to_owned() })
    }

    /// Makes a unary call. The server chooses whether it compresses the response.
    pub(crate) async fn call<Q: Message, R: Message + Default>(
        &self,
        method: Method<Q, R>,
        request: &Q,
    ) -> Outcome<R> {
        let head = Request::post(format!("http://{}{}", self.address, method.path()))
            .header(header::CONTENT_TYPE, "application/grpc")
            .header(header::TE, "trailers")
            .header("grpc-encoding", "gzip")
            .header("grpc-accept-encoding", "gzip");
        let head = head.body(()).expect("the path and the headers are valid");

        let mut sender = self.sender.clone().ready().await?;
        let (response, mut upload) = sender.send_request(head, false)?;
        upload.send_data(compress(&request.encode_to_vec())?, true)?;

        let mut body = response.await?.into_body();
        let mut frame = Vec::new();
        while let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            frame.extend_from_slice(&data);
        }

        Ok(R::decode(decompress(frame.into())?)?)
    }
}

fn compress(message: &[u8]) -> Outcome<Bytes> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(message)?;
    let compressed = encoder.finish()?;

    let mut frame = vec![1];
    frame.put_u32(compressed.len() as u32);
    frame.extend(compressed);
    Ok(frame.into())
}

/// Returns the message of a frame. A call that has failed has no frame.
fn decompress(frame: Bytes) -> Outcome<Bytes> {
    let Some(([is_compressed, ..], compressed)) = frame.split_first_chunk::<PREFIX_BYTES>() else {
        return Err(BenchError::StreamEnded);
    };
    if *is_compressed == 0 {
        return Ok(frame.slice(PREFIX_BYTES..));
    }

    let mut message = Vec::new();
    GzDecoder::new(compressed).read_to_end(&mut message)?;
    Ok(message.into())
}
