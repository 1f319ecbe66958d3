//! Accepts the proxy's client connections and routes each request to its handler.

use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use norn_node::{Code, Error};
use norn_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use prost::Message;

use super::client_streams::{self, RequestMessages};
use super::{Proxy, http_endpoints, renewals, watch_stream};
use crate::admission::connection_limiter::ConnectionLimiter;
use crate::client_api::grpc::streams::decode;
use crate::client_api::grpc::{has_grpc_content_type, is_grpc, route};
use crate::client_api::http2;
use crate::connections::body_drain::BodyDrain;
use crate::connections::compression::{Compression, FromHeaders as _};
use crate::connections::grpc_client::UpstreamCall;
use crate::connections::grpc_deadline::Deadline;
use crate::connections::grpc_frames::MessageReader;
use crate::connections::http2_stream::{
    self, RequestBody, Responder, cancelled, send_page, send_status,
};
use crate::connections::reply::{Body, BodyPart, Status, framed};
use crate::connections::tls::MaybeTlsStream;
use crate::connections::traffic::ListenerKind;
use crate::connections::{grpc_head, grpc_timeout};
use crate::listener::{
    ACCEPT_RETRY, HEADER_TIMEOUT, HTTP2_PREFACE, ListenerContext, WRITE_STALL_TIMEOUT,
};
use crate::platform::runtime::net::Stream;
use crate::platform::runtime::sync::watch;
use crate::platform::runtime::time::HyperTimer;
use crate::platform::runtime::write_buffer::WriteBuffer;
use crate::platform::runtime::{select, task, time};
use crate::routes::{METHODS, Route};

/// Accepts connections until the process ends.
pub(crate) async fn accept(
    proxy: Rc<Proxy>,
    context: ListenerContext,
    limiter: Rc<ConnectionLimiter>,
) {
    let context = Rc::new(context);
    // `stop` never becomes true: a signal ends the process.
    let (_running, stop) = watch::channel(false);
    loop {
        let permit = limiter.acquire().await;
        let Ok(stream) = context.listener.accept().await else {
            time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let _ = stream.set_nodelay(true);

        let served = serve_connection(Rc::clone(&proxy), Rc::clone(&context), stream, stop.clone());
        task::spawn_local(async move {
            served.await;
            drop(permit);
        });
    }
}

async fn serve_connection(
    proxy: Rc<Proxy>,
    context: Rc<ListenerContext>,
    stream: Stream,
    stop: watch::Receiver<bool>,
) {
    let stream = match &context.tls {
        None => MaybeTlsStream::plain(stream),
        Some(tls) => match Box::pin(tls.accept(stream, &proxy.log)).await {
            Some((stream, _)) => stream,
            None => return,
        },
    };

    let (mut stream, flush) = WriteBuffer::new(stream);
    let begins = stream.begins_with(HTTP2_PREFACE);
    let Ok(Ok(is_http2)) = time::timeout(HEADER_TIMEOUT, begins).await else { return };

    if is_http2 && context.serves == ListenerKind::GrpcAndHttp {
        drop(stream);
        let limits = proxy.http2_limits;
        let accept = move |request: http2_stream::Request, respond| {
            if has_grpc_content_type(&*request.head)
                && let Err(invalid) = grpc_head::check(&request.head)
            {
                return invalid.send(respond);
            }
            // A request that is not valid HTTP is reset, because `respond` is dropped.
            if let Some(request) = request.into_http() {
                task::spawn_local(serve_request(Rc::clone(&proxy), request, respond));
            }
        };
        // Boxed for the same reason as in `listen`.
        Box::pin(http2::serve_requests(flush.into_parts(), limits, stop, None, Rc::new(accept)))
            .await;
        return;
    }

    let served = async {
        let (drain, draining) = BodyDrain::new();
        let service = service_fn(|request: Request<Incoming>| {
            let request = drain.attach(request);
            let proxy = Rc::clone(&proxy);
            async move { Ok::<_, Infallible>(http_endpoints::serve(&proxy, &request).await) }
        });
        let mut builder = http1::Builder::new();
        builder.timer(HyperTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        builder.title_case_headers(true);
        // Probes may close their sending side. No page is a stream that a disconnect must end.
        builder.half_close(true);
        select! {
            // Errors at the end of a connection concern only its client.
            _ = Box::pin(builder.serve_connection(TokioIo::new(stream), service)) => {}
            never = draining => match never {},
        }
    };
    flush.run_until_stalled(served, WRITE_STALL_TIMEOUT).await;
}

async fn serve_request(proxy: Rc<Proxy>, request: Request<RequestBody>, mut respond: Responder) {
    if !is_grpc(&request) {
        let page = http_endpoints::serve(&proxy, &request).await;
        return send_page(respond, request.method(), page).await;
    }

    let (head, body) = request.into_parts();
    let deadline = match grpc_timeout::read(&head.headers) {
        Ok(Some(Duration::ZERO)) => return send_status(respond, &Error::DeadlineExceeded.into()),
        Ok(timeout) => Deadline::after(timeout),
        Err(status) => return grpc_head::InvalidHead::malformed(status).send(respond),
    };
    let route = match route(head.uri.path()) {
        Ok(route) => route,
        Err(status) => return send_status(respond, &status),
    };
    let compression = match Compression::from_headers(&head.headers) {
        Ok(compression) => compression,
        Err(status) => return send_status(respond, &status),
    };
    respond.set_compression(compression);

    let frames = MessageReader::with_limit(proxy.request_bytes_max, compression);
    let requests = RequestMessages { frames, body };
    let result = deadline.run(handle_grpc(&proxy, route, &head.headers, requests));
    // When a client cancels its call, the call to the cluster is cancelled, too.
    let result = select! {
        result = result => result,
        () = cancelled(&respond) => return,
    };

    if proxy.logs_calls {
        let status = result.as_ref().err().map_or("", |status| &status.message);
        let fields = [("method", head.uri.path().into()), ("error", status.into())];
        proxy.log.info("call", &fields);
    }
    match result {
        Ok(body) => deadline.send(respond, deadline.limit(body)).await,
        Err(status) => send_status(respond, &status),
    }
}

async fn handle_grpc(
    proxy: &Rc<Proxy>,
    route_index: usize,
    headers: &HeaderMap,
    mut requests: RequestMessages,
) -> Result<Body, Status> {
    let calls = &proxy.calls;
    let path = METHODS[route_index].path();
    let method = METHODS[route_index].name;
    let kind = METHODS[route_index].route;
    let call = UpstreamCall::for_client(&path, headers);

    match kind {
        Route::Watch => {
            return Ok(watch_stream::serve(Rc::clone(&proxy.watches), headers, requests));
        }
        Route::KeepAlive => return Ok(renewals::serve(Rc::clone(&calls.upstream), call, requests)),
        Route::RangeStream => return Err(client_streams::unimplemented_status(method)),
        Route::Snapshot if !calls.namespace.is_empty() => {
            let text =
                "a snapshot has the keys outside this proxy's namespace: ask a member for it";
            return Err(Status::new(Code::PermissionDenied, text));
        }
        _ => {}
    }

    let message = requests.next().await;
    let message = message.unwrap_or_else(|| Err(Status::new(Code::Unknown, "unexpected EOF")))?;
    let upstream = &calls.upstream;
    match kind {
        Route::Snapshot | Route::HealthWatch => {
            client_streams::forward_stream(upstream, &call, &message, Ok)
        }
        Route::Observe => {
            let mut request: LeaderRequest = decode(message)?;
            calls.namespace.prefix_name(&mut request.name);
            let namespace = calls.namespace.clone();
            let strip = move |response: Bytes| {
                let mut leader: LeaderResponse = decode(response)?;
                namespace.strip_kvs(&mut leader.kv);
                Ok(leader.encode_to_vec().into())
            };
            client_streams::forward_stream(upstream, &call, &request.encode_to_vec(), strip)
        }
        _ => {
            let response = calls.handle(&path, headers, message).await?;
            let parts = [BodyPart::Message(framed(&response)), BodyPart::End(Status::OK)];
            Ok(Body::from_stream(futures_util::stream::iter(parts)))
        }
    }
}
