//! Accepts the proxy's client connections and routes each request to its handler.

use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use http::{HeaderMap, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use norn_node::Code;
use norn_proto::v3electionpb::{LeaderRequest, LeaderResponse};
use prost::Message;

use super::client_streams::{self, Questions};
use super::{Proxy, pages};
use crate::api::grpc::{is_grpc, route};
use crate::api::http2;
use crate::api::listen::seats::Seats;
use crate::api::listen::{ACCEPT_RETRY, Entrance, HEADER_TIMEOUT, HTTP2_PREFACE};
use crate::connections::compression::{Compression, Named as _};
use crate::connections::grpc_client::Call;
use crate::connections::grpc_frames::Frames;
use crate::connections::grpc_methods::{ROUTES, Route};
use crate::connections::http2_stream::{self, Inbound, Respond, refuse, send, withdrawn};
use crate::connections::reply::{Body, Part, Status, framed, response};
use crate::connections::tls::Wire;
use crate::connections::traffic::Serves;
use crate::machine::runtime::net::Stream;
use crate::machine::runtime::sync::watch;
use crate::machine::runtime::time::HyperTimer;
use crate::machine::runtime::write_buffer::WriteBuffer;
use crate::machine::runtime::{select, task, time};

/// Accepts connections until the process ends.
pub async fn accept(proxy: Rc<Proxy>, entrance: Entrance, seats: Rc<Seats>) {
    let entrance = Rc::new(entrance);
    // `stop` never becomes true: a signal ends the process.
    let (_running, stop) = watch::channel(false);
    loop {
        let seat = seats.take().await;
        let Ok(stream) = entrance.listener.accept().await else {
            time::sleep(ACCEPT_RETRY).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let served = connection(Rc::clone(&proxy), Rc::clone(&entrance), stream, stop.clone());
        task::spawn_local(async move {
            served.await;
            drop(seat);
        });
    }
}

async fn connection(
    proxy: Rc<Proxy>,
    entrance: Rc<Entrance>,
    stream: Stream,
    stop: watch::Receiver<bool>,
) {
    let stream = match &entrance.tls {
        None => Wire::plain(stream),
        Some(tls) => match Box::pin(tls.accept(stream, &proxy.log)).await {
            Some((stream, _)) => stream,
            None => return,
        },
    };
    let (mut stream, flush) = WriteBuffer::new(stream);
    let begins = stream.begins_with(HTTP2_PREFACE);
    let Ok(Ok(is_http2)) = time::timeout(HEADER_TIMEOUT, begins).await else { return };
    if is_http2 && entrance.serves == Serves::GrpcAndHttp {
        drop(stream);
        let manners = proxy.manners;
        let accept = move |request: http2_stream::Request, respond| {
            // A request that is not valid HTTP is reset, because `respond` is dropped.
            if let Some(request) = request.into_http() {
                task::spawn_local(answer(Rc::clone(&proxy), request, respond));
            }
        };
        // Boxed for the same reason as in `listen`.
        Box::pin(http2::requests(flush.into_parts(), manners, stop, None, Rc::new(accept))).await;
        return;
    }
    let served = async {
        let service = service_fn(|request: Request<Incoming>| {
            let proxy = Rc::clone(&proxy);
            async move { Ok::<_, Infallible>(pages::serve(&proxy, &request).await) }
        });
        let mut builder = http1::Builder::new();
        builder.timer(HyperTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        builder.title_case_headers(true);
        // Errors at the end of a connection concern only its client.
        let _ = Box::pin(builder.serve_connection(TokioIo::new(stream), service)).await;
    };
    flush.behind(served).await;
}

async fn answer(proxy: Rc<Proxy>, request: Request<Inbound>, mut respond: Respond) {
    if !is_grpc(&request) {
        let page = pages::serve(&proxy, &request).await;
        return send(respond, page).await;
    }
    let (head, body) = request.into_parts();
    let route = match route(head.uri.path()) {
        Ok(route) => route,
        Err(status) => return refuse(respond, &status),
    };
    let frames = match Compression::of(&head.headers) {
        Ok(compression) => Frames::with_limit(proxy.request_bytes_max, compression),
        Err(status) => return refuse(respond, &status),
    };
    let questions = Questions { frames, body };
    let answered = body_of(&proxy, route, &head.headers, questions);
    // When a client cancels its call, the call to the cluster is cancelled, too.
    let answered = select! {
        answered = answered => answered,
        () = withdrawn(&mut respond) => return,
    };
    if proxy.logs_calls {
        let status = answered.as_ref().err().map_or("", |status| &status.message);
        let fields = [("method", head.uri.path().into()), ("error", status.into())];
        proxy.log.info("call", &fields);
    }
    match answered {
        Ok(body) => send(respond, response(body)).await,
        Err(status) => refuse(respond, &status),
    }
}

async fn body_of(
    proxy: &Rc<Proxy>,
    at: usize,
    headers: &HeaderMap,
    mut questions: Questions,
) -> Result<Body, Status> {
    let calls = &proxy.calls;
    let (service, method, _, kind) = ROUTES[at];
    let path = format!("/{service}/{method}");
    match kind {
        Route::Watch => {
            let (watches, namespace) = (Rc::clone(&calls.watches), calls.namespace.clone());
            return Ok(client_streams::watch(watches, namespace, headers, questions));
        }
        Route::KeepAlive => {
            let renewals = Rc::clone(&proxy.renewals);
            return Ok(client_streams::keep_alive(renewals, headers, questions));
        }
        Route::RangeStream => return Err(client_streams::not_there(method)),
        _ => {}
    }
    let message = questions.next().await;
    let message = message.unwrap_or_else(|| Err(Status::new(Code::Internal, "unexpected EOF")))?;
    let call = Call::of(&path, headers);
    match kind {
        Route::Snapshot | Route::HealthWatch => {
            client_streams::passed_on(&calls.upstream, &call, &message, |answer| answer).await
        }
        Route::Observe => {
            let mut request: LeaderRequest = crate::api::grpc::streams::decode(message)?;
            calls.namespace.add(&mut request.name);
            let namespace = calls.namespace.clone();
            let strip = move |answer: Bytes| match LeaderResponse::decode(answer.clone()) {
                Ok(mut leader) => {
                    namespace.remove_pairs(&mut leader.kv);
                    leader.encode_to_vec().into()
                }
                Err(_) => answer,
            };
            client_streams::passed_on(&calls.upstream, &call, &request.encode_to_vec(), strip).await
        }
        _ => {
            let answer = calls.answer(&path, headers, message).await?;
            let parts = [Part::Message(framed(&answer)), Part::End(Status::OK)];
            Ok(Body::pulled(futures_util::stream::iter(parts)))
        }
    }
}
