//! Lease renewals for all clients. Clients with the same token share one stream to the cluster. If
//! a renewal for a lease is in flight, others for that lease wait for its response. The member
//! authorizes each renewal with that token.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use norn_node::Code;
use norn_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use prost::Message;

use super::authorization::token_headers;
use crate::connections::grpc_client::{Call, GrpcClient};
use crate::connections::reply::Status;
use crate::machine::runtime::sync::{mpsc, oneshot};
use crate::machine::runtime::{select, task, time};

const PATH: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// Time without a renewal after which a stream is closed.
const IDLE: Duration = Duration::from_secs(60);
/// Maximum number of attempts, each on a different member. By then the client would have retried
/// anyway.
const TRIES_MAX: usize = 5;
const PAUSE: Duration = Duration::from_millis(50);

type Answer = Result<LeaseKeepAliveResponse, Status>;

/// An upstream keep-alive stream for one auth token.
struct Line {
    asked: mpsc::UnboundedSender<i64>,
    waiting: RefCell<BTreeMap<i64, Vec<oneshot::Sender<Answer>>>>,
}

pub struct Renewals {
    upstream: Rc<GrpcClient>,
    /// Streams by token.
    lines: RefCell<BTreeMap<Bytes, Rc<Line>>>,
}

impl Renewals {
    pub fn new(upstream: Rc<GrpcClient>) -> Renewals {
        Renewals { upstream, lines: RefCell::default() }
    }

    pub async fn renew(self: &Rc<Self>, token: &Bytes, id: i64) -> Answer {
        let mut tries = 0;
        loop {
            let answered = self.ask(token, id);
            let away = || Err(Status::new(Code::Unavailable, "there is no connection available"));
            let answer = answered.await.unwrap_or_else(|_| away());
            tries += 1;
            match &answer {
                Err(status) if status.code == Code::Unavailable as u8 && tries < TRIES_MAX => {
                    time::sleep(PAUSE).await;
                }
                _ => return answer,
            }
        }
    }

    fn ask(self: &Rc<Self>, token: &Bytes, id: i64) -> oneshot::Receiver<Answer> {
        let line = self.line(token);
        let (answer, answered) = oneshot::channel();
        let mut waiting = line.waiting.borrow_mut();
        let others = waiting.entry(id).or_default();
        others.push(answer);
        if others.len() == 1 {
            // If the stream has just ended, the waiting callers get its error.
            let _ = line.asked.send(id);
        }
        answered
    }

    fn line(self: &Rc<Self>, token: &Bytes) -> Rc<Line> {
        let mut lines = self.lines.borrow_mut();
        let line = lines.entry(token.clone()).or_insert_with(|| {
            let (asked, questions) = mpsc::unbounded_channel();
            let line = Rc::new(Line { asked, waiting: RefCell::default() });
            let (renewals, served, token) = (Rc::clone(self), Rc::clone(&line), token.clone());
            task::spawn_local(async move {
                let status = renewals.serve(&token, &served, questions).await;
                renewals.lines.borrow_mut().remove(&token);
                for answer in
                    std::mem::take(&mut *served.waiting.borrow_mut()).into_values().flatten()
                {
                    // A send error means that the caller is gone.
                    let _ = answer.send(Err(status.clone()));
                }
            });
            line
        });
        Rc::clone(line)
    }

    async fn serve(
        &self,
        token: &Bytes,
        line: &Line,
        mut questions: mpsc::UnboundedReceiver<i64>,
    ) -> Status {
        let mut exchange = match self.upstream.open(&Call::of(PATH, &token_headers(token))) {
            Ok(exchange) => exchange,
            Err(status) => return status,
        };
        let ended = || Status::new(Code::Unavailable, "the member ended the stream");
        loop {
            let said = select! {
                id = questions.recv() => {
                    let Some(id) = id else { return ended() };
                    let request = LeaseKeepAliveRequest { id }.encode_to_vec();
                    exchange.say(&request, false);
                    Ok(None)
                }
                answer = exchange.next() => match answer {
                    Ok(None) => return ended(),
                    answer => answer,
                },
                () = time::sleep(IDLE) => match line.waiting.borrow().is_empty() {
                    true => return ended(),
                    false => Ok(None),
                },
            };
            let answer = match said.map(|answer| answer.map(LeaseKeepAliveResponse::decode)) {
                Ok(None) => continue,
                Ok(Some(Ok(answer))) => answer,
                Ok(Some(Err(error))) => return Status::new(Code::Internal, error.to_string()),
                Err(status) => return status,
            };
            let waiting = line.waiting.borrow_mut().remove(&answer.id).unwrap_or_default();
            for other in waiting {
                let _ = other.send(Ok(answer));
            }
        }
    }
}
