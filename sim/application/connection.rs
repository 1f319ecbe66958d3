//! Carries the requests of tonic's generated clients on a simulated connection. tonic's transport
//! needs tokio's runtime, so HTTP/2 is driven by the client's simulated machine instead.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::{Request, Response};
use http_body::{Body, Frame};
use http_body_util::BodyExt as _;
use madsim::task::spawn_local;

pub(super) async fn send(
    connection: SendRequest<Bytes>,
    request: Request<tonic::body::Body>,
) -> Result<Response<ResponseBody>, h2::Error> {
    let (head, body) = request.into_parts();
    let (response, out) =
        connection.ready().await?.send_request(Request::from_parts(head, ()), false)?;
    spawn_local(send_body(body, out));
    Ok(response.await?.map(|body| ResponseBody { body, is_done: false }))
}

/// Sends the whole request body. A broken connection is reported by the response half.
async fn send_body(
    mut body: tonic::body::Body,
    mut out: SendStream<Bytes>,
) -> Result<(), h2::Error> {
    while let Some(Ok(frame)) = body.frame().await {
        if let Ok(data) = frame.into_data() {
            out.send_data(data, false)?;
        }
    }
    out.send_data(Bytes::new(), true)
}

/// The body of a gRPC response.
pub struct ResponseBody {
    body: RecvStream,
    is_done: bool,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        if self.is_done {
            return Poll::Ready(None);
        }
        if let Some(data) = ready!(self.body.poll_data(cx)) {
            let data = data?;
            self.body.flow_control().release_capacity(data.len())?;
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        let trailers = ready!(self.body.poll_trailers(cx))?;
        self.is_done = true;
        Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))))
    }
}
