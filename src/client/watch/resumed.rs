//! A watch with messages of the protocol. It opens its stream again when that breaks, after the
//! last revision that it told.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use norn_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message;

use crate::call::{Opened, Question, Tries};
use crate::client::Client;
use crate::connection::Length;
use crate::error::{Error, Failure};
use crate::frames::framed;
use crate::method::{Repeat, WATCH};
use crate::status::{Code, Status};
use crate::world::Boxed;

/// One watch on a stream of its own. While the caller takes no events, HTTP/2 holds the server
/// back, so that none are kept here.
pub struct ResumedWatch {
    client: Client,
    /// Request for opening the stream again. Its `start_revision` says where the watch goes on if
    /// the stream breaks now.
    request: pb::WatchCreateRequest,
    /// The last revision whose events were told. 0: none.
    told_revision: i64,
    /// The highest revision in a header that was passed on. It never goes back.
    shown_revision: i64,
    ends_without_leader: bool,
    /// Whether messages without events are passed on, too.
    tells_progress: bool,
    last_message: pb::WatchResponse,
    state: State,
}

enum State {
    Open(Box<Opened>),
    Opening(Boxed<Result<(Opened, pb::WatchResponse), Error>>),
    Over,
}

impl ResumedWatch {
    /// # Errors
    /// The server refuses the watch, or no member answers within the client's limit.
    pub async fn open(
        client: &Client,
        request: pb::WatchCreateRequest,
    ) -> Result<ResumedWatch, Error> {
        ResumedWatch::begin(client, request, false).await
    }

    /// Opens a watch that ends with "etcdserver: no leader" when no member has one, as that of
    /// etcd's command line does.
    ///
    /// # Errors
    /// The server refuses the watch, or no member answers within the client's limit.
    pub async fn open_with_leader(
        client: &Client,
        request: pb::WatchCreateRequest,
    ) -> Result<ResumedWatch, Error> {
        ResumedWatch::begin(client, request, true).await
    }

    async fn begin(
        client: &Client,
        mut request: pb::WatchCreateRequest,
        ends_without_leader: bool,
    ) -> Result<ResumedWatch, Error> {
        let tells_progress = request.progress_notify;
        // Ask for progress messages. Otherwise a quiet watch could only go on from a revision that
        // may be compacted by then.
        request.progress_notify = true;
        let question = question(client, &request)?;
        let mut tries = Tries::new(Repeat::Read);
        tries.ends_without_leader = ends_without_leader;
        let opened = client.open(&question, client.limit, &mut tries).await?;
        let created = read(&opened.first)?;
        let revision = created.header.as_ref().map_or(0, |header| header.revision);
        if request.start_revision == 0 {
            request.start_revision = revision.saturating_add(1);
        }
        let told_revision = request.start_revision.saturating_sub(1);
        let mut watch = ResumedWatch {
            client: client.clone(),
            request,
            told_revision,
            shown_revision: 0,
            ends_without_leader,
            tells_progress,
            last_message: created.clone(),
            state: State::Open(Box::new(opened)),
        };
        if created.canceled {
            watch.cancelled(&created)?;
        }
        Ok(watch)
    }

    /// The next message with events, or with a revision up to which there are none. `None`: the
    /// watch has ended with an error before.
    pub async fn next(&mut self) -> Option<Result<pb::WatchResponse, Error>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    pub fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<pb::WatchResponse, Error>>> {
        loop {
            let told = match &mut self.state {
                State::Over => return Poll::Ready(None),
                State::Opening(opening) => match ready!(opening.as_mut().poll(cx)) {
                    Ok((opened, created)) => {
                        self.state = State::Open(Box::new(opened));
                        Ok(created)
                    }
                    Err(error) => Err(error),
                },
                State::Open(opened) => match ready!(opened.exchange.poll_next(cx)) {
                    Ok(Some(message)) => read(&message),
                    end => {
                        let over = || Failure::lost("the server ended the watch");
                        let failure = end.err().unwrap_or_else(over);
                        self.client.core.pool.leave(&opened.connection);
                        self.reopen(failure);
                        continue;
                    }
                },
            };
            match told.and_then(|reply| self.take(reply)) {
                Ok(Some(reply)) => return Poll::Ready(Some(Ok(reply))),
                Ok(None) => {}
                Err(error) => {
                    self.state = State::Over;
                    return Poll::Ready(Some(Err(error)));
                }
            }
        }
    }

    /// The new part of a message. `None`: there is none.
    fn take(&mut self, mut reply: pb::WatchResponse) -> Result<Option<pb::WatchResponse>, Error> {
        if reply.canceled {
            let ended = self.cancelled(&reply);
            self.last_message = reply;
            return ended.map(|()| None);
        }
        if reply.created {
            return Ok(None);
        }
        let told = self.told_revision;
        let revision =
            |event: &norn_proto::mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let now = reply.header.as_ref().map_or(0, |header| header.revision);
        if reply.events.is_empty() {
            // The events of this very revision may still be on their way: some versions of etcd
            // tell this too early.
            self.request.start_revision = self.request.start_revision.max(now);
            // A member that the watch goes on with may be behind the last one.
            let is_news = now >= self.shown_revision;
            self.shown_revision = self.shown_revision.max(now);
            return Ok((is_news && self.tells_progress).then_some(reply));
        }
        reply.events.retain(|event| revision(event) > told);
        let Some(last) = reply.events.last() else { return Ok(None) };
        self.told_revision = revision(last);
        self.request.start_revision = self.told_revision.saturating_add(1);
        self.shown_revision = self.shown_revision.max(now);
        if let Some(header) = &mut reply.header {
            header.revision = self.shown_revision;
        }
        Ok(Some(reply))
    }

    /// # Errors
    /// The watch cannot go on.
    fn cancelled(&mut self, reply: &pb::WatchResponse) -> Result<(), Error> {
        if reply.compact_revision != 0 {
            return Err(Error::Compacted { revision: reply.compact_revision });
        }
        let reason = &reply.cancel_reason;
        let reason = reason.split_once("desc = ").map_or(reason.as_str(), |(_, reason)| reason);
        let failure = Failure::answered(Status::new(Code::FailedPrecondition, reason));
        if failure.wants_token(self.client.core.tokens.credentials.is_some()) {
            self.reopen(failure);
            return Ok(());
        }
        Err(Error::Refused(failure.status))
    }

    fn reopen(&mut self, failure: Failure) {
        let (client, request) = (self.client.clone(), self.request.clone());
        let ends_without_leader = self.ends_without_leader;
        self.state = State::Opening(Box::pin(async move {
            let question = question(&client, &request)?;
            let mut tries = Tries::new(Repeat::Read);
            tries.ends_without_leader = ends_without_leader;
            tries.failed(&client.core, question.path.as_str(), failure).await?;
            let opened = tries.run(&client.core, &question, None).await?;
            let created = read(&opened.first)?;
            Ok((opened, created))
        }));
    }

    /// The last message that was not passed on: the one that the watch began with, or the one that
    /// ended it.
    pub fn last_message(&self) -> &pb::WatchResponse {
        &self.last_message
    }

    /// Asks the server up to which revision all events have been told. The answer is a message
    /// without events.
    ///
    /// # Errors
    /// The connection is broken. The watch goes on anyway.
    pub fn request_progress(&mut self) -> Result<(), Error> {
        self.tells_progress = true;
        let State::Open(opened) = &mut self.state else { return Ok(()) };
        let union = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        let message = pb::WatchRequest { request_union: Some(union) };
        let framed = framed(&message, self.client.core.send_bytes_max).map_err(Error::Refused)?;
        opened.exchange.say(framed, false).map_err(Error::from)
    }
}

fn question(client: &Client, request: &pb::WatchCreateRequest) -> Result<Question, Error> {
    let union = RequestUnion::CreateRequest(request.clone());
    let message = pb::WatchRequest { request_union: Some(union) };
    Question::new(&WATCH, Length::Stream, &message, client.core.send_bytes_max)
}

fn read(message: &bytes::Bytes) -> Result<pb::WatchResponse, Error> {
    pb::WatchResponse::decode(message.clone()).map_err(|error| {
        Error::Refused(Status::new(Code::Internal, format!("the answer cannot be read: {error}")))
    })
}
